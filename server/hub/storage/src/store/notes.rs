//! Stores who published each version and why, and the staged rollouts that did not become versions.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use grapevine_base::clock;
use grapevine_control::wire::releases::{AbortedOut, Note, Origin};
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_sqlite::DbError;
use shared::format::printable;
use shared::ids::{FileId, Version};

use crate::sql::{Sql, encoding_error, params, to_column};
use crate::store::Store;
use crate::store::error::StoreError;

/// Rollouts per file whose notes are kept.
const MAX_ROLLOUTS: u32 = 100;

#[derive(Debug, Default)]
pub struct VersionNotes {
    pub note: Note,
    /// Newest first.
    pub aborted: Vec<AbortedOut>,
}

impl Store {
    /// Returns the message with which the content of a version was published. The caller checks access to the file.
    pub async fn message_of(&self, file: FileId, version: Version) -> Result<Option<String>, StoreError> {
        Ok(self.db.read(move |sql| message_of(sql, &file, version)).await?)
    }

    /// Returns the notes of those `versions` of a file that have any. The caller checks access to the file.
    pub async fn notes(
        &self,
        file: FileId,
        versions: RangeInclusive<Version>,
    ) -> Result<BTreeMap<u64, VersionNotes>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let range = params![file.as_str(), to_column(versions.start().0), to_column(versions.end().0)];
            let mut notes: BTreeMap<u64, VersionNotes> = BTreeMap::new();
            let select = "SELECT version, note FROM version_notes WHERE file = ?1 AND version >= ?2 AND version <= ?3";
            sql.for_each(select, range, &mut |row| {
                notes.entry(row.unsigned(0)?).or_default().note = row.json(1)?;
                Ok(())
            })?;
            // A file's newest note is that of its open rollout, if it has one.
            let select = "SELECT base, note, started_ms, size_bytes, content, reason FROM rollout_notes n
                          WHERE file = ?1 AND base >= ?2 AND base <= ?3 AND (
                              started_ms < (SELECT max(started_ms) FROM rollout_notes WHERE file = ?1)
                              OR NOT EXISTS (SELECT 1 FROM rollouts WHERE file = ?1 AND state IN ('running', 'paused')))
                          ORDER BY started_ms DESC";
            sql.for_each(select, range, &mut |row| {
                notes.entry(row.unsigned(0)?).or_default().aborted.push(AbortedOut {
                    note: row.json(1)?,
                    started_at: clock::rfc3339(row.unsigned(2)?),
                    size_bytes: row.unsigned(3)?,
                    content_hash: row.get(4)?,
                    reason: row.get(5)?,
                });
                Ok(())
            })?;
            Ok::<_, DbError>(notes)
        };
        Ok(self.db.read(read).await?)
    }
}

pub(super) fn of_version(sql: &dyn Sql, file: &FileId, version: Version) -> Result<Note, DbError> {
    let select = "SELECT note FROM version_notes WHERE file = ?1 AND version = ?2";
    Ok(sql.all(select, params![file.as_str(), to_column(version.0)], |row| row.json(0))?.pop().unwrap_or_default())
}

/// A rollback of Grapevine 0.7.0 has no message, and leads to the version that has.
pub(super) fn message_of(sql: &dyn Sql, file: &FileId, mut version: Version) -> Result<Option<String>, DbError> {
    loop {
        match of_version(sql, file, version)? {
            Note { message: None, origin: Some(Origin::Rollback { version: earlier }), .. } if earlier < version.0 => {
                version = Version(earlier);
            }
            note => return Ok(note.message),
        }
    }
}

pub(super) fn of_rollout(sql: &dyn Sql, Rollout { candidate, .. }: &Rollout) -> Result<Note, DbError> {
    let select = "SELECT note FROM rollout_notes WHERE file = ?1 AND started_ms = ?2";
    let key = params![candidate.update.file.as_str(), to_column(candidate.rollout)];
    Ok(sql.all(select, key, |row| row.json(0))?.pop().unwrap_or_default())
}

pub(super) fn add_for_version(sql: &dyn Sql, file: &FileId, version: Version, note: &Note) -> Result<(), DbError> {
    let json = serde_json::to_string(note).map_err(encoding_error)?;
    let insert = "INSERT INTO version_notes (file, version, note) VALUES (?1, ?2, ?3) ON CONFLICT DO NOTHING";
    sql.submit(insert, params![file.as_str(), to_column(version.0), json])
}

pub(super) fn add_for_rollout(sql: &dyn Sql, Rollout { candidate, .. }: &Rollout, note: &Note) -> Result<(), DbError> {
    let file = candidate.update.file.as_str();
    let [started_ms, base, size_bytes] =
        [candidate.rollout, candidate.base.0, candidate.update.size_bytes].map(to_column);
    let content = candidate.update.content.map_or_default(|hash| hash.to_string());
    let json = serde_json::to_string(note).map_err(encoding_error)?;
    let insert =
        "INSERT INTO rollout_notes (file, started_ms, base, content, size_bytes, note) VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    sql.submit(insert, params![file, started_ms, base, content, size_bytes, json])?;
    let prune = "DELETE FROM rollout_notes WHERE file = ?1 AND started_ms NOT IN (
                     SELECT started_ms FROM rollout_notes WHERE file = ?1 ORDER BY started_ms DESC LIMIT ?2)";
    sql.submit(prune, params![file, MAX_ROLLOUTS])
}

/// Records how a rollout has ended. The note of a promoted one passes to its version.
pub(super) fn end_rollout(sql: &dyn Sql, Rollout { candidate, state, .. }: &Rollout) -> Result<(), DbError> {
    let file = candidate.update.file.as_str();
    let started_ms = to_column(candidate.rollout);
    match state {
        State::Promoted(version) => {
            let copy = "INSERT INTO version_notes (file, version, note)
                        SELECT file, CAST(?3 AS bigint), note FROM rollout_notes WHERE file = ?1 AND started_ms = ?2";
            sql.submit(copy, params![file, started_ms, to_column(version.0)])?;
            sql.submit("DELETE FROM rollout_notes WHERE file = ?1 AND started_ms = ?2", params![file, started_ms])
        }
        State::Aborted(reason) => {
            let update = "UPDATE rollout_notes SET reason = ?3 WHERE file = ?1 AND started_ms = ?2";
            sql.submit(update, params![file, started_ms, printable(reason)])
        }
        State::Running | State::Paused(_) | State::Passed | State::Superseded | State::Withdrawn => Ok(()),
    }
}

/// Returns how a rollout that another has replaced ended, or `None` if it has no note, as after its promotion.
pub(super) fn ending(sql: &dyn Sql, Rollout { candidate, .. }: &Rollout) -> Result<Option<State>, DbError> {
    let select = "SELECT reason FROM rollout_notes WHERE file = ?1 AND started_ms = ?2";
    let key = params![candidate.update.file.as_str(), to_column(candidate.rollout)];
    sql.optional(select, key, |row| Ok(row.get::<Option<String>>(0)?.map_or(State::Superseded, State::Aborted)))
}

pub(super) fn delete(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.submit("DELETE FROM version_notes WHERE file = ?1", params![file.as_str()])?;
    sql.submit("DELETE FROM rollout_notes WHERE file = ?1", params![file.as_str()])
}
