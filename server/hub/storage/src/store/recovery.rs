//! Recovers files from peers after the catalogue was reset or restored from an older backup. Shares and older versions
//! cannot be recovered, because peers do not store them.

use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::damage::BlobFault;
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, FileId, PeerId};
use shared::wire::directory;
use shared::wire::update::FileUpdate;
use tracing::info;
use uuid::Uuid;

use crate::sql::{Sql, params};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord, FileState};
use crate::store::{Store, StoreInner, outbox};

/// Files recovered per transaction, so that other writes are not starved.
const BATCH_SIZE: usize = 500;

impl Store {
    /// Returns the IDs of this server and of all hosts that have shared its catalogue.
    pub async fn origins(&self) -> Result<Vec<PeerId>, StoreError> {
        let inner = Arc::clone(&self.inner);
        Ok(self.db.read(move |connection| inner.origins(connection)).await?)
    }

    /// Imports the updates in `updates` that `origin` created and the catalogue lacks, and returns their count. Blobs
    /// that are not on disk are marked missing and later fetched from peers. This server's own ID stands for all
    /// of [`Store::origins`].
    ///
    /// # Errors
    /// Fails on a database or I/O error. Earlier batches remain imported.
    pub async fn recover(&self, updates: &[Arc<FileUpdate>], origin: PeerId) -> Result<u64, StoreError> {
        let origins = if origin == self.node() { self.origins().await? } else { vec![origin] };
        let made: Vec<_> = updates.iter().filter(|update| origins.contains(&update.origin)).cloned().collect();
        let mut files = 0;
        for batch in made.chunks(BATCH_SIZE) {
            let (inner, batch) = (Arc::clone(&self.inner), batch.to_vec());
            let (imported, unused) = self.db.write(move |connection| inner.import_batch(connection, &batch)).await?;
            self.wake_relay();
            files += imported;
            self.clear_pending_deletions(unused).await;
        }
        if files > 0 {
            info!("recovered {files} files from peers; missing content will be fetched from them");
            self.scan_blobs().await;
            let inner = Arc::clone(&self.inner);
            // The runtime has already reported any panic.
            drop(spawn_blocking(move || inner.count_lost()).await);
        }
        self.compare(updates).await;
        Ok(files)
    }

    /// Records whether recovered content is a directory. Must precede [`Store::bring_back`].
    pub(crate) async fn set_recovered_kind(&self, content: ContentHash, is_directory: bool) -> Result<(), StoreError> {
        Ok(self.db.write(move |sql| set_kind(sql, content, is_directory)).await?)
    }

    /// Records that no peer has supplied a bad blob, and prunes the superseded versions that never had it.
    pub async fn repair_failed(&self, content: ContentHash) -> Result<(), StoreError> {
        self.inner.bad_blobs.tried(content);
        let select = "SELECT DISTINCT v.file FROM versions v JOIN files f ON f.id = v.file
                      WHERE v.content = ?1 AND v.version < f.version AND v.sha256 IS NULL";
        let read = move |sql: &dyn Sql| sql.all(select, params![content.to_string()], |row| row.parsed(0));
        let files: Vec<FileId> = self.db.read(read).await?;
        for file in files {
            let inner = Arc::clone(&self.inner);
            let prune = move |sql: &dyn Sql| {
                metadata::lock_file(sql, &file)?;
                inner.schedule_deletion(sql, inner.prune_unfetched(sql, &file)?)
            };
            self.clear_pending_deletions(self.db.write(prune).await?).await;
        }
        Ok(())
    }

    /// Returns the number of bad blobs that no peer has been asked for yet, or that are being fetched.
    pub fn pending_repairs(&self) -> usize {
        self.inner.bad_blobs.untried()
    }
}

impl StoreInner {
    /// Imports a batch of updates. Returns the number imported and the blobs of pruned versions.
    fn import_batch(
        &self,
        connection: &dyn Sql,
        updates: &[Arc<FileUpdate>],
    ) -> Result<(u64, Vec<ContentHash>), StoreError> {
        let (mut imported, mut unused) = (0, Vec::new());
        for update in updates {
            if let Some(pruned) = self.import(connection, update)? {
                imported += 1;
                unused.extend(pruned);
            }
        }
        Ok((imported, unused))
    }

    /// Imports one update. Returns the blobs of pruned versions, or `None` if the update was skipped.
    pub(super) fn import(
        &self,
        connection: &dyn Sql,
        update: &FileUpdate,
    ) -> Result<Option<Vec<ContentHash>>, StoreError> {
        let revealed = self.peer_seals.lock().reveal(update);
        let update = revealed.as_ref().unwrap_or(update);
        metadata::lock_file(connection, &update.file)?;
        let state = metadata::file_state(connection, &update.file)?;
        let Some(mut file) = record(update, state.as_ref()) else { return Ok(None) };
        if let Some(previous) = metadata::latest(connection, &file.id)? {
            file.content_type = previous.content_type;
        }
        match state {
            Some(previous) => {
                metadata::advance(connection, &file.id, previous.version, file.version, update.deleted)?;
            }
            None => metadata::insert_file(connection, &file)?,
        }
        self.adopt_readers(connection, &file.id)?;
        if self.origins(connection)?.contains(&update.origin) {
            metadata::insert_version(connection, &file, update.stamp, update.origin)?;
        } else {
            // Republish an adopted file under this origin, so that it can be recovered again if this catalogue is lost.
            self.add_version(connection, &file, outbox::kind(file.version, update.deleted))?;
        }
        let Some(content) = file.content else { return self.release_blobs(connection, &file.id).map(Some) };
        self.blobs.find_again(content);
        // Do not prune until the new blob arrives: older versions may be all that is left of the file.
        let is_here = self.fault(connection, content, file.size_bytes)?.is_none();
        if !is_here {
            return Ok(Some(Vec::new()));
        }
        if let Some(is_directory) = self.is_directory(connection, content)? {
            set_kind(connection, content, is_directory)?;
        }
        Ok(Some(self.prune_versions(connection, &file.id)?))
    }

    /// Returns whether a stored blob is a directory, if that is known without a download.
    fn is_directory(&self, sql: &dyn Sql, content: ContentHash) -> Result<Option<bool>, DbError> {
        if self.host.is_none() {
            let blob = self.blobs.open_blob(content).ok();
            return Ok(blob.and_then(|blob| directory::is_directory(&mut blob.reader()).ok()));
        }
        let select = "SELECT content_type = ?2 FROM versions WHERE content = ?1 AND sha256 IS NOT NULL LIMIT 1";
        sql.optional(select, params![content.to_string(), directory::MEDIA_TYPE], |row| row.get(0))
    }

    /// Prunes the recovered versions of `file` that were superseded before their content arrived, because the peers
    /// keep only the latest one. Waits for a repair that is under way. Returns their blobs.
    pub(super) fn prune_unfetched(&self, sql: &dyn Sql, file: &FileId) -> Result<Vec<ContentHash>, StoreError> {
        let select = "SELECT v.version, v.content, v.size_bytes FROM versions v JOIN files f ON f.id = v.file
                      WHERE v.file = ?1 AND v.version < f.version AND v.content IS NOT NULL AND v.sha256 IS NULL";
        let recovered: Vec<(i64, ContentHash, u64)> =
            sql.all(select, params![file.as_str()], |row| Ok((row.get(0)?, row.parsed(1)?, row.unsigned(2)?)))?;
        let mut pruned = Vec::new();
        for (version, content, size_bytes) in recovered {
            if !self.bad_blobs.is_untried(content) && self.fault(sql, content, size_bytes)? == Some(BlobFault::Missing)
            {
                let prune = "UPDATE versions SET content = NULL, manifest = NULL WHERE file = ?1 AND version = ?2";
                sql.submit(prune, params![file.as_str(), version])?;
                pruned.push(content);
            }
        }
        Ok(pruned)
    }
}

/// Corrects the media type of the recovered versions with `content`, which updates do not carry. They have no SHA-256 yet.
fn set_kind(sql: &dyn Sql, content: ContentHash, is_directory: bool) -> Result<(), DbError> {
    let content = content.to_string();
    if is_directory {
        let update = "UPDATE versions SET content_type = ?2 WHERE content = ?1 AND sha256 IS NULL";
        return sql.submit(update, params![content, directory::MEDIA_TYPE]);
    }
    let update = "UPDATE versions SET content_type = ?3 WHERE content = ?1 AND sha256 IS NULL AND content_type = ?2";
    sql.submit(update, params![content, directory::MEDIA_TYPE, metadata::DEFAULT_MEDIA_TYPE])
}

/// Converts an update to a catalogue record. Returns `None` if the update is not newer, has a different owner, or has
/// nothing to recover.
fn record(update: &FileUpdate, state: Option<&FileState>) -> Option<FileRecord> {
    let owner = update.owner.clone()?;
    let is_newer = match state {
        Some(previous) => !previous.is_deleted && previous.version < update.version && previous.owner == owner,
        None => !update.deleted,
    };
    let is_complete = update.deleted || update.content.is_some();
    let made = || created_ms(&update.file).unwrap_or_else(|| update.stamp.wall_ms());
    let created_ms = state.map_or_else(made, |previous| previous.created_ms);
    FileRecord::told(update, created_ms).filter(|_| is_newer && is_complete)
}

/// Extracts the creation time from a `UUIDv7` file ID (RFC 9562, section 5.7).
fn created_ms(file: &FileId) -> Option<u64> {
    let (seconds, nanos) = Uuid::parse_str(file.as_str()).ok()?.get_timestamp()?.to_unix();
    Some(seconds * 1000 + u64::from(nanos) / 1_000_000)
}
