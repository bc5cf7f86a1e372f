//! Stores restarts, drains and ties. They are rows of `meta`.

use std::sync::Arc;

use grapevine_control::wire::operation::{OperationId, OperationKind};
use grapevine_control::wire::order::{StandingOrder, StandingOrders};
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::set::{Tie, tie};
use grapevine_control::wire::turn::{Hold, HoldMark};
use grapevine_control::wire::urgency::URGENCY_MS;
use grapevine_sqlite::DbError;
use shared::ids::FileId;

use crate::sql::{Sql, encoding_error, params};
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::operations::{Deployer, Topic};

impl Store {
    pub async fn standing_orders(&self) -> Result<StandingOrders, StoreError> {
        Ok(self.db.read(load_all).await?)
    }

    /// Raises a service's restart counter above its stored value and above `known`, which machines have. If the open restart is
    /// `joined`, only gives that the `--now` of the request.
    pub async fn order_restart(
        &self,
        service: String,
        known: u64,
        joined: Option<OperationId>,
        asker: Asker,
    ) -> Result<OperationId, StoreError> {
        let inner = Arc::clone(&self.inner);
        let write = move |sql: &dyn Sql| {
            let key = format!("order:restart:{service}");
            let mut counter = lock(sql, &key)?.restarts.get(&service).copied().unwrap_or(0);
            let now_ms = sql.now_ms()?;
            let is_now = asker.is_now;

            let open = inner.join_operation(sql, &Topic::service(&service), is_now, |it| it.operation.id == joined)?;
            let id = if let Some(id) = open {
                id
            } else {
                counter = now_ms.max(counter.max(known).saturating_add(1));
                save(sql, &key, &StandingOrder::Restart(service.clone(), counter))?;

                let mut record = Record { mark: counter, ..Record::new(OperationKind::Restart, asker) };
                record.operation.service = Some(service.clone());
                inner.begin_operation(sql, record)?
            };

            if is_now {
                let urgent = StandingOrder::UrgentRestart(service.clone(), counter, now_ms + URGENCY_MS);
                save(sql, &format!("urgent:restart:{service}"), &urgent)?;
            }
            Ok::<_, DbError>(id)
        };
        Ok(self.inner.announcing(self.db.write(write)).await?)
    }

    /// Begins or ends a drain, unless the later of the stored mark and the `known` one has done so. A repeated
    /// request joins the open operation.
    pub async fn order_drain(
        &self,
        deployer: Deployer,
        (known, is_drained): (HoldMark, bool),
        asker: Asker,
    ) -> Result<OperationId, StoreError> {
        let inner = Arc::clone(&self.inner);
        let write = move |sql: &dyn Sql| {
            let machine = &deployer.machine;
            let key = format!("order:drain:{}", machine.id);
            let mut mark = lock(sql, &key)?.drains.get(&machine.id).map_or(known, |it| it.mark.max(known));
            if mark.is_held != is_drained {
                mark = HoldMark { at_ms: sql.now_ms()?.max(mark.at_ms.saturating_add(1)), is_held: is_drained };
                save(
                    sql,
                    &key,
                    &StandingOrder::Drain(machine.id, Hold { mark, user: asker.user.clone(), message: None }),
                )?;
            }

            if let Some(id) =
                inner.join_operation(sql, &Topic::machine(machine.id), false, |it| it.mark == mark.at_ms)?
            {
                return Ok(id);
            }
            let kind = if is_drained { OperationKind::Drain } else { OperationKind::Undrain };
            inner.begin_on_machine(sql, Record { mark: mark.at_ms, ..Record::new(kind, asker) }, deployer)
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
        let key = format!("order:ties:{}", member.file);
        let mut ties = lock(sql, &key)?.ties.remove(&member.name).unwrap_or_default();
        tie(&mut ties, member.name, set);
        save(sql, &key, &StandingOrder::Ties(member.name, ties))
    })
}

pub(super) fn remove_ties(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.submit("DELETE FROM meta WHERE key = ?1", params![format!("order:ties:{file}")])
}

/// Returns the order that is stored under `key`, if any.
fn lock(sql: &dyn Sql, key: &str) -> Result<StandingOrders, DbError> {
    sql.lock(format_args!("{key}"))?;
    Ok(sql.optional("SELECT value FROM meta WHERE key = ?1", params![key], |row| row.json(0))?.into_iter().collect())
}

fn save(sql: &dyn Sql, key: &str, order: &StandingOrder) -> Result<(), DbError> {
    let json = serde_json::to_string(order).map_err(encoding_error)?;
    sql.submit(
        "INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2",
        params![key, json],
    )
}
