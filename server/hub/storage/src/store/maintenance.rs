//! Background maintenance: checks for missing blobs, low disk space, moved database files, and versions that peers have
//! but the catalogue lacks.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::hint::Hint;
use grapevine_base::shutdown::Tasks;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::listing::inspect;
use grapevine_blob::manifests;
use grapevine_sqlite::Db;
use rusqlite::Connection;
use shared::ids::ContentHash;
use shared::wire::condition::Condition;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use crate::store::bad_blobs::BadBlob;
use crate::store::catalogue::Catalogue;
use crate::store::error::StoreError;
use crate::store::{Store, StoreInner, metadata};

/// Interval between free-space checks. Uploads also run their own check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of free-space checks between recounts of `contents/lost`, which an operator may have cleaned up.
const CHECKS_PER_RECOUNT: u32 = 60;
/// Number of free-space checks between looks at whether another host has recovered the versions that peers have.
const CHECKS_PER_COMPARISON: u32 = 3;
/// Interval between scans for missing blobs. Not tuned; a scan reads only file metadata.
const SCAN_INTERVAL: Duration = Duration::from_mins(10);
const SCAN_BATCH_SIZE: u32 = 500;
/// Postponed deletions per transaction, so that uploads are not starved.
const DELETE_BATCH_SIZE: usize = 200;

impl Store {
    /// Runs background maintenance until `tasks` shuts down.
    pub fn start_upkeep(&self, tasks: &Tasks) {
        let (store, token) = (self.clone(), tasks.token().clone());
        tasks.spawn(async move { token.run_until_cancelled_owned(store.run_maintenance()).await });
    }

    /// Republishes all files if local peers are running but have none. Their state was lost, and nothing else would
    /// restore it.
    pub async fn tell_forgetful_peers(&self) {
        let peers_are_empty = self.inner.hub.read(|overview| overview.running() > 0 && overview.files.is_empty());
        if !peers_are_empty {
            return;
        }
        match self.republish(0).await {
            Ok(0) => {}
            Ok(count) => info!("local peers have no files; republishing {count} files"),
            Err(error) => warn!(
                error = &error as &dyn std::error::Error,
                "local peers have no files and republishing failed; run `grapevine republish`"
            ),
        }
    }

    /// Records that the file `read` does not match the hash `content`, if it is the store's copy of a referenced blob.
    pub async fn report_corrupt(&self, content: ContentHash, read: Inode) -> Result<(), StoreError> {
        let Catalogue::Embedded(db) = &self.db else {
            self.inner.discard_cached(content, BlobFault::Bytes { read }, 0);
            return Ok(());
        };
        let inner = Arc::clone(&self.inner);
        let record = move |connection: &Connection| -> Result<(), StoreError> {
            let is_own = inspect(inner.blobs.dir(), content, None).is_ok_and(|found| found.inode == read);
            if is_own && metadata::is_used(connection, content)? {
                let files = metadata::files_with(connection, content)?.join(", ");
                inner
                    .bad_blobs
                    .found(vec![BadBlob { content, fault: BlobFault::Bytes { read }, files }], |_found| true);
            }
            Ok(())
        };
        db.write_alone(record).await
    }

    async fn run_maintenance(self) {
        // Run concurrently, because chunking old blobs can take hours.
        tokio::join!(self.blob_scan_loop(), self.health_check_loop(), Box::pin(self.maintain_host()));
    }

    async fn blob_scan_loop(&self) {
        self.scan_blobs().await;
        if !self.is_shared()
            && let Err(error) = self.backfill_manifests().await
        {
            warn!(
                error = &error as &dyn std::error::Error,
                "failed to build manifests for existing blobs; will resume at the next start"
            );
        }
        loop {
            sleep(SCAN_INTERVAL).await;
            if let Err(error) = self.expire_parked().await {
                warn!(error = &error as &dyn std::error::Error, "failed to delete the uploads of unfinished sets");
            }
            self.scan_blobs().await;
        }
    }

    pub(super) async fn scan_blobs(&self) {
        let scanned = match &self.db {
            Catalogue::Embedded(db) => self.try_scan_blobs(db).await,
            Catalogue::Shared(_) => Box::pin(self.scan_objects()).await,
        };
        if let Err(error) = scanned {
            warn!(error = &error as &dyn std::error::Error, "failed to scan for missing blobs");
        }
    }

    async fn health_check_loop(&self) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for tick in 0_u32..=u32::MAX {
            ticks.tick().await;
            let (inner, db) = (Arc::clone(&self.inner), self.db.clone());
            let check = spawn_blocking(move || {
                inner.check_free_space();
                inner.report_displaced(if let Catalogue::Embedded(db) = &db { db.displaced() } else { None });
                if tick.is_multiple_of(CHECKS_PER_RECOUNT) {
                    inner.count_lost();
                }
            });
            // The runtime has already reported any panic.
            drop(check.await);
            if self.inner.hub.is_active(Condition::CommitFailed) {
                self.settle().await;
            }
            if let Err(error) = self.delete_postponed().await {
                warn!(error = &error as &dyn std::error::Error, "failed to delete the blobs released during a backup");
            }
            self.compare_queued().await;
            if self.is_shared() && tick.is_multiple_of(CHECKS_PER_COMPARISON) {
                self.compare_gaps().await;
            }
        }
    }

    /// Deletes the blobs that were released during a backup, once it has ended. After a failure, the next start does.
    async fn delete_postponed(&self) -> Result<(), StoreError> {
        let Catalogue::Embedded(db) = &self.db else { return Ok(()) };
        let postponed = &self.inner.has_postponed_deletions;
        if !postponed.load(Ordering::Relaxed) || self.inner.blobs.begin_deleting().is_none() {
            return Ok(());
        }
        postponed.store(false, Ordering::Relaxed);
        let pending = db.read(metadata::pending_deletions).await?;
        for batch in pending.chunks(DELETE_BATCH_SIZE) {
            let blobs: Vec<_> = batch.iter().map(|(hash, _)| *hash).collect();
            let inner = Arc::clone(&self.inner);
            let blobs = self.db.write(move |connection| inner.schedule_deletion(connection, blobs)).await?;
            self.clear_pending_deletions(blobs).await;
        }
        Ok(())
    }

    /// Builds and publishes manifests for blobs stored before manifests existed, so that peers can fetch them.
    async fn backfill_manifests(&self) -> Result<(), StoreError> {
        self.adopt_inherited_files().await?;
        let mut after = String::new();
        let mut chunked = 0_u64;
        while let Some(content) = {
            let from = after.clone();
            self.db.read(move |connection| Ok::<_, StoreError>(metadata::next_unchunked(connection, &from)?)).await?
        } {
            after = content.to_string();
            let inner = Arc::clone(&self.inner);
            let created = spawn_blocking(move || manifests::create(inner.blobs.dir(), content)).await;
            match created.map_err(|_panicked| StoreError::Interrupted)? {
                Ok(manifest) => {
                    self.set_manifest(content, manifest.name()).await?;
                    chunked += 1;
                }
                Err(error) => {
                    warn!(error = &error as &dyn std::error::Error, %content, "failed to build a blob's manifest");
                }
            }
        }
        if chunked > 0 {
            info!(contents = chunked, "built manifests for existing blobs; peers can now fetch them");
        }
        Ok(())
    }

    /// Checks that every referenced blob exists and has the expected size.
    async fn try_scan_blobs(&self, db: &Db) -> Result<(), StoreError> {
        let mut after = String::new();
        loop {
            let from = after.clone();
            let batch = db.read(move |connection| metadata::contents_after(connection, &from, SCAN_BATCH_SIZE)).await?;
            let Some((last, _)) = batch.last() else { return Ok(()) };
            after = last.to_string();
            let inner = Arc::clone(&self.inner);
            let suspects = spawn_blocking(move || inner.suspects(batch)).await;
            let suspects = suspects.map_err(|_panicked| StoreError::Interrupted)?;
            if suspects.is_empty() {
                continue;
            }
            let inner = Arc::clone(&self.inner);
            // Recheck on the writer, where no blob can be added or deleted concurrently.
            db.write_alone(move |connection| inner.confirm(connection, &suspects)).await?;
        }
    }
}

impl StoreInner {
    /// Maintains the disk reserve, and raises or clears [`Condition::DiskFull`].
    pub(super) fn check_free_space(&self) {
        let result = self.space.tend();
        let mut throttle = self.space_errors.lock();
        match result {
            Ok(()) => {
                throttle.over(Instant::now()).into_iter().for_each(|text| info!("free-space checks recovered {text}"));
            }
            Err(error) => {
                let cause = std::error::Error::source(&error).map_or_default(ToString::to_string);
                if let Some(text) = throttle.failed(&format!("{error}: {cause}"), Instant::now()) {
                    warn!("failed to check free space or allocate the disk reserve: {text}");
                }
            }
        }
        drop(throttle);
        if self.space.is_low() {
            self.hub.raise(Condition::DiskFull, self.space.explain());
        } else {
            self.hub.clear(Condition::DiskFull);
        }
    }

    /// Raises or clears the conditions for a moved, replaced or removed catalogue or lock file.
    fn report_displaced(&self, catalogue: Option<&Path>) {
        match catalogue {
            None => self.hub.clear(Condition::CatalogueDisplaced),
            Some(path) => self.hub.raise(
                Condition::CatalogueDisplaced,
                format!(
                    "{} was moved, replaced or removed while the server was running. Writes are refused, and \
                     recent changes may be lost at shutdown. Put the original file back, or stop the server \
                     and run {}",
                    path.display(),
                    Hint::local("fsck")
                ),
            ),
        }
        match self.lock.displaced() {
            None => self.hub.clear(Condition::LockDisplaced),
            Some(path) => self.hub.raise(
                Condition::LockDisplaced,
                format!(
                    "{} was moved, replaced or removed while the server was running, so another process \
                     may not detect that the directory is in use. Restart this server",
                    path.display()
                ),
            ),
        }
    }

    /// Raises or clears the condition for unreferenced blobs in `contents/lost`.
    pub(super) fn count_lost(&self) {
        match self.blobs.lost() {
            Ok(lost) if lost.count == 0 => self.hub.clear(Condition::LostContents),
            Ok(lost) => self.hub.raise(
                Condition::LostContents,
                format!(
                    "contents/lost holds {} unreferenced blobs ({} bytes), from files missing from the \
                     catalogue or from writes interrupted by a power failure. Run {} to list them",
                    lost.count,
                    lost.bytes,
                    Hint::local("fsck")
                ),
            ),
            Err(error) => warn!(error = &error as &dyn std::error::Error, "failed to count the blobs in contents/lost"),
        }
    }

    fn suspects(&self, batch: Vec<(ContentHash, u64)>) -> Vec<(ContentHash, u64)> {
        let has_fault = |(hash, size_bytes): &(ContentHash, u64)| self.blobs.fault(*hash, *size_bytes).is_some();
        batch.into_iter().filter(has_fault).collect()
    }

    fn confirm(&self, connection: &Connection, suspects: &[(ContentHash, u64)]) -> Result<(), StoreError> {
        let mut faults = Vec::new();
        for (hash, size_bytes) in suspects {
            if let Some(fault) = self.blobs.fault(*hash, *size_bytes)
                && metadata::is_used(connection, *hash)?
            {
                let files = metadata::files_with(connection, *hash)?.join(", ");
                faults.push(BadBlob { content: *hash, fault, files });
            }
        }
        self.bad_blobs.found(faults, |_found| true);
        Ok(())
    }
}
