//! Keeps the content of a candidate from being deleted.
//!
//! Clean-up, backups and checks all find blobs through `versions`, so a candidate has a row
//! there. The row belongs to a placeholder in `files` that is deleted and has no current version, so no listing,
//! republication or search joins the two. Both rows are reused and never removed, because backups count versions.

use grapevine_control::wire::trial::candidate_id;
use grapevine_sqlite::DbError;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, PeerId, Version};

use crate::sql::{Sql, params, to_column};
use crate::store::metadata::{self, FileRecord, select_versions};

/// The placeholder itself is at version 1.
const VERSION: Version = Version(2);

/// Stores the candidate of the file `candidate.id`. The previous one must have been released.
pub(super) fn store(sql: &dyn Sql, candidate: &FileRecord, origin: PeerId) -> Result<(), DbError> {
    let id = placeholder(&candidate.id)?;
    let insert = "INSERT INTO files (id, owner, version, deleted, created_ms) VALUES (?1, ?2, 1, 1, ?3)
                  ON CONFLICT DO NOTHING";
    sql.submit(insert, params![id.as_str(), candidate.owner.as_str(), to_column(candidate.stored_ms)])?;
    sql.submit("DELETE FROM versions WHERE file = ?1", params![id.as_str()])?;
    // No name begins with a slash.
    let name = format!("/candidate/{}", candidate.name);
    metadata::insert_version(sql, &FileRecord { id, version: VERSION, name, ..candidate.clone() }, Stamp(0), origin)
}

pub(super) fn load(sql: &dyn Sql, file: &FileId) -> Result<Option<FileRecord>, DbError> {
    let select = select_versions!("WHERE f.id = ?1 AND v.content IS NOT NULL");
    sql.optional(select, params![placeholder(file)?.as_str()], metadata::record)
}

/// Drops the reference of a file's candidate. Returns its blob, which versions may still reference.
pub(super) fn release(sql: &dyn Sql, file: &FileId) -> Result<Vec<ContentHash>, DbError> {
    candidate_id(file).map_or(Ok(Vec::new()), |id| metadata::release_blobs(sql, &id))
}

fn placeholder(file: &FileId) -> Result<FileId, DbError> {
    candidate_id(file).ok_or_else(|| DbError::Rejected(format!("the file ID {file} is too long for a staged rollout")))
}
