//! Runs the store's transactions on its back end: SQLite beside a blob directory, or PostgreSQL beside a bucket.

use std::sync::Arc;

use grapevine_base::blocking::Erased;
use grapevine_blob::error::BlobError;
use grapevine_sqlite::{Db, DbError};
use rusqlite::Connection;
use shared::ids::{ContentHash, UserId};
use shared::wire::event::{Audience, Event};
use shared::wire::installation::LoggedChange;
use shared::wire::queue::ChangeKind;
use tracing::warn;

use crate::blobs::objects::LeasedKey;
use crate::blobs::packs::Layers;
use crate::blobs::staged::StagedBlob;
use crate::database::SharedDb;
use crate::sql::{Sql, encoding_error};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::{Store, StoreInner};

#[derive(Debug, Clone)]
pub(crate) enum Catalogue {
    Embedded(Db),
    Shared(SharedDb),
}

impl Catalogue {
    /// Runs queries. Only SQLite gives them one snapshot.
    pub(crate) async fn read<T, E>(&self, work: impl FnOnce(&dyn Sql) -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        self.run(Box::new(|sql| work(sql).map(Erased::new)), false).await.map(Erased::restore)
    }

    /// Runs a transaction that is safe to repeat. Changes to files use [`Store::change`].
    pub(super) async fn write<T, E>(&self, work: impl FnOnce(&dyn Sql) -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        self.run(Box::new(|sql| work(sql).map(Erased::new)), true).await.map(Erased::restore)
    }

    /// Takes erased types, so that it is compiled once instead of for each query.
    async fn run<E: From<DbError> + Send + 'static>(&self, work: Work<E>, is_write: bool) -> Result<Erased, E> {
        match self {
            Self::Embedded(db) if is_write => db.write(|connection| work(connection)).await,
            Self::Embedded(db) => db.read(|connection| work(connection)).await,
            Self::Shared(db) if is_write => Box::pin(db.write(work)).await,
            Self::Shared(db) => Box::pin(db.query(work)).await,
        }
    }
}

type Work<E> = Box<dyn FnOnce(&dyn Sql) -> Result<Erased, E> + Send>;

/// The outcome of a transaction that may have changed files.
#[derive(Debug)]
pub(super) struct Committed<T> {
    value: T,
    changes: Vec<LoggedChange>,
    /// Blobs that lost a reference.
    released: Vec<ContentHash>,
}

impl<T> Committed<T> {
    pub(super) fn unchanged(value: T) -> Self {
        Self { value, changes: Vec::new(), released: Vec::new() }
    }

    /// `shared_with` lists the users to notify besides the owner.
    pub(super) fn changed(value: T, change: ChangeKind, file: &FileRecord, shared_with: Vec<UserId>) -> Self {
        let (version, size_bytes, owner) = (file.version, file.size_bytes, file.owner.clone());
        let change = LoggedChange { file: file.id.clone(), version, change, size_bytes, owner, shared_with };
        Self { value, changes: vec![change], released: Vec::new() }
    }

    pub(super) fn releasing(mut self, released: Vec<ContentHash>) -> Self {
        self.released.extend(released);
        self
    }

    pub(super) fn and(mut self, other: Committed<()>) -> Self {
        self.changes.extend(other.changes);
        self.releasing(other.released)
    }

    pub(super) fn value(&self) -> &T {
        &self.value
    }

    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Committed<U> {
        Committed { value: convert(self.value), changes: self.changes, released: self.released }
    }

    /// Encodes the changes for the shared change log.
    pub(super) fn events(&self) -> Result<Vec<String>, DbError> {
        self.changes.iter().map(|change| serde_json::to_string(change).map_err(encoding_error)).collect()
    }
}

/// An object in the shared bucket that no version references yet.
#[derive(Debug)]
pub(super) struct NewObject {
    key: LeasedKey,
    pub(super) content: ContentHash,
    pub(super) size_bytes: u64,
    manifest: Vec<u8>,
    /// The key of an object with the same content, which is kept instead if it is still attached.
    existing: Option<String>,
    layers: Option<Layers>,
}

impl NewObject {
    pub(super) fn attach(&self, sql: &dyn Sql) -> Result<(), DbError> {
        self.layers.iter().try_for_each(|layers| layers.record(sql, &self.key, self.content))?;
        self.key.attach(sql, self.content, (self.size_bytes, &self.manifest), self.existing.as_deref())
    }
}

impl Store {
    /// Completes a blob's upload to the shared bucket, if the store has one.
    pub(super) async fn store_object(&self, blob: &mut StagedBlob) -> Result<Option<Arc<NewObject>>, StoreError> {
        let Some(host) = &self.inner.host else { return Ok(None) };
        let content = blob.hash;
        let size_bytes = blob.size_bytes;
        let manifest = blob.manifest.bytes.clone();
        let (key, layers) = if let Some(upload) = blob.upload.take() {
            (Box::pin(upload.finish(size_bytes)).await?, None)
        } else {
            let base = blob.base.filter(|base| self.inner.bad_blobs.of(*base).is_none());
            let opened = blob.open().map_err(BlobError::io("open a temporary file"))?;
            let uploaded = Box::pin(host.objects.upload(opened, (content, &manifest), base)).await;
            if matches!(uploaded, Err(BlobError::Io { .. })) {
                host.cache.discard_all(Vec::from_iter(blob.base)).await;
            }
            uploaded?
        };
        let existing = match self.inner.bad_blobs.of(content) {
            None => Box::pin(host.objects.worth_keeping(content)).await?,
            Some(_) => None,
        };
        Ok(Some(Arc::new(NewObject { key, content, size_bytes, manifest, existing, layers })))
    }

    /// Commits `work` together with the uploaded `object`, announces the change, and deletes the blobs that it released.
    pub(super) async fn change<T: Send + 'static, E: From<DbError> + Send + 'static>(
        &self,
        object: Option<Arc<NewObject>>,
        work: impl FnOnce(&StoreInner, &dyn Sql) -> Result<Committed<T>, E> + Send + 'static,
    ) -> Result<T, E> {
        let inner = Arc::clone(&self.inner);
        let attached = object.clone();
        let committed = match &self.db {
            Catalogue::Embedded(db) => db.write(move |connection| work(&inner, connection)).await?,
            Catalogue::Shared(db) => {
                let logged = move |sql: &dyn Sql| {
                    let committed = work(&inner, sql)?;
                    if let Some(object) = attached {
                        object.attach(sql)?;
                    }
                    let events = committed.events()?;
                    Ok::<_, E>((committed, events))
                };
                Box::pin(db.change(logged)).await?
            }
        };
        Ok(self.complete(object, committed).await)
    }

    /// Announces a committed change, and deletes the blobs that it released.
    pub(super) async fn complete<T>(&self, object: Option<Arc<NewObject>>, committed: Committed<T>) -> T {
        let Committed { value, changes, released } = committed;
        if let Some(object) = object {
            object.key.confirm();
            self.inner.bad_blobs.gone(object.content);
        }
        if !changes.is_empty() {
            for change in changes {
                self.inner.announce(change);
            }
            // After the announcement, so that the relay's events follow it.
            self.wake_relay();
        }
        self.clear_pending_deletions(released).await;
        value
    }

    /// Finishes the deletion of those `blobs` that have no reference left. A failure is retried later.
    pub(super) async fn clear_pending_deletions(&self, blobs: Vec<ContentHash>) {
        if blobs.is_empty() {
            return;
        }
        let inner = Arc::clone(&self.inner);
        let cleared = match (&self.db, &self.inner.host) {
            (Catalogue::Embedded(db), _) => db.write(move |connection| inner.clear_deleted(connection, blobs)).await,
            (Catalogue::Shared(_), Some(host)) => Box::pin(host.release(blobs)).await,
            (Catalogue::Shared(_), None) => Ok(()),
        };
        if let Err(error) = cleared {
            warn!(error = &error as &dyn std::error::Error, "failed to clear pending blob deletions; will retry later");
        }
    }
}

impl StoreInner {
    pub(super) fn announce(&self, change: LoggedChange) {
        let LoggedChange { file, version, change, size_bytes, owner, shared_with } = change;
        let audience = Audience { owner: Some(owner), shared_with };
        let tracked = self.host.as_ref().filter(|_| change != ChangeKind::Shared).map(|host| (host, file.clone()));
        self.hub.emit(Event::FileStored { file, version, change, size_bytes, audience });
        if let Some((host, file)) = tracked {
            host.deliveries().expect(file, version);
        }
    }

    /// Removes the pending-deletion records of `blobs`, except for failed deletions, which the next start retries.
    fn clear_deleted(&self, connection: &Connection, blobs: Vec<ContentHash>) -> Result<(), DbError> {
        for hash in blobs {
            if !self.blobs.path(hash).exists() || metadata::is_used(connection, hash)? {
                metadata::remove_pending_deletion(connection, hash)?;
            }
        }
        Ok(())
    }
}
