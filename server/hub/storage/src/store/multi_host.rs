//! A store whose catalogue is in PostgreSQL and whose blobs are in a bucket, shared with other hosts.
//!
//! An upload is complete in the bucket before its transaction begins. Transactions on different hosts exclude each other
//! through advisory locks. Work that a host has begun is leased to it, and other hosts finish it if the host fails.

mod change_log;
pub(super) mod group_commit;
mod upkeep;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::events::Hub;
use grapevine_base::identity::Key;
use shared::ids::{ClusterName, UserId};
use shared::wire::installation::Link;

use crate::blobs::BlobStore;
use crate::blobs::cache::Cache;
use crate::blobs::disk_space::DiskSpace;
use crate::blobs::objects::Objects;
use crate::database::SharedDb;
use crate::installation::{CLUSTER, Contents, Installation, MIGRATING, SetupError, link, read_contents, set_meta};
use crate::store::bad_blobs::BadBlobs;
use crate::store::catalogue::Catalogue;
use crate::store::error::StoreError;
use crate::store::host::{Host, KeyClaim};
use crate::store::{Store, StoreConfig, StoreInner, metadata, migration};

/// Subdirectory of the data directory for blobs downloaded from the bucket.
pub const CACHE_DIR: &str = "cache";

#[derive(Debug, Clone)]
pub struct SharedConfig {
    pub installation: Installation,
    /// Size above which cached blobs are evicted.
    pub cache_bytes: u64,
    /// How long an object stays in the bucket after its blob has lost its last reference.
    pub retention: Duration,
}

/// Checks that a server with the data directory `dir` may join `installation`. Changes nothing.
///
/// # Errors
/// Fails if the installation is unusable or foreign, or lacks the files of a catalogue in `dir`.
pub async fn check(dir: &Path, installation: &Installation) -> Result<Contents, StoreError> {
    check_directory(dir, installation.inspect().await?).await
}

/// Returns whether the server with the data directory `dir` keeps its accounts in `db`, or will once it starts. It does
/// not before the database is initialised or `dir` is migrated.
///
/// # Errors
/// Fails if the database is unusable, or `dir` belongs to another one.
pub async fn is_member(dir: &Path, db: &SharedDb) -> Result<bool, StoreError> {
    match check_directory(dir, db.query(read_contents).await?).await {
        Ok(contents) => Ok(contents.id().is_some()),
        Err(StoreError::Setup(SetupError::NotMigrated(_))) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn check_directory(dir: &Path, contents: Contents) -> Result<Contents, StoreError> {
    if contents.meta.contains_key(MIGRATING) {
        return Err(SetupError::Migrating.into());
    }
    let dir = dir.to_owned();
    let check = move || match link::read(&dir)? {
        Some(link) if contents.id() == Some(&link.installation) => Ok(contents),
        Some(_) => Err(SetupError::ForeignDirectory(dir.join(link::FILE)).into()),
        None => migration::check_migrated(&dir, &contents).map(|()| contents),
    };
    spawn_blocking(check).await.map_err(|_panicked| StoreError::Interrupted)?
}

impl Store {
    /// Joins an installation, creating it if the database and the bucket are empty. `dir` holds this host's identity and
    /// cache, and from now on `database_url`. The caller must have locked `dir`.
    ///
    /// # Errors
    /// Fails like [`check`], or if `dir` is unusable.
    pub async fn open_shared(
        dir: &Path,
        config: StoreConfig,
        SharedConfig { installation, cache_bytes, retention }: SharedConfig,
        database_url: String,
        hub: Hub,
    ) -> Result<Self, StoreError> {
        check(dir, &installation).await?;
        let link = Link { installation: installation.prepare().await?, database_url };
        let (db, dir) = (installation.db.clone(), dir.to_owned());
        let last_stamp = db.query(metadata::last_stamp).await?;
        let open = move || {
            let space = Arc::new(DiskSpace::open(&dir, config.reserve_bytes));
            let key = Key::of(&dir, config.new_identity)?;
            link::write(&dir, &link)?;
            let blobs = BlobStore::at(dir.join(CACHE_DIR));
            let objects = Objects::new(installation.db.clone(), Arc::clone(&installation.bucket), retention);
            let cache = Cache::open(blobs.clone(), Arc::clone(&objects), Arc::clone(&space), cache_bytes)?;
            let host = Some(Host::new(installation, objects, cache));
            let bad_blobs = BadBlobs::in_bucket(hub.clone());
            let inner =
                StoreInner { host, bad_blobs, ..StoreInner::new(&dir, (blobs, space), (key, last_stamp), config, hub) };
            inner.check_free_space();
            Ok::<_, StoreError>(Arc::new(inner))
        };
        let inner = spawn_blocking(open).await.map_err(|_panicked| StoreError::Interrupted)??;
        let origin = inner.key.peer().to_string();
        db.write(move |sql| set_meta(sql, &format!("origin:{origin}"), &origin)).await?;
        if let Some(host) = &inner.host {
            host.heartbeat(false).await?;
        }
        Ok(Self { db: Catalogue::Shared(db), inner })
    }

    /// Records the cluster that every host must be enrolled in, if the catalogue is shared.
    pub async fn record_cluster(&self, name: ClusterName) -> Result<(), StoreError> {
        let Some(db) = self.shared_db() else { return Ok(()) };
        Ok(db.write(move |sql| set_meta(sql, CLUSTER, &name.to_string())).await?)
    }

    /// Returns whether other hosts may use the same catalogue.
    pub fn is_shared(&self) -> bool {
        self.inner.host.is_some()
    }

    pub fn shared_db(&self) -> Option<&SharedDb> {
        self.inner.host.as_ref().map(|host| &host.installation.db)
    }

    /// Returns the number of other running hosts that share the catalogue.
    pub fn other_hosts(&self) -> usize {
        self.inner.host.as_ref().map_or(0, Host::others)
    }

    /// Reserves an idempotency key on the other hosts, if the catalogue is shared. The caller must have reserved it in
    /// this process.
    ///
    /// # Errors
    /// Returns [`StoreError::KeyInUse`] if an upload to another host has the key, or a database error.
    pub async fn claim_key(&self, user: &UserId, key: &str) -> Result<Option<KeyClaim>, StoreError> {
        let Some(host) = &self.inner.host else { return Ok(None) };
        Box::pin(host.claim(user.clone(), key.to_owned())).await?.map(Some).ok_or(StoreError::KeyInUse)
    }
}
