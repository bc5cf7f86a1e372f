//! Stores the turns of files, and the holds of machines.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_control::rollout::gate::Ledger;
use grapevine_control::wire::operation::{OperationId, OperationKind};
use grapevine_control::wire::order::StandingOrders;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::turn::{Hold, HoldMark, PolicyRecord, Turns};
use grapevine_sqlite::DbError;
use shared::ids::{FileId, PeerId};

use crate::sql::{Row, Sql, encoding_error, params};
use crate::store::error::StoreError;
use crate::store::operations::Deployer;
use crate::store::{Store, orders, policies};

/// All that the next step of the rollouts and turns depends on.
#[derive(Debug, Default)]
pub struct Agenda {
    /// The files that have turns or an active rollout, without inactive rollouts and latest versions.
    pub files: Ledger,
    pub policies: BTreeMap<FileId, Policy>,
    /// For each file that has had a rollout, whether that is open, or aborted and not yet discarded.
    pub unsettled: BTreeMap<FileId, bool>,
    pub holds: Vec<(PeerId, Hold)>,
    pub records: BTreeMap<FileId, PolicyRecord>,
    pub orders: StandingOrders,
    pub now_ms: u64,
}

impl Store {
    pub async fn agenda(&self) -> Result<Agenda, StoreError> {
        let read = |sql: &dyn Sql| {
            let policies =
                sql.all("SELECT file, policy FROM policies", &[], |row: &dyn Row| Ok((row.parsed(0)?, row.json(1)?)))?;
            let mut files = Ledger::new();
            for (file, turns) in load_all(sql)? {
                files.entry(file).or_default().turns = turns;
            }
            let state = |row: &dyn Row| Ok((row.parsed(0)?, row.get::<String>(1)? != "ended"));
            let unsettled = sql.all("SELECT file, state FROM rollouts", &[], state)?.into_iter().collect();
            sql.for_each("SELECT file, rollout FROM rollouts WHERE is_active = 1", &[], &mut |row| {
                files.entry(row.parsed(0)?).or_default().rollout = Some(row.json(1)?);
                Ok(())
            })?;
            let holds =
                sql.all("SELECT machine, hold FROM holds", &[], |row: &dyn Row| Ok((row.parsed(0)?, row.json(1)?)))?;
            Ok::<_, DbError>(Agenda {
                files,
                unsettled,
                holds,
                policies: policies.into_iter().collect(),
                records: policies::records(sql)?,
                orders: orders::load_all(sql)?,
                now_ms: sql.now_ms()?,
            })
        };
        Ok(self.db.read(read).await?)
    }

    /// Returns whether the shared database has been restored from a dump since [`Self::mark_database`].
    ///
    /// The mark is the ID of the transaction that wrote it. A restore writes the same row in another transaction.
    pub async fn is_from_dump(&self) -> Result<bool, StoreError> {
        let select = "SELECT EXISTS (SELECT FROM meta WHERE key = 'written_in' AND value <> xmin::text)";
        Ok(self.shared_db().is_some() && self.db.read(move |sql| sql.scalar(select, &[])).await?)
    }

    pub async fn mark_database(&self) -> Result<(), StoreError> {
        let upsert = "INSERT INTO meta (key, value) VALUES ('written_in', (txid_current() % 4294967296)::text)
                      ON CONFLICT (key) DO UPDATE SET value = excluded.value";
        if self.shared_db().is_some() {
            self.db.write(move |sql| sql.submit(upsert, &[])).await?;
        }
        Ok(())
    }

    /// Stores `hold` with a time after its own and after that of the machine's previous one, and returns it with its operation.
    pub async fn set_hold(&self, deployer: Deployer, hold: Hold) -> Result<(Hold, OperationId), StoreError> {
        let inner = Arc::clone(&self.inner);
        let write = move |sql: &dyn Sql| {
            let hold = replace_hold(sql, deployer.machine.id, hold)?;
            let kind = if hold.mark.is_held { OperationKind::Hold } else { OperationKind::Unhold };
            let record =
                Record::new(kind, Asker { user: hold.user.clone(), message: hold.message.clone(), is_now: false });
            inner.begin_on_machine(sql, record, deployer).map(|id| (hold, id))
        };
        Ok(self.db.write(write).await?)
    }

    /// Stores the end of a hold, whose mark tells the machine that it has lost its slots.
    pub async fn revoke_slots(&self, machine: PeerId) -> Result<(), StoreError> {
        Ok(self.db.write(move |sql| replace_hold(sql, machine, Hold::default()).map(drop)).await?)
    }
}

fn replace_hold(sql: &dyn Sql, machine: PeerId, mut hold: Hold) -> Result<Hold, DbError> {
    let machine = machine.to_string();
    sql.lock(format_args!("hold {machine}"))?;
    let select = "SELECT hold FROM holds WHERE machine = ?1";
    let previous: Hold = sql.optional(select, params![machine], |row| row.json(0))?.unwrap_or_default();
    let after_ms = previous.mark.at_ms.max(hold.mark.at_ms).saturating_add(1);
    hold.mark = HoldMark { at_ms: sql.now_ms()?.max(after_ms), ..hold.mark };

    let upsert = "INSERT INTO holds (machine, hold) VALUES (?1, ?2) ON CONFLICT (machine) DO UPDATE SET hold = ?2";
    sql.submit(upsert, params![machine, serde_json::to_string(&hold).map_err(encoding_error)?])?;
    Ok(hold)
}

pub(super) fn load_all(sql: &dyn Sql) -> Result<Vec<(FileId, Turns)>, DbError> {
    sql.all("SELECT file, turns FROM turns", &[], |row: &dyn Row| Ok((row.parsed(0)?, row.json(1)?)))
}

pub(super) fn load(sql: &dyn Sql, file: &FileId) -> Result<Turns, DbError> {
    let select = "SELECT turns FROM turns WHERE file = ?1";
    Ok(sql.optional(select, params![file.as_str()], |row| row.json(0))?.unwrap_or_default())
}

pub(super) fn save(sql: &dyn Sql, file: &FileId, turns: &Turns) -> Result<(), DbError> {
    if *turns == Turns::default() {
        return sql.submit("DELETE FROM turns WHERE file = ?1", params![file.as_str()]);
    }
    let upsert = "INSERT INTO turns (file, turns) VALUES (?1, ?2) ON CONFLICT (file) DO UPDATE SET turns = ?2";
    sql.submit(upsert, params![file.as_str(), serde_json::to_string(turns).map_err(encoding_error)?])
}
