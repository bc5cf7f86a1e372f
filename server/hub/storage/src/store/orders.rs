//! Stores restarts, drains and ties. They are rows of `meta`.

use grapevine_control::wire::order::{StandingOrder, StandingOrders};
use grapevine_control::wire::set::{Tie, tie};
use grapevine_control::wire::turn::Hold;
use grapevine_control::wire::urgency::URGENCY_MS;
use grapevine_sqlite::DbError;
use shared::ids::{FileId, PeerId};

use crate::sql::{Sql, encoding_error, params};
use crate::store::Store;
use crate::store::error::StoreError;

impl Store {
    pub async fn standing_orders(&self) -> Result<StandingOrders, StoreError> {
        Ok(self.db.read(load_all).await?)
    }

    /// Raises a service's restart counter above its stored value and above `known`, which machines have.
    pub async fn order_restart(&self, service: String, known: u64) -> Result<(), StoreError> {
        let write = move |sql: &dyn Sql| {
            let now_ms = sql.now_ms()?;
            replace(sql, &format!("restart:{service}"), |before| {
                let stored = before.restarts.get(&service).copied().unwrap_or(0);
                StandingOrder::Restart(service.clone(), now_ms.max(stored.max(known).saturating_add(1)))
            })
        };
        Ok(self.db.write(write).await?)
    }

    /// Lets `--now` cover a service's latest restart.
    pub async fn hurry_restart(&self, service: String) -> Result<(), StoreError> {
        let write = move |sql: &dyn Sql| {
            let counter = load_all(sql)?.restarts.get(&service).copied().unwrap_or(0);
            let key = format!("urgent:restart:{service}");
            save(sql, &key, &StandingOrder::UrgentRestart(service.clone(), counter, sql.now_ms()? + URGENCY_MS))
        };
        Ok(self.db.write(write).await?)
    }

    /// Stores `drain` with a time after its own and after that of the machine's previous one.
    pub async fn order_drain(&self, machine: PeerId, mut drain: Hold) -> Result<(), StoreError> {
        let write = move |sql: &dyn Sql| {
            let now_ms = sql.now_ms()?;
            replace(sql, &format!("drain:{machine}"), |before| {
                let stored_ms = before.drains.get(&machine).map_or(0, |it| it.mark.at_ms);
                drain.mark.at_ms = now_ms.max(stored_ms.max(drain.mark.at_ms).saturating_add(1));
                StandingOrder::Drain(machine, drain)
            })
        };
        Ok(self.db.write(write).await?)
    }
}

pub(super) fn load_all(sql: &dyn Sql) -> Result<StandingOrders, DbError> {
    let select = "SELECT value FROM meta WHERE key LIKE 'order:%' OR key LIKE 'urgent:%'";
    Ok(sql.all(select, &[], |row| row.json(0))?.into_iter().collect())
}

/// Ties each version of a set to the others, in the transaction that publishes them.
pub(super) fn add_set(sql: &dyn Sql, set: &[Tie]) -> Result<(), DbError> {
    set.iter().try_for_each(|member| {
        replace(sql, &format!("ties:{}", member.file), |mut before| {
            let mut ties = before.ties.remove(&member.name).unwrap_or_default();
            tie(&mut ties, member.name, set);
            StandingOrder::Ties(member.name, ties)
        })
    })
}

pub(super) fn remove_ties(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.submit("DELETE FROM meta WHERE key = ?1", params![format!("order:ties:{file}")])
}

/// `change` gets the order that is stored about `subject`, if any.
fn replace(sql: &dyn Sql, subject: &str, change: impl FnOnce(StandingOrders) -> StandingOrder) -> Result<(), DbError> {
    let key = format!("order:{subject}");
    sql.lock(format_args!("{key}"))?;
    let before = sql.optional("SELECT value FROM meta WHERE key = ?1", params![key], |row| row.json(0))?;
    save(sql, &key, &change(before.into_iter().collect()))
}

fn save(sql: &dyn Sql, key: &str, order: &StandingOrder) -> Result<(), DbError> {
    let json = serde_json::to_string(order).map_err(encoding_error)?;
    sql.submit(
        "INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2",
        params![key, json],
    )
}
