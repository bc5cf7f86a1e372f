//! Publishing by name. A name refers to its owner's oldest file with that name. Peers apply the same rule to their
//! catalogues, so no binding is stored.

use std::sync::Arc;

use grapevine_base::clock;
use grapevine_base::names::QualifiedName;
use shared::gossip::config::VERSION_STEP;
use shared::ids::{ContentHash, FileId, UserId, Version};
use shared::wire::queue::ChangeKind;
use shared::wire::releases::{Note, Origin};
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::blobs::error::BlobError;
use crate::sql::Sql;
use crate::sqlite::DbError;
use crate::store::catalogue::Committed;
use crate::store::error::{NameConflict, StoreError};
use crate::store::metadata::{self, FileRecord};
use crate::store::precondition::Precondition;
use crate::store::{NewContent, Store, StoreInner, lock_if_owner, new_file_id, notes, search};

/// Not part of the schema: queries work without it, and release 0.1.0 maintains it without knowing it.
const CREATE_INDEX: &str = "CREATE INDEX IF NOT EXISTS versions_by_name ON versions (name)";
/// Number of duplicates that an error lists.
const MAX_LISTED: u32 = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The latest version.
    pub file: FileRecord,
    /// `None` if that version already had the content.
    pub change: Option<ChangeKind>,
}

impl Store {
    /// Returns the latest version of the file that has `name`.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if there is none.
    pub async fn named(&self, name: QualifiedName) -> Result<FileRecord, StoreError> {
        self.db.read(move |connection| search::named(connection, &name, 1)?.pop().ok_or(StoreError::NotFound)).await
    }

    /// Lists up to `limit` of `owner`'s names that begin with `prefix` and sort after `after`, each with its file.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn names(
        &self,
        owner: UserId,
        prefix: String,
        after: String,
        limit: u32,
    ) -> Result<Vec<FileRecord>, StoreError> {
        self.db.read(move |connection| Ok(search::names(connection, &owner, &prefix, &after, limit)?)).await
    }

    /// Creates the named file or adds a version to it, unless its latest version has the same content.
    ///
    /// # Errors
    /// Fails if the precondition fails, if the name is new and not `may_create`, if another server owns the name, or
    /// on a database or I/O error.
    pub async fn publish(
        &self,
        name: QualifiedName,
        precondition: Precondition,
        may_create: bool,
        mut new: NewContent,
    ) -> Result<Published, StoreError> {
        let object = self.store_object(&mut new.received).await?;
        self.change(object, move |inner, connection| inner.publish(connection, &name, &precondition, may_create, new))
            .await
    }

    /// Publishes the content of `version` as a new version, unless the latest version has that content.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, the precondition fails, or the content is pruned, missing or damaged.
    pub async fn roll_back(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
        version: Version,
    ) -> Result<Published, StoreError> {
        let publisher = user.clone();
        self.roll_back_as(file, user, precondition, version, publisher).await
    }

    /// Like [`Self::roll_back`], for a `publisher` who acts for `user`. Internal.
    ///
    /// # Errors
    /// Fails like [`Self::roll_back`].
    #[doc(hidden)]
    pub async fn roll_back_as(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
        version: Version,
        publisher: UserId,
    ) -> Result<Published, StoreError> {
        let origin = Some(Origin::Rollback { version: version.0 });
        let note = Note { publisher: Some(publisher.to_string()), message: None, origin };
        let roll_back = move |inner: &StoreInner, connection: &dyn Sql| {
            let latest = lock_if_owner(connection, &file, &user, &Precondition::ANY)?;
            let old = metadata::version(connection, &file, version)?.ok_or(StoreError::NotFound)?;
            let content = old.content.ok_or(NameConflict::Pruned(version))?;
            if inner.is_repeat(&latest, content, &precondition)? {
                return inner.end_rollout(connection, &latest, unchanged(latest.clone()));
            }
            if let Some(fault) = inner.bad_blobs.of(content).or(inner.fault(connection, content, old.size_bytes)?) {
                return Err(BlobError::Bad(fault).into());
            }
            let FileRecord { version, name, stored_ms, .. } = inner.next_version(connection, latest.clone(), false)?;
            let file = FileRecord { version, name, stored_ms, ..old };
            inner.add_version(connection, &file, ChangeKind::Updated)?;
            notes::add_for_version(connection, &file.id, file.version, &note)?;
            let released = inner.prune_versions(connection, &file.id)?;
            inner.end_rollout(connection, &latest, changed(connection, &file, ChangeKind::Updated, released)?)
        };
        self.change(None, roll_back).await
    }

    /// Deletes the named file, like [`Store::delete`].
    ///
    /// # Errors
    /// Fails if there is none, if the precondition fails, or if peers would deploy a duplicate in its place.
    pub async fn delete_name(&self, name: QualifiedName, precondition: Precondition) -> Result<(), StoreError> {
        let delete = move |inner: &StoreInner, connection: &dyn Sql| {
            let mut files = lock_named(connection, &name, 1 + MAX_LISTED)?.into_iter();
            let file = files.next().ok_or(StoreError::NotFound)?;
            precondition.check(file.version)?;
            let duplicates: Vec<_> = files.map(|duplicate| duplicate.id.to_string()).collect();
            if !duplicates.is_empty() {
                return Err(NameConflict::Duplicates(duplicates.join(", ")).into());
            }
            inner.delete(connection, file)
        };
        self.change(None, delete).await.map(drop)
    }

    pub(super) async fn index_names(&self) {
        let created = self.db.write(|connection| connection.script(CREATE_INDEX)).await;
        if let Err(error) = created {
            let error = &error as &dyn std::error::Error;
            warn!(error, "failed to index file names; publishing by name is slower until the next start");
        }
    }
}

fn unchanged(file: FileRecord) -> Committed<Published> {
    Committed::unchanged(Published { file, change: None })
}

fn changed(
    connection: &dyn Sql,
    file: &FileRecord,
    change: ChangeKind,
    released: Vec<ContentHash>,
) -> Result<Committed<Published>, StoreError> {
    let published = Published { file: file.clone(), change: Some(change) };
    Ok(Committed::changed(published, change, file, metadata::targets(connection, &file.id)?).releasing(released))
}

/// Returns up to `limit` files with `name`, oldest first. Other hosts can change neither the name nor the first file
/// until the transaction ends.
pub(super) fn lock_named(connection: &dyn Sql, name: &QualifiedName, limit: u32) -> Result<Vec<FileRecord>, DbError> {
    connection.lock(format_args!("name {} {}", name.owner, name.name.as_str()))?;
    let mut locked = None;
    loop {
        let files = search::named(connection, name, limit)?;
        match files.first().filter(|file| connection.sqlite().is_none() && locked.as_ref() != Some(&file.id)) {
            // A request by ID may change the file before the lock is granted, so read it again.
            Some(file) => metadata::lock_file(connection, locked.insert(file.id.clone()))?,
            None => return Ok(files),
        }
    }
}

impl StoreInner {
    pub(super) fn publish(
        &self,
        connection: &dyn Sql,
        name: &QualifiedName,
        precondition: &Precondition,
        may_create: bool,
        new: NewContent,
    ) -> Result<Committed<Published>, StoreError> {
        let (local, mut released) = self.surviving_file(connection, name)?;
        let adopted = self.older_file_on_peers(connection, name, local.as_ref())?;
        if let Some(previous) = local.filter(|_| adopted.is_none()) {
            if self.is_repeat(&previous, new.received.hash, precondition)? {
                // Prefer the freshly hashed copy; the stored one may have been damaged since.
                self.persist_blob(connection, new.received)?;
                return Ok(unchanged(previous).releasing(released));
            }
            let (file, pruned) = self.replace(connection, previous, new)?;
            released.extend(pruned);
            return changed(connection, &file, ChangeKind::Updated, released);
        }
        let (id, last) = match adopted {
            Some(update) => precondition.check(update.version).map(|()| (update.file.clone(), Some(update.version)))?,
            // Numbering continues after a deletion, so that an `ETag` of this name never means other content.
            None if may_create => (new_file_id()?, search::last_version_named(connection, name)?),
            None => return Err(StoreError::NotFound),
        };
        let version = last.map_or(Some(Version::FIRST), Version::next).ok_or(StoreError::NoMoreVersions)?;
        let file = FileRecord { version, ..new.first_version(id, name.owner.clone(), clock::now_ms()) };
        self.persist_blob(connection, new.received)?;
        metadata::insert_file(connection, &file)?;
        self.add_version(connection, &file, ChangeKind::Uploaded)?;
        changed(connection, &file, ChangeKind::Uploaded, released)
    }

    /// Adds a version although `latest` has the same content.
    pub(super) fn publish_again(
        &self,
        connection: &dyn Sql,
        latest: FileRecord,
        precondition: &Precondition,
        new: NewContent,
    ) -> Result<Committed<Published>, StoreError> {
        precondition.check(latest.version)?;
        let (file, pruned) = self.replace(connection, latest, new)?;
        changed(connection, &file, ChangeKind::Updated, pruned)
    }

    /// Evaluates `precondition`, and returns whether `latest` already has `content`, here and on the peers. A retry
    /// whose first response was lost passes, although the version has advanced.
    fn is_repeat(
        &self,
        latest: &FileRecord,
        content: ContentHash,
        precondition: &Precondition,
    ) -> Result<bool, StoreError> {
        let is_current = self.divergence.lock().peer_version(&latest.id).is_none_or(|known| known <= latest.version);
        let is_same = is_current && latest.content == Some(content);
        if !(is_same && precondition.was_met_before(latest.version)) {
            precondition.check(latest.version)?;
        }
        Ok(is_same)
    }

    /// Returns the catalogue's file with `name`, after applying any deletion that only the peers remember. Also returns
    /// the blobs that this releases.
    fn surviving_file(
        &self,
        connection: &dyn Sql,
        name: &QualifiedName,
    ) -> Result<(Option<FileRecord>, Vec<ContentHash>), StoreError> {
        let mut released = Vec::new();
        while let Some(file) = lock_named(connection, name, 1)?.pop() {
            let tombstone = self.divergence.lock().peer_entry(&file.id).cloned();
            let tombstone = match tombstone {
                Some(update) if update.deleted && self.origins(connection)?.contains(&update.origin) => Some(update),
                Some(_) | None => None,
            };
            match tombstone.map(|tombstone| self.import(connection, &tombstone)).transpose()?.flatten() {
                Some(blobs) => released.extend(blobs),
                None => return Ok((Some(file), released)),
            }
        }
        Ok((None, released))
    }

    /// Returns the file that has `name` on the peers, if the catalogue has lost it and has no older one.
    fn older_file_on_peers(
        &self,
        connection: &dyn Sql,
        name: &QualifiedName,
        local: Option<&FileRecord>,
    ) -> Result<Option<Arc<FileUpdate>>, StoreError> {
        let is_older = |update: &FileUpdate| local.is_none_or(|local| update.file < local.id);
        let candidates = self.divergence.lock().peer_entries(|update| {
            !update.deleted && update.version.0 < VERSION_STEP && is_older(update) && name.matches(update)
        });
        for update in candidates {
            match metadata::file_state(connection, &update.file)? {
                Some(_) => {}
                None if self.origins(connection)?.contains(&update.origin) => return Ok(Some(update)),
                None => return Err(NameConflict::Elsewhere(update.origin).into()),
            }
        }
        Ok(None)
    }
}
