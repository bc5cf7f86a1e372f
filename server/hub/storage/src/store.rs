//! Stores files, versions, shares and their outbox events. Each change is one transaction: the blob, the metadata and
//! the event are stored together or not at all.
//!
//! The rest of this comment describes SQLite; [`multi_host`] describes PostgreSQL with a bucket.
//!
//! Renaming a blob into place, inserting the row that references it, and deleting unreferenced blobs all run on the
//! database's single writer, so these steps never interleave. A blob is deleted only once the transaction that released
//! it, or failed to add it, has a known outcome. The next start finishes such deletions after a crash. Any other
//! unreferenced blob is quarantined, never deleted.

pub mod announcements;
pub mod bad_blobs;
mod candidate_blob;
pub mod cases;
mod catalogue;
mod changes;
pub mod commit;
mod configurations;
mod content;
pub mod delta;
pub mod deployments;
mod divergence;
pub mod error;
pub mod host;
pub mod in_flight;
mod inherited;
pub mod known_chunks;
mod known_queues;
mod locks;
pub mod maintenance;
pub mod metadata;
pub mod migration;
pub mod multi_host;
pub mod names;
pub mod notes;
pub mod operations;
mod orders;
mod outbox;
mod parked;
mod policies;
pub mod precondition;
pub mod readers;
mod recovery;
pub mod releases;
pub mod rollouts;
pub mod salvage;
pub mod schema;
mod search;
mod sha256;
mod signing;
pub mod startup;
pub mod status;
pub mod turns;
mod withdrawals;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::events::Hub;
use grapevine_base::identity::Key;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_sqlite::inode_guard::InodeGuard;
use parking_lot::Mutex;
use shared::hybrid_clock::{Clock, Stamp};
use shared::ids::{ContentHash, FileId, PeerId, UserId, Version};
use shared::wire::queue::{ChangeKind, FileEvent};
use shared::wire::rest::FileOrder;
use tokio::sync::{Semaphore, watch};
use uuid::Uuid;

use crate::blobs::BlobStore;
use crate::blobs::disk_space::DiskSpace;
use crate::blobs::staged::StagedBlob;
use crate::sql::Sql;
use crate::store::bad_blobs::BadBlobs;
use crate::store::catalogue::{Catalogue, Committed};
use crate::store::divergence::Divergence;
use crate::store::error::StoreError;
use crate::store::host::Host;
use crate::store::in_flight::InFlight;
use crate::store::known_chunks::InterruptedUploads;
use crate::store::metadata::{FileRecord, ShareRecord};
use crate::store::multi_host::group_commit::Creations;
use crate::store::precondition::Precondition;
use crate::store::readers::PeerSeals;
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
    pub(crate) db: Catalogue,
    inner: Arc<StoreInner>,
}

/// State shared by all store handles and their database jobs.
#[derive(Debug)]
struct StoreInner {
    /// Set if other hosts share the catalogue.
    host: Option<Host>,
    creations: Creations,
    /// The blob directory or, with `host`, the cache.
    blobs: BlobStore,
    space: Arc<DiskSpace>,
    space_errors: Mutex<LogThrottle>,
    bad_blobs: BadBlobs,
    in_flight: InFlight,
    /// Whether a backup has postponed the deletion of blobs.
    has_postponed_deletions: AtomicBool,
    interrupted: InterruptedUploads,
    sha256: sha256::Computations,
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
    peer_seals: Mutex<PeerSeals>,
    announcer: Mutex<Option<Weak<dyn announcements::Announcer>>>,
    /// Number of transactions that have stored a notification.
    stored_messages: AtomicU64,
}

impl StoreInner {
    fn new(
        dir: &Path,
        (blobs, space): (BlobStore, Arc<DiskSpace>),
        (key, last_stamp): (Key, Stamp),
        config: StoreConfig,
        hub: Hub,
    ) -> Self {
        Self {
            host: None,
            creations: Creations::default(),
            blobs,
            space,
            space_errors: Mutex::default(),
            bad_blobs: BadBlobs::new(hub.clone()),
            in_flight: InFlight::default(),
            has_postponed_deletions: AtomicBool::new(false),
            interrupted: InterruptedUploads::default(),
            sha256: sha256::Computations::default(),
            hub,
            key,
            clock: Mutex::new(Clock::after(last_stamp)),
            outbox: watch::Sender::new(0),
            republishing: Semaphore::new(1),
            keep_versions: config.keep_versions,
            keeps_inherited: AtomicBool::new(false),
            lock: InodeGuard::of([dir.join(LOCK_FILE)]),
            divergence: Mutex::default(),
            peer_seals: Mutex::default(),
            announcer: Mutex::default(),
            stored_messages: AtomicU64::default(),
        }
    }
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
        let (store, pending_deletions) = spawn_blocking(move || Self::open_blocking(&dir, config, hub))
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
        let inner = StoreInner { in_flight, ..StoreInner::new(dir, (blobs, space), (key, last_stamp), config, hub) };
        inner.check_free_space();
        inner.count_lost();
        let inner = Arc::new(inner);
        db.observe(Arc::clone(&inner) as _);
        Ok((Self { db: Catalogue::Embedded(db), inner }, pending_deletions))
    }

    pub fn contents_dir(&self) -> &Path {
        self.inner.blobs.dir()
    }

    /// Checkpoints and closes SQLite so that its file can be copied, or ends this host's leases. Waits at most `limit`.
    pub async fn close(&self, limit: Duration) {
        if let Catalogue::Embedded(db) = &self.db {
            db.close(limit).await;
        }
        if let Some(host) = &self.inner.host {
            host.leave(self.node(), limit).await;
        }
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
        let check = move |connection: &dyn Sql| {
            if let Catalogue::Embedded(db) = db {
                db.check_in_place()?;
            }
            metadata::last_stamp(connection)?;
            Ok(inner.blobs.check()?)
        };
        self.db.read(check).await
    }

    /// Replaces a file with a tombstone and deletes its blobs unless other files reference them.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, if the precondition fails, if a duplicate would take over a name that has a
    /// policy or readers, or on a database error.
    pub async fn delete(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
    ) -> Result<FileRecord, StoreError> {
        self.change(None, move |inner, connection| {
            let latest = lock_if_owner(connection, &file, &user, &precondition)?;
            // The policy and the readers belong to the file, so the name would lose them.
            if policies::load(connection, &file)?.is_some() || readers::of_file(connection, &file)?.is_some() {
                names::refuse_successors(connection, &latest)?;
            }
            inner.delete(connection, latest)
        })
        .await
    }

    /// Returns the given version of a file, or the latest if `version` is `None`.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if it does not exist or `user` has no access.
    pub async fn file(&self, file: FileId, user: UserId, version: Option<Version>) -> Result<FileRecord, StoreError> {
        let find = move |connection: &dyn Sql| {
            let latest = latest_if_visible(connection, &file, &user)?;
            match version {
                Some(version) => metadata::version(connection, &file, version)?.ok_or(StoreError::NotFound),
                None => Ok(latest),
            }
        };
        self.db.read(find).await
    }

    /// Filters `files` to those owned by or shared with `user`.
    pub async fn visible_of(&self, files: BTreeSet<FileId>, user: UserId) -> Result<BTreeSet<FileId>, StoreError> {
        self.db.read(move |connection| Ok(metadata::visible_of(connection, files, &user)?)).await
    }

    /// Returns a file's latest version number and up to `limit` versions older than `before`, newest first.
    pub async fn history(
        &self,
        file: FileId,
        user: UserId,
        before: Option<Version>,
        limit: u32,
    ) -> Result<(Version, Vec<FileRecord>), StoreError> {
        let find = move |connection: &dyn Sql| {
            let latest = latest_if_visible(connection, &file, &user)?.version;
            Ok((latest, metadata::history(connection, &file, before, limit)?))
        };
        self.db.read(find).await
    }

    /// Lists up to `limit` files owned by or shared with `user` that are older than `after`, newest first.
    pub async fn list(&self, user: UserId, after: Option<FileId>, limit: u32) -> Result<Vec<FileRecord>, StoreError> {
        self.db.read(move |connection| Ok(search::list(connection, &user, after.as_ref(), limit)?)).await
    }

    /// Returns up to `limit` files whose names contain `name`, starting after the cursor `after`. May scan the
    /// catalogue.
    pub async fn find(
        &self,
        user: UserId,
        (name, order): (String, FileOrder),
        after: Option<FileId>,
        limit: u32,
    ) -> Result<Vec<FileRecord>, StoreError> {
        let find = move |connection: &dyn Sql| search::find(connection, &user, &name, order, after.as_ref(), limit);
        self.db.read(move |connection| Ok(find(connection)?)).await
    }

    /// Grants `target` read access to a file and returns the new or existing share.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, if `target` is the owner, or on a database error.
    pub async fn share(&self, file: FileId, user: UserId, target: UserId) -> Result<ShareRecord, StoreError> {
        self.change(None, move |inner, connection| {
            inner.share(connection, &lock_if_owner(connection, &file, &user, &Precondition::ANY)?, target)
        })
        .await
    }

    /// Lists a file's shares.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, or on a database error.
    pub async fn shares(&self, file: FileId, user: UserId) -> Result<Vec<ShareRecord>, StoreError> {
        let find = move |connection: &dyn Sql| {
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
        self.change(None, move |_inner, connection| {
            let known = lock_if_owner(connection, &file, &user, &Precondition::ANY)?;
            // Also notify the user who is losing access.
            let audience = metadata::targets(connection, &file)?;
            let is_removed = metadata::remove_share(connection, &file, &target)?;
            is_removed.then(|| Committed::changed((), ChangeKind::Shared, &known, audience)).ok_or(StoreError::NotFound)
        })
        .await
    }

    fn wake_relay(&self) {
        self.inner.outbox.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Runs an empty transaction, which settles a commit that is in doubt and deletes leftover blobs.
    async fn settle(&self) {
        if let Catalogue::Embedded(db) = &self.db {
            // The writer logs a failure or raises a condition for it.
            drop(db.write_alone(|_connection| Ok::<_, StoreError>(())).await);
        }
    }
}

fn new_file_id() -> Result<FileId, StoreError> {
    Uuid::now_v7().to_string().parse().map_err(|_invalid| StoreError::Interrupted)
}

/// Returns the latest version of a file if `user` has read access.
fn latest_if_visible(connection: &dyn Sql, file: &FileId, user: &UserId) -> Result<FileRecord, StoreError> {
    let latest = metadata::latest(connection, file)?.ok_or(StoreError::NotFound)?;
    if latest.owner == *user || metadata::share(connection, file, user)?.is_some() {
        Ok(latest)
    } else {
        Err(StoreError::NotFound)
    }
}

/// Returns the latest version of a file if `user` owns it and `precondition` holds.
fn latest_if_owner(
    connection: &dyn Sql,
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

/// Like [`latest_if_owner`], for a transaction that will change the file.
fn lock_if_owner(
    connection: &dyn Sql,
    file: &FileId,
    user: &UserId,
    precondition: &Precondition,
) -> Result<FileRecord, StoreError> {
    metadata::lock_file(connection, file)?;
    latest_if_owner(connection, file, user, precondition)
}
