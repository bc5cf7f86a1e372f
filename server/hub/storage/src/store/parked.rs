//! Keeps an upload until its set is published. A file has at most one.
//!
//! It is stored as the candidate of the file's candidate, and so has the file's readers and is found by every clean-up.

use grapevine_control::wire::trial::{CANDIDATE_PREFIX, candidate_id};
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, FileId};

use crate::sql::{Sql, params, to_column};
use crate::store::catalogue::Committed;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::precondition::Precondition;
use crate::store::{NewContent, Store, candidate_blob, lock_if_owner};

/// How long an upload waits for the rest of its set.
const LIFETIME_MS: u64 = 24 * 3_600_000;

impl Store {
    /// Stores `new` for a later set, in place of the file's earlier upload. Not cancel safe.
    pub async fn park(&self, file: FileRecord, mut new: NewContent) -> Result<(), StoreError> {
        let object = self.store_object(&mut new.received).await?;
        self.change(object, move |inner, sql| {
            let latest = lock_if_owner(sql, &file.id, &file.owner, &Precondition::ANY)?;
            let id = candidate_id(&file.id).ok_or(StoreError::NotFound)?;
            let record = FileRecord { id, stored_ms: sql.now_ms()?, ..new.fill(latest) };

            let released = inner.schedule_deletion(sql, release(sql, &file.id)?)?;
            inner.persist_blob(sql, new.received)?;
            candidate_blob::store(sql, &record, inner.key.peer())?;
            Ok(Committed::unchanged(()).releasing(released))
        })
        .await
    }

    /// Deletes the uploads whose sets were never published.
    pub(super) async fn expire_parked(&self) -> Result<(), StoreError> {
        for file in self.db.read(expired).await? {
            let expire = self.change(None, move |inner, sql| {
                metadata::lock_file(sql, &file)?;
                let blobs = if expired(sql)?.contains(&file) { release(sql, &file)? } else { Vec::new() };
                Ok::<_, StoreError>(Committed::unchanged(()).releasing(inner.schedule_deletion(sql, blobs)?))
            });
            expire.await?;
        }
        Ok(())
    }
}

fn expired(sql: &dyn Sql) -> Result<Vec<FileId>, DbError> {
    let select = "SELECT replace(file, ?1, '') FROM versions
                  WHERE file > ?2 AND file < ?3 AND content IS NOT NULL AND stored_ms < ?4";
    let prefix = CANDIDATE_PREFIX.repeat(2);
    let oldest_ms = to_column(sql.now_ms()?.saturating_sub(LIFETIME_MS));
    sql.all(select, params![CANDIDATE_PREFIX, prefix, format!("{prefix}~"), oldest_ms], |row| row.parsed(0))
}

pub(super) fn load(sql: &dyn Sql, file: &FileId) -> Result<Option<FileRecord>, DbError> {
    candidate_id(file).map_or(Ok(None), |id| candidate_blob::load(sql, &id))
}

/// Returns the upload's blob, which versions may still reference.
pub(super) fn release(sql: &dyn Sql, file: &FileId) -> Result<Vec<ContentHash>, DbError> {
    candidate_id(file).map_or(Ok(Vec::new()), |id| candidate_blob::release(sql, &id))
}
