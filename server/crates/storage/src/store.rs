//! Stores files, versions, shares and their outbox events. Each change is one transaction: the blob, the metadata and
//! the event are stored together or not at all.
//!
//! Renaming a blob into place, inserting the row that references it, and deleting unreferenced blobs all run on the
//! database's single writer, so these steps never interleave. A blob is deleted only once the transaction that released
//! it, or failed to add it, has a known outcome. The next start finishes such deletions after a crash. Any other
//! unreferenced blob is quarantined, never deleted.

pub mod bad_blobs;
mod changes;
mod divergence;
pub mod error;
mod idempotency;
mod in_flight;
mod inherited;
pub mod known_chunks;
pub mod known_queues;
pub mod maintenance;
pub mod metadata;
pub mod names;
pub mod outbox;
pub mod precondition;
mod recovery;
pub mod schema;
mod signing;
pub mod startup;
pub mod status;

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use grapevine_base::events::Hub;
use grapevine_base::identity::Key;
use grapevine_base::log_throttle::LogThrottle;
use rusqlite::Connection;
use shared::content::manifest::Manifest;
use shared::hybrid_clock::Clock;
use shared::ids::{ContentHash, FileId, ManifestHash, PeerId, UserId, Version};
use shared::wire::event::{Audience, Event};
use shared::wire::queue::{ChangeKind, FileEvent};
use shared::wire::rest::FileOrder;
use shared::wire::update::FileUpdate;
use tokio::sync::{Semaphore, watch};
use tokio::task;
use tracing::warn;
use uuid::Uuid;

use crate::blobs::damage::{BlobFault, Inode};
use crate::blobs::disk_space::DiskSpace;
use crate::blobs::error::BlobError;
use crate::blobs::reader::{BlobRange, BlobReader};
use crate::blobs::writer::{BlobWriter, StagedBlob};
use crate::blobs::{BlobStore, manifests, open_file};
use crate::sqlite::Db;
use crate::sqlite::inode_guard::InodeGuard;
use crate::store::bad_blobs::{BadBlob, BadBlobs};
use crate::store::divergence::Divergence;
use crate::store::error::StoreError;
use crate::store::in_flight::InFlight;
use crate::store::known_chunks::InterruptedUploads;
use crate::store::metadata::{FileRecord, ShareRecord, describe};
use crate::store::precondition::Precondition;
use crate::store::startup::{OpenParams, Opened};

/// Name of the lock file that restricts a data directory to one server.
pub const LOCK_FILE: &str = "lock";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreConfig {
    /// Disk space that uploads may not use. 0 disables the reserve.
    pub reserve_bytes: u64,
    /// Allows creating a catalogue even though blobs or peer state from a previous one exist.
    pub new_catalogue: bool,
    /// Number of most recent versions per file whose blobs are retained. 0 retains all.
    pub keep_versions: u64,
    /// Generates a new identity key. Needed when the directory was copied from another host.
    pub new_identity: bool,
}

/// An uploaded blob with the metadata supplied by the client.
#[derive(Debug)]
pub struct NewContent {
    pub name: String,
    /// The media type.
    pub content_type: String,
    pub received: StagedBlob,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Created {
    /// The file at its first version.
    pub file: FileRecord,
    /// Whether an earlier upload with the same idempotency key had already created the file.
    pub is_repeated: bool,
}

/// An outbox event that the broker has not confirmed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxRow {
    /// Position in the outbox, in commit order.
    pub seq: i64,
    /// Lets consumers detect duplicate deliveries.
    pub message_id: Uuid,
    pub event: FileEvent,
}

/// Handle to the file catalogue and its blobs. Clones share state.
#[derive(Debug, Clone)]
pub struct Store {
    db: Db,
    inner: Arc<StoreInner>,
}

/// State shared by all store handles and their database jobs.
#[derive(Debug)]
struct StoreInner {
    blobs: BlobStore,
    space: Arc<DiskSpace>,
    space_errors: Mutex<LogThrottle>,
    bad_blobs: BadBlobs,
    in_flight: InFlight,
    /// Whether the blob directory must be synced before the next commit. Used only by the database writer.
    has_unsynced_blobs: AtomicBool,
    /// Whether a backup has postponed the deletion of blobs.
    has_postponed_deletions: AtomicBool,
    interrupted: InterruptedUploads,
    hub: Hub,
    key: Key,
    clock: Mutex<Clock>,
    outbox: watch::Sender<u64>,
    /// Allows one republish operation at a time.
    republishing: Semaphore,
    /// See [`StoreConfig::keep_versions`].
    keep_versions: u64,
    /// See [`Store::keep_inherited_versions`].
    keeps_inherited: AtomicBool,
    /// Detects when the lock file is moved, replaced or removed.
    lock: InodeGuard,
    /// Files for which peers have newer versions than the catalogue.
    divergence: Mutex<Divergence>,
}

impl Store {
    /// Opens or creates the store in `dir` and runs crash recovery. Health conditions are reported to `hub`. The caller
    /// must ensure that no other process has the store open.
    ///
    /// # Errors
    /// Fails if the directory or database cannot be opened, or if the catalogue is damaged, or missing while its data
    /// still exists.
    pub async fn open(dir: &Path, config: StoreConfig, hub: Hub) -> Result<Self, StoreError> {
        let dir = dir.to_owned();
        let (store, pending_deletions) = task::spawn_blocking(move || Self::open_blocking(&dir, config, hub))
            .await
            .map_err(|_panicked| StoreError::Interrupted)??;
        store.settle().await;
        store.index_names().await;
        store.clear_pending_deletions(pending_deletions).await;
        Ok(store)
    }

    fn open_blocking(dir: &Path, config: StoreConfig, hub: Hub) -> Result<(Self, Vec<ContentHash>), StoreError> {
        // Must come first: on a full disk, the later steps need the reserve released.
        let space = Arc::new(DiskSpace::open(dir, config.reserve_bytes));
        // The directory is created only after the catalogue has been validated.
        let blobs = BlobStore::at(dir.join("contents"));
        let options = OpenParams {
            dir,
            blobs: &blobs,
            space: &space,
            new_catalogue: config.new_catalogue,
            new_identity: config.new_identity,
        };
        let (db, Opened { key, last_stamp, in_flight, pending_deletions }) = startup::open(options)?;
        let inner = StoreInner {
            blobs,
            space,
            space_errors: Mutex::default(),
            bad_blobs: BadBlobs::new(hub.clone()),
            in_flight,
            has_unsynced_blobs: AtomicBool::new(false),
            has_postponed_deletions: AtomicBool::new(false),
            interrupted: InterruptedUploads::default(),
            hub,
            key,
            clock: Mutex::new(Clock::after(last_stamp)),
            outbox: watch::Sender::new(0),
            republishing: Semaphore::new(1),
            keep_versions: config.keep_versions,
            keeps_inherited: AtomicBool::new(false),
            lock: InodeGuard::of([dir.join(LOCK_FILE)]),
            divergence: Mutex::default(),
        };
        inner.check_free_space();
        inner.count_lost();
        let inner = Arc::new(inner);
        db.observe(Arc::clone(&inner) as _);
        Ok((Self { db, inner }, pending_deletions))
    }

    pub fn contents_dir(&self) -> &Path {
        self.inner.blobs.dir()
    }

    /// Checkpoints and closes the database so that its file can be copied. Waits at most `limit`.
    pub async fn close(&self, limit: Duration) {
        self.db.close(limit).await;
    }

    /// Returns the peer ID recorded as the origin of this host's changes.
    pub fn node(&self) -> PeerId {
        self.inner.key.peer()
    }

    pub fn key(&self) -> &Key {
        &self.inner.key
    }

    /// Checks that the catalogue is readable and in place, and that the blob directory is writable. Does not wait for
    /// the database writer, whose failures raise conditions.
    ///
    /// # Errors
    /// Returns the database or I/O error if they are not.
    pub async fn check(&self) -> Result<(), StoreError> {
        let (inner, db) = (Arc::clone(&self.inner), self.db.clone());
        let check = move |connection: &Connection| {
            db.check_in_place()?;
            metadata::last_stamp(connection)?;
            Ok(inner.blobs.check()?)
        };
        self.db.read(check).await
    }

    /// Checks that there is space for an upload with a declared size of `bytes`. If not, frees the space of
    /// interrupted uploads for the next attempt.
    ///
    /// # Errors
    /// Returns [`BlobError::NoRoom`] or an I/O error.
    pub async fn admit(&self, bytes: u64) -> Result<(), StoreError> {
        let space = Arc::clone(&self.inner.space);
        let admitted = task::spawn_blocking(move || space.admit(bytes)).await;
        let admitted = admitted.map_err(|_panicked| StoreError::Interrupted)?;
        Ok(admitted.inspect_err(|_no_room| self.inner.interrupted.discard_all())?)
    }

    /// Starts receiving a blob of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created.
    pub async fn receive(&self, bytes_max: u64) -> Result<BlobWriter, StoreError> {
        Ok(self.inner.blobs.receive(bytes_max, Arc::clone(&self.inner.space)).await?)
    }

    /// Opens a byte range of a version's blob. Each chunk is verified before it is returned. Fails immediately if the
    /// blob is already known to be bad.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if the file was deleted concurrently, [`BlobError::Bad`] if the blob is
    /// missing or damaged, or an I/O error.
    pub async fn open_content(&self, file: &FileRecord, part: Range<u64>) -> Result<BlobReader, StoreError> {
        let hash = file.content.ok_or(StoreError::NotFound)?;
        if let Some(fault) = self.inner.bad_blobs.of(hash) {
            return Err(BlobError::Bad(fault).into());
        }
        let range = BlobRange { hash, manifest: file.manifest, size_bytes: file.size_bytes, part };
        let opened = self.inner.blobs.read(range).await;
        if let Err(BlobError::Bad(fault)) = opened {
            if fault == BlobFault::Missing
                && !self.db.read(move |connection| metadata::is_used(connection, hash)).await?
            {
                return Err(StoreError::NotFound);
            }
            self.inner.mark_bad(file, hash, fault);
        }
        Ok(opened?)
    }

    /// Opens a version's blob for random access. Only its size is checked.
    ///
    /// # Errors
    /// Fails like [`Store::open_content`].
    pub async fn open_unverified(&self, file: &FileRecord) -> Result<File, StoreError> {
        self.open_content(file, 0..0).await?;
        let path = self.inner.blobs.path(file.content.ok_or(StoreError::NotFound)?);
        let opened =
            task::spawn_blocking(move || open_file(&path)).await.map_err(|_panicked| StoreError::Interrupted)?;
        Ok(opened?.0)
    }

    /// Records an error that occurred during a download, marking the blob as bad if it is missing or damaged.
    pub fn report_content(&self, file: &FileRecord, error: &BlobError) {
        if let (Some(hash), BlobError::Bad(fault)) = (file.content, error) {
            self.inner.mark_bad(file, hash, *fault);
        } else {
            warn!(error = error as &dyn std::error::Error, file.id = %file.id, "download aborted");
        }
    }

    /// Records damage found while serving a blob to a peer. `read` identifies the file that was read.
    pub fn report_damage(&self, update: &FileUpdate, read: Inode) {
        let Some(content) = update.content else { return };
        let files = describe(&update.file, update.version, &update.name);
        let found = BadBlob { content, fault: BlobFault::Bytes { read }, files };
        let blobs = &self.inner.blobs;
        self.inner.bad_blobs.found(vec![found], |found| blobs.still_has(found.fault, content, update.size_bytes));
    }

    /// Returns the blobs known to be missing or damaged.
    pub fn bad_contents(&self) -> Vec<ContentHash> {
        self.inner.bad_blobs.all()
    }

    /// Returns a blob's manifest hash, or `None` if the blob is unreferenced or not chunked yet.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn manifest_of(&self, content: ContentHash) -> Result<Option<ManifestHash>, StoreError> {
        self.db.read(move |connection| Ok(metadata::manifest_of(connection, content)?)).await
    }

    /// Replaces a missing or damaged blob with a fresh copy, if a version still references it.
    ///
    /// # Errors
    /// Fails on a database or I/O error.
    pub async fn bring_back(&self, received: StagedBlob) -> Result<(), StoreError> {
        let inner = Arc::clone(&self.inner);
        let keep = move |connection: &Connection| -> Result<(), StoreError> {
            if metadata::is_used(connection, received.hash)? {
                metadata::set_sha256(connection, received.hash, received.sha256)?;
                inner.persist_blob(connection, received)?;
            }
            Ok(())
        };
        self.db.write(keep).await
    }

    /// Creates a file, or returns the one that `owner` already created with the idempotency key `key`.
    ///
    /// # Errors
    /// Fails if `key` was used for a different upload, or on a database or I/O error.
    pub async fn create(&self, owner: UserId, new: NewContent, key: Option<String>) -> Result<Created, StoreError> {
        let inner = Arc::clone(&self.inner);
        let created =
            self.db.write(move |connection| inner.create_idempotent(connection, owner, new, key.as_deref())).await?;
        if !created.is_repeated {
            self.notify_change(ChangeKind::Uploaded, &created.file, Vec::new());
        }
        Ok(created)
    }

    /// Adds a version to a file and prunes blobs beyond the retention limit.
    ///
    /// Retries are idempotent: if the latest version equals `new` and only its predecessor satisfies `precondition`,
    /// the latest version is returned.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, if the precondition fails, or on a database or I/O error.
    pub async fn replace(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
        new: NewContent,
    ) -> Result<FileRecord, StoreError> {
        let inner = Arc::clone(&self.inner);
        let replace = move |connection: &Connection| {
            let previous = latest_if_owner(connection, &file, &user, &Precondition::ANY)?;
            if let Err(refused) = precondition.check(previous.version) {
                if !(precondition.was_met_before(previous.version) && new.matches(&previous)) {
                    return Err(refused);
                }
                inner.persist_blob(connection, new.received)?;
                return Ok((previous, None));
            }
            let (file, pruned) = inner.replace(connection, previous, new)?;
            let shared_with = metadata::targets(connection, &file.id)?;
            Ok((file, Some((pruned, shared_with))))
        };
        let (file, change) = self.db.write(replace).await?;
        if let Some((pruned, shared_with)) = change {
            self.notify_change(ChangeKind::Updated, &file, shared_with);
            self.clear_pending_deletions(pruned).await;
        }
        Ok(file)
    }

    /// Replaces a file with a tombstone and deletes its blobs unless other files reference them.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, if the precondition fails, or on a database error.
    pub async fn delete(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
    ) -> Result<FileRecord, StoreError> {
        let inner = Arc::clone(&self.inner);
        let delete = move |connection: &Connection| {
            let previous = latest_if_owner(connection, &file, &user, &precondition)?;
            let shared_with = metadata::targets(connection, &file)?;
            Ok::<_, StoreError>((inner.delete(connection, previous)?, shared_with))
        };
        let ((tombstone, blobs), shared_with) = self.db.write(delete).await?;
        self.notify_change(ChangeKind::Deleted, &tombstone, shared_with);
        self.clear_pending_deletions(blobs).await;
        Ok(tombstone)
    }

    /// Returns the given version of a file, or the latest if `version` is `None`.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if it does not exist or `user` has no access.
    pub async fn file(&self, file: FileId, user: UserId, version: Option<Version>) -> Result<FileRecord, StoreError> {
        let find = move |connection: &Connection| {
            let latest = latest_if_visible(connection, &file, &user)?;
            match version {
                Some(version) => metadata::version(connection, &file, version)?.ok_or(StoreError::NotFound),
                None => Ok(latest),
            }
        };
        self.db.read(find).await
    }

    /// Filters `files` to those owned by or shared with `user`.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn visible_of(&self, files: BTreeSet<FileId>, user: UserId) -> Result<BTreeSet<FileId>, StoreError> {
        self.db.read(move |connection| Ok(metadata::visible_of(connection, files, &user)?)).await
    }

    /// Returns the manifest of a file's blob, or `None` if it is not available yet.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] for a tombstone.
    pub async fn manifest(&self, file: &FileRecord) -> Result<Option<Manifest>, StoreError> {
        let content = file.content.ok_or(StoreError::NotFound)?;
        let Some(name) = file.manifest else { return Ok(None) };
        let (dir, size_bytes) = (self.contents_dir().to_owned(), file.size_bytes);
        // The cached manifest may be a different one, announced by another peer for the same blob.
        let read = move || {
            let kept = manifests::load_cached(&dir, name, content, size_bytes);
            kept.or_else(|| manifests::rebuild(&dir, content, size_bytes).ok())
        };
        // The runtime has already reported any panic.
        Ok(task::spawn_blocking(read).await.ok().flatten().filter(|manifest| manifest.name() == name))
    }

    /// Returns a file's latest version number and up to `limit` versions older than `before`, newest first.
    ///
    /// # Errors
    /// See [`Store::file`].
    pub async fn history(
        &self,
        file: FileId,
        user: UserId,
        before: Option<Version>,
        limit: u32,
    ) -> Result<(Version, Vec<FileRecord>), StoreError> {
        let find = move |connection: &Connection| {
            let latest = latest_if_visible(connection, &file, &user)?.version;
            Ok((latest, metadata::history(connection, &file, before, limit)?))
        };
        self.db.read(find).await
    }

    /// Lists up to `limit` files owned by or shared with `user` that are older than `after`, newest first.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn list(&self, user: UserId, after: Option<FileId>, limit: u32) -> Result<Vec<FileRecord>, StoreError> {
        self.db.read(move |connection| Ok(metadata::list(connection, &user, after.as_ref(), limit)?)).await
    }

    /// Returns up to `limit` files whose names contain `name`, starting after the cursor `after`. Scans every file
    /// visible to `user`.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn find(
        &self,
        user: UserId,
        (name, order): (String, FileOrder),
        after: Option<FileId>,
        limit: u32,
    ) -> Result<Vec<FileRecord>, StoreError> {
        let find =
            move |connection: &Connection| metadata::find(connection, &user, &name, order, after.as_ref(), limit);
        self.db.read(move |connection| Ok(find(connection)?)).await
    }

    /// Grants `target` read access to a file and returns the new or existing share.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, if `target` is the owner, or on a database error.
    pub async fn share(&self, file: FileId, user: UserId, target: UserId) -> Result<ShareRecord, StoreError> {
        let inner = Arc::clone(&self.inner);
        let share = move |connection: &Connection| {
            let known = latest_if_owner(connection, &file, &user, &Precondition::ANY)?;
            Ok::<_, StoreError>((inner.share(connection, known, target)?, metadata::targets(connection, &file)?))
        };
        let ((share, change), shared_with) = self.db.write(share).await?;
        if let Some(file) = change {
            self.notify_change(ChangeKind::Shared, &file, shared_with);
        }
        Ok(share)
    }

    /// Lists a file's shares.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, or on a database error.
    pub async fn shares(&self, file: FileId, user: UserId) -> Result<Vec<ShareRecord>, StoreError> {
        let find = move |connection: &Connection| {
            latest_if_owner(connection, &file, &user, &Precondition::ANY)?;
            Ok(metadata::shares(connection, &file)?)
        };
        self.db.read(find).await
    }

    /// Revokes `target`'s access to a file.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, if the share does not exist, or on a database error.
    pub async fn unshare(&self, file: FileId, user: UserId, target: UserId) -> Result<(), StoreError> {
        let unshare = move |connection: &Connection| {
            let known = latest_if_owner(connection, &file, &user, &Precondition::ANY)?;
            // Also notify the user who is losing access.
            let audience = metadata::targets(connection, &file)?;
            metadata::remove_share(connection, &file, &target)?.then_some((known, audience)).ok_or(StoreError::NotFound)
        };
        let (file, audience) = self.db.write(unshare).await?;
        self.notify_change(ChangeKind::Shared, &file, audience);
        Ok(())
    }

    /// Emits the event for a committed change, then wakes the relay, so that the relay's events follow this one.
    fn notify_change(&self, change: ChangeKind, file: &FileRecord, shared_with: Vec<UserId>) {
        let audience = Audience { owner: Some(file.owner.clone()), shared_with };
        let (file, version, size_bytes) = (file.id.clone(), file.version, file.size_bytes);
        self.inner.hub.emit(Event::FileStored { file, version, change, size_bytes, audience });
        self.wake_relay();
    }

    fn wake_relay(&self) {
        self.inner.outbox.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Runs an empty transaction, which settles a commit that is in doubt and deletes leftover blobs.
    async fn settle(&self) {
        // The writer logs a failure or raises a condition for it.
        drop(self.db.write_alone(|_connection| Ok::<_, StoreError>(())).await);
    }

    /// Removes the pending-deletion records of `blobs`, except for failed deletions, which the next start retries.
    async fn clear_pending_deletions(&self, blobs: Vec<ContentHash>) {
        if blobs.is_empty() {
            return;
        }
        let inner = Arc::clone(&self.inner);
        let clear = move |connection: &Connection| -> Result<(), StoreError> {
            for hash in blobs {
                if !inner.blobs.path(hash).exists() || metadata::is_used(connection, hash)? {
                    metadata::remove_pending_deletion(connection, hash)?;
                }
            }
            Ok(())
        };
        if let Err(error) = self.db.write(clear).await {
            warn!(
                error = &error as &dyn std::error::Error,
                "failed to clear pending blob deletions; will retry at the next start"
            );
        }
    }
}

fn new_file_id() -> Result<FileId, StoreError> {
    Uuid::now_v7().to_string().parse().map_err(|_invalid| StoreError::Interrupted)
}

/// Returns the latest version of a file if `user` has read access.
fn latest_if_visible(connection: &Connection, file: &FileId, user: &UserId) -> Result<FileRecord, StoreError> {
    let latest = metadata::latest(connection, file)?.ok_or(StoreError::NotFound)?;
    if latest.owner == *user || metadata::share(connection, file, user)?.is_some() {
        Ok(latest)
    } else {
        Err(StoreError::NotFound)
    }
}

/// Returns the latest version of a file if `user` owns it and `precondition` holds.
fn latest_if_owner(
    connection: &Connection,
    file: &FileId,
    user: &UserId,
    precondition: &Precondition,
) -> Result<FileRecord, StoreError> {
    let latest = latest_if_visible(connection, file, user)?;
    if latest.owner != *user {
        return Err(StoreError::NotOwner);
    }
    precondition.check(latest.version)?;
    Ok(latest)
}
