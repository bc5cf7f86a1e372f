//! The index from blobs to the objects in a shared bucket, and its garbage collection.
//!
//! Every upload writes to a new random key, which is leased in the database before the first byte is sent. The
//! transaction that adds the version also attaches the key to the blob. A key that is neither leased nor attached is
//! garbage and never becomes live again, so deleting it cannot race with an upload on another host.
//!
//! The object of a layered blob is a pack with only its new bytes. Its row lists the keys of the other packs, which are
//! not deleted while an attached object lists them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use grapevine_blob::error::BlobError;
use grapevine_sqlite::DbError;
use parking_lot::Mutex;
use shared::ids::ContentHash;
use shared::wire::layout::Layout;
use tokio::sync::Semaphore;
use uuid::Uuid;

use crate::blobs::bucket::Bucket;
use crate::blobs::error::unavailable;
use crate::database::SharedDb;
use crate::sql::{Sql, json_list, params, to_column};

/// Keys leased at once, so that most uploads need no commit of their own for that.
const LEASE_BATCH: usize = 32;
/// Rows per step of garbage collection. Each released blob takes a lock in PostgreSQL.
const COLLECT_BATCH: u32 = 200;
const CONCURRENT_DELETIONS: usize = 8;
/// Memory for the data of all requests in flight to the bucket.
pub(super) const BUFFER_KIB: u32 = 32 * 1024;

#[derive(Debug)]
pub(crate) struct Objects {
    pub(super) db: SharedDb,
    pub(super) bucket: Arc<dyn Bucket>,
    /// How long the object of a blob outlives its last reference, in seconds.
    retention_s: i64,
    /// Leased keys that no upload has used.
    spare: Mutex<Vec<String>>,
    /// Keys of failed uploads that the database still lists as leased.
    abandoned: Mutex<Vec<String>>,
    /// One permit per KiB.
    pub(super) buffers: Semaphore,
    /// Buffers of parts that were sent. Freed ones would pile up in the allocator's per-thread arenas.
    pub(super) idle_parts: Mutex<Vec<Vec<u8>>>,
}

/// A key that this process may write. Dropping it gives the key up for deletion, unless it was attached.
#[derive(Debug)]
pub(crate) struct LeasedKey {
    objects: Arc<Objects>,
    pub(crate) key: String,
    is_attached: AtomicBool,
}

/// Where a blob is stored.
#[derive(Debug)]
pub(crate) struct Located {
    pub(crate) key: String,
    pub(crate) size_bytes: u64,
    pub(crate) manifest: Vec<u8>,
    /// The packs are named by their keys.
    pub(crate) layout: Layout,
}

impl Objects {
    pub(crate) fn new(db: SharedDb, bucket: Arc<dyn Bucket>, retention: Duration) -> Arc<Self> {
        Arc::new(Self {
            db,
            bucket,
            retention_s: to_column(retention.as_secs()),
            spare: Mutex::default(),
            abandoned: Mutex::default(),
            buffers: Semaphore::new(BUFFER_KIB as usize),
            idle_parts: Mutex::default(),
        })
    }

    pub(super) async fn lease(self: &Arc<Self>) -> Result<LeasedKey, DbError> {
        let lease = |key| LeasedKey { objects: Arc::clone(self), key, is_attached: AtomicBool::new(false) };
        loop {
            if let Some(key) = self.spare.lock().pop() {
                return Ok(lease(key));
            }
            let keys: Vec<_> = (0..LEASE_BATCH).map(|_| format!("blobs/{}", Uuid::new_v4().simple())).collect();
            let (objects, run) = (Arc::clone(self), self.db.run());
            // The keys become spare on the blocking thread, even if this future is dropped.
            let insert = move |sql: &dyn Sql| {
                let insert = "INSERT INTO objects (key, run) SELECT json_array_elements_text(?1::text::json), ?2";
                sql.execute(insert, params![json_list(&keys), run]).map(|_count| objects.spare.lock().extend(keys))
            };
            self.db.query(insert).await?;
        }
    }

    /// Forgets the unused keys after this process's lease has expired, or the database may have lost them.
    pub(crate) fn discard_spare_keys(&self) {
        self.spare.lock().clear();
    }

    pub(crate) async fn locate(&self, content: ContentHash) -> Result<Option<Located>, DbError> {
        let select = "SELECT key, size_bytes, manifest, layout FROM objects WHERE content = ?1";
        let query = move |sql: &dyn Sql| {
            sql.optional(select, params![content.to_string()], |row| {
                let key: String = row.get(0)?;
                let size_bytes = row.unsigned(1)?;
                let layout = match row.get::<Option<Vec<u8>>>(3)? {
                    None => Layout::whole(key.clone(), size_bytes),
                    Some(bytes) => match Layout::decode(&bytes) {
                        Some((layout, placed)) if placed.is_empty() => layout,
                        _ => return Err(DbError::Damaged(format!("the layout of the object {key} is invalid"))),
                    },
                };
                Ok(Located { key, size_bytes, manifest: row.get(2)?, layout })
            })
        };
        self.db.query(query).await
    }

    /// Returns the key of a blob's object if it exists and replacing it would keep a second copy for the retention time.
    pub(crate) async fn worth_keeping(&self, content: ContentHash) -> Result<Option<String>, BlobError> {
        if self.retention_s == 0 {
            return Ok(None);
        }
        let Some(located) = self.locate(content).await.map_err(unavailable)? else { return Ok(None) };
        Ok(self.has_packs(&located.layout).await?.then_some(located.key))
    }

    /// Returns whether the bucket has every pack of a blob, with the right size.
    pub(super) async fn has_packs(&self, layout: &Layout) -> Result<bool, BlobError> {
        let sizes = try_join_all(layout.packs().iter().map(|pack| self.bucket.size_bytes(&pack.name))).await?;
        Ok(sizes.into_iter().eq(layout.packs().iter().map(|pack| Some(pack.data_bytes))))
    }

    /// Returns the other blobs that use one of the packs of `located`, those with the most packs in common first.
    pub(super) async fn relatives(&self, located: &Located) -> Result<Vec<ContentHash>, DbError> {
        let select = "WITH given AS (SELECT ARRAY (SELECT json_array_elements_text(?1::text::json)) COLLATE \"C\" AS keys)
                      SELECT content FROM objects, given WHERE content IS NOT NULL AND (key = ANY (keys) OR packs && keys)
                      ORDER BY (SELECT count(*) FROM unnest(packs || key) AS pack WHERE pack = ANY (keys)) DESC LIMIT 32";
        let keys = json_list(located.layout.packs().iter().skip(1).map(|pack| &pack.name));
        self.db.query(move |sql| sql.all(select, params![keys], |row| row.parsed(0))).await
    }

    /// Turns the objects of those `blobs` that no version references into garbage, and returns these blobs.
    pub(crate) fn release(&self, sql: &dyn Sql, mut blobs: Vec<ContentHash>) -> Result<Vec<ContentHash>, DbError> {
        blobs.sort_unstable();
        blobs.iter().try_for_each(|content| sql.lock(format_args!("content {content}")))?;
        let update = "UPDATE objects o
                      SET content = NULL, manifest = NULL, delete_after = now() + ?2::bigint * interval '1 second'
                      FROM json_array_elements_text(?1::text::json) AS blob (content)
                      WHERE o.content = blob.content AND NOT EXISTS (SELECT FROM versions v WHERE v.content = o.content)
                      RETURNING blob.content";
        sql.all(update, params![json_list(blobs), self.retention_s], |row| row.parsed(0))
    }

    /// Runs one step of garbage collection. Returns whether more work is waiting.
    pub(crate) async fn collect(self: &Arc<Self>) -> Result<bool, BlobError> {
        let abandoned = self.abandoned.lock().clone();
        let (objects, count) = (Arc::clone(self), abandoned.len());
        let released = self.db.write(move |sql| objects.release_unused(sql, &abandoned)).await.map_err(unavailable)?;
        self.abandoned.lock().drain(..count);

        // Postponing the deletion leases it to this process.
        let claim = "UPDATE objects SET delete_after = now() + interval '15 seconds' WHERE key = ANY (ARRAY (
                         SELECT key FROM objects WHERE run IS NULL AND content IS NULL AND delete_after <= now()
                         ORDER BY delete_after LIMIT ?1 FOR UPDATE SKIP LOCKED))
                     RETURNING key, upload_id";
        let claim = move |sql: &dyn Sql| sql.all(claim, params![COLLECT_BATCH], |row| Ok((row.get(0)?, row.get(1)?)));
        let garbage: Vec<(String, Option<String>)> = self.db.query(claim).await.map_err(unavailable)?;
        let deletions = stream::iter(garbage).map(|(key, upload)| self.delete(key, upload));
        let deleted: Vec<String> = deletions.buffer_unordered(CONCURRENT_DELETIONS).try_collect().await?;
        let has_more = released.max(deleted.len()) == COLLECT_BATCH as usize;
        if !deleted.is_empty() {
            let delete =
                "DELETE FROM objects WHERE key = ANY (ARRAY (SELECT json_array_elements_text(?1::text::json)))";
            self.db.query(move |sql| sql.execute(delete, params![json_list(deleted)])).await.map_err(unavailable)?;
        }
        Ok(has_more)
    }

    /// Ends the leases of `abandoned`, and checks a batch of the blobs that lost a reference. Returns its size.
    fn release_unused(&self, sql: &dyn Sql, abandoned: &[String]) -> Result<usize, DbError> {
        let take = "DELETE FROM forgotten WHERE seq = ANY (ARRAY (
                        SELECT seq FROM forgotten ORDER BY seq LIMIT ?1 FOR UPDATE SKIP LOCKED)) RETURNING content";
        let blobs = sql.all(take, params![COLLECT_BATCH], |row| row.parsed(0))?;
        let count = blobs.len();
        if count > 0 {
            self.release(sql, blobs)?;
        }
        // The row is gone if the lease expired first. The delay lets a cancelled request reach the bucket.
        let abandon = "INSERT INTO objects (key, delete_after) VALUES (?1, now() + interval '3 seconds')
                       ON CONFLICT (key) DO UPDATE SET run = NULL, delete_after = excluded.delete_after
                       WHERE objects.run IS NOT NULL";
        abandoned.iter().try_for_each(|key| sql.submit(abandon, params![key]))?;
        Ok(count)
    }

    async fn delete(&self, key: String, upload: Option<String>) -> Result<String, BlobError> {
        if let Some(upload) = upload {
            self.bucket.abort_upload(&key, &upload).await?;
        }
        self.bucket.delete(&key).await?;
        Ok(key)
    }
}

impl LeasedKey {
    /// Records the multipart upload, so that any host can abort it.
    pub(super) async fn record_upload(&self, upload: String) -> Result<(), DbError> {
        let (key, run) = (self.key.clone(), self.objects.db.run());
        let update = "UPDATE objects SET upload_id = ?3 WHERE key = ?1 AND run = ?2";
        match self.objects.db.query(move |sql| sql.execute(update, params![key, run, upload])).await? {
            0 => Err(DbError::Unavailable("the lease of the upload has expired".to_owned())),
            _ => Ok(()),
        }
    }

    /// Makes this key the object of `content`, unless `existing` still is. Must follow the insert of the version
    /// that references the blob. Locks the content.
    pub(crate) fn attach(
        &self,
        sql: &dyn Sql,
        content: ContentHash,
        (size_bytes, manifest): (u64, &[u8]),
        existing: Option<&str>,
    ) -> Result<(), DbError> {
        let (run, content, size_bytes) = (self.objects.db.run(), content.to_string(), to_column(size_bytes));
        let parameters = params![self.key, run, content, size_bytes, manifest, self.objects.retention_s, existing];
        sql.submit("SELECT attach_object(?1, ?2, ?3, ?4, ?5, ?6, ?7)", parameters)
    }

    /// Records that the transaction of [`Self::attach`] has committed.
    pub(crate) fn confirm(&self) {
        self.is_attached.store(true, Ordering::Relaxed);
    }
}

impl Drop for LeasedKey {
    fn drop(&mut self) {
        if !*self.is_attached.get_mut() {
            self.objects.abandoned.lock().push(std::mem::take(&mut self.key));
        }
    }
}
