//! Reads what the catalogue knows about deployed names.

use std::collections::BTreeMap;

use grapevine_base::clock;
use grapevine_control::wire::lock::Lock;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_control::wire::trial::RolloutId;
use grapevine_sqlite::DbError;
use shared::ids::{FileId, Version};
use shared::wire::labels::Labels;

use crate::sql::{Row, Sql, params, to_column};
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;
use crate::store::operations::{self, Topic};
use crate::store::status::FileScope;
use crate::store::{Store, locks, notes, policies, readers, rollouts};

#[derive(Debug)]
pub struct Release {
    pub latest: FileRecord,
    pub policy: Option<Policy>,
    pub readers: Option<Labels>,
    pub lock: Option<Lock>,
    /// The open or aborted rollout on top of the latest version.
    pub rollout: Option<Rollout>,
    /// The rollout that has published the latest version.
    pub promoted: Option<RolloutId>,
    /// The rollout on top of the latest version whose candidate has been discarded.
    pub discarded: Option<Rollout>,
    /// The note of `rollout`, or else of the latest version.
    pub note: Note,
    /// The name's latest push, promotion, rollback or discard. A change without an operation may have followed it.
    pub operation: Option<Record>,
    /// The messages of the latest version, and of those that machines run.
    pub messages: BTreeMap<Version, String>,
}

impl Release {
    /// Returns when the rollout began, or else when the latest version was published, in RFC 3339.
    pub fn changed_at(&self) -> String {
        clock::rfc3339(self.rollout.as_ref().map_or(self.latest.stored_ms, |rollout| rollout.candidate.rollout))
    }
}

impl Store {
    /// # Errors
    /// Returns [`StoreError::NotFound`] if the file does not exist or is outside `scope`.
    pub async fn release(&self, scope: FileScope, file: FileId) -> Result<Release, StoreError> {
        self.db.read(move |sql| Ok(release(sql, scope.latest(sql, &file)?)?)).await
    }

    /// Scans the next `limit` files that a machine has ever deployed, in the order of their IDs. Returns those in
    /// `scope`, and the last ID unless the scan is complete.
    pub async fn releases(
        &self,
        scope: FileScope,
        after: Option<FileId>,
        limit: u32,
    ) -> Result<(Vec<Release>, Option<FileId>), StoreError> {
        let read = move |sql: &dyn Sql| {
            let select = "SELECT DISTINCT file FROM outcomes WHERE file > ?1 ORDER BY file LIMIT ?2";
            let after = after.as_ref().map_or("", FileId::as_str);
            let mut files = sql.all(select, params![after, limit], |row: &dyn Row| row.parsed(0))?;
            let mut releases = Vec::new();
            for file in &files {
                match scope.latest(sql, file) {
                    Err(StoreError::NotFound) => {}
                    latest => releases.push(release(sql, latest?)?),
                }
            }
            let has_more = files.len() == limit as usize;
            Ok((releases, files.pop().filter(|_| has_more)))
        };
        self.db.read(read).await
    }
}

pub(super) fn release(sql: &dyn Sql, latest: FileRecord) -> Result<Release, DbError> {
    let rollout = rollouts::load(sql, &latest.id)?;
    let promoted =
        rollout.as_ref().filter(|it| it.state == State::Promoted(latest.version)).map(|it| it.candidate.rollout);
    let mut rollout = rollout.filter(|rollout| rollout.candidate.base == latest.version);
    let discarded = rollout.take_if(|it| !it.keeps_candidate()).filter(Rollout::is_undone);
    let note = match &rollout {
        Some(rollout) => notes::of_rollout(sql, rollout)?,
        None => notes::of_version(sql, &latest.id, latest.version)?,
    };
    let readers = readers::of_file(sql, &latest.id)?;
    let policy = policies::load(sql, &latest.id)?;
    let operation = operations::latest_change(sql, &Topic::named(&latest.owner, &latest.name))?;
    let messages = messages(sql, &latest)?;
    let lock = locks::load(sql, &latest.owner, &latest.name)?;
    Ok(Release { latest, policy, readers, lock, rollout, promoted, discarded, note, operation, messages })
}

fn messages(sql: &dyn Sql, latest: &FileRecord) -> Result<BTreeMap<Version, String>, DbError> {
    let select = "SELECT DISTINCT version FROM live_versions WHERE file = ?1 AND version <> ?2";
    let live = sql.all(select, params![latest.id.as_str(), to_column(latest.version.0)], |row| row.unsigned(0))?;

    let mut messages = BTreeMap::new();
    for version in live.into_iter().map(Version).chain([latest.version]) {
        messages.extend(notes::message_of(sql, &latest.id, version)?.map(|message| (version, message)));
    }
    Ok(messages)
}
