//! Stores the turns of files that have a policy, and the holds of machines. Internal.

use std::collections::BTreeMap;

use grapevine_control::rollout::turns::Coordination;
use grapevine_control::wire::turn::{Hold, HoldMark, PolicyRecord, Turns};
use rusqlite::params;
use shared::ids::{FileId, PeerId};

use crate::sql::{Row, Sql, encoding_error};
use crate::sqlite::DbError;
use crate::store::error::StoreError;
use crate::store::{Store, policies};

/// All that the next step of the rollouts and turns depends on.
#[derive(Debug, Default)]
pub struct Agenda {
    /// The files that have a policy or an active rollout. An inactive one is left out.
    pub files: BTreeMap<FileId, Coordination>,
    pub holds: Vec<(PeerId, Hold)>,
    pub policies: BTreeMap<FileId, PolicyRecord>,
    pub now_ms: u64,
}

impl Store {
    #[doc(hidden)] // internal
    pub async fn agenda(&self) -> Result<Agenda, StoreError> {
        let read = |sql: &dyn Sql| {
            let mut files: BTreeMap<FileId, Coordination> = BTreeMap::new();
            let select =
                "SELECT p.file, p.policy, coalesce(t.turns, ?1) FROM policies p LEFT JOIN turns t ON t.file = p.file";
            let none = serde_json::to_string(&Turns::default()).map_err(encoding_error)?;
            sql.for_each(select, params![none], &mut |row| {
                files.insert(
                    row.parsed(0)?,
                    Coordination { rollout: None, policy: Some(row.json(1)?), turns: row.json(2)? },
                );
                Ok(())
            })?;
            sql.for_each("SELECT file, rollout FROM rollouts WHERE is_active = 1", &[], &mut |row| {
                files.entry(row.parsed(0)?).or_default().rollout = Some(row.json(1)?);
                Ok(())
            })?;
            let holds =
                sql.all("SELECT machine, hold FROM holds", &[], |row: &dyn Row| Ok((row.parsed(0)?, row.json(1)?)))?;
            Ok::<_, DbError>(Agenda { files, holds, policies: policies::records(sql)?, now_ms: sql.now_ms()? })
        };
        Ok(self.db.read(read).await?)
    }

    /// Stores `hold` with a time after its own and after that of the machine's previous one, and returns it.
    #[doc(hidden)] // internal
    pub async fn set_hold(&self, machine: PeerId, mut hold: Hold) -> Result<Hold, StoreError> {
        let write = move |sql: &dyn Sql| {
            let machine = machine.to_string();
            sql.lock(format_args!("hold {machine}"))?;
            let select = "SELECT hold FROM holds WHERE machine = ?1";
            let previous: Hold = sql.optional(select, params![machine], |row| row.json(0))?.unwrap_or_default();
            let after_ms = previous.mark.at_ms.max(hold.mark.at_ms).saturating_add(1);
            hold.mark = HoldMark { at_ms: sql.now_ms()?.max(after_ms), ..hold.mark };
            let upsert =
                "INSERT INTO holds (machine, hold) VALUES (?1, ?2) ON CONFLICT (machine) DO UPDATE SET hold = ?2";
            sql.submit(upsert, params![machine, serde_json::to_string(&hold).map_err(encoding_error)?])?;
            Ok::<_, DbError>(hold)
        };
        Ok(self.db.write(write).await?)
    }
}

pub(super) fn load(sql: &dyn Sql, file: &FileId) -> Result<Turns, DbError> {
    let select = "SELECT turns FROM turns WHERE file = ?1";
    Ok(sql.optional(select, params![file.as_str()], |row| row.json(0))?.unwrap_or_default())
}

pub(super) fn save(sql: &dyn Sql, file: &FileId, turns: &Turns) -> Result<(), DbError> {
    let upsert = "INSERT INTO turns (file, turns) VALUES (?1, ?2) ON CONFLICT (file) DO UPDATE SET turns = ?2";
    sql.submit(upsert, params![file.as_str(), serde_json::to_string(turns).map_err(encoding_error)?])
}
