//! Resolves names. Several files can have the same name, which always refers to its owner's oldest. Peers apply the
//! same rule, so no mapping is stored.

use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use grapevine_sqlite::DbError;
use shared::gossip::config::VERSION_STEP;
use shared::ids::{ContentHash, FileId, UserId};
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::sql::Sql;
use crate::store::error::{NameConflict, StoreError};
use crate::store::metadata::{self, FileRecord};
use crate::store::precondition::Precondition;
use crate::store::{Store, StoreInner, search};

/// Not part of the schema: queries work without it.
const CREATE_INDEX: &str = "CREATE INDEX IF NOT EXISTS versions_by_name ON versions (name)";
/// Number of duplicates that an error lists.
const MAX_LISTED: u32 = 5;

impl Store {
    /// Returns the latest version of the file that has `name`.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if there is none.
    pub async fn named(&self, name: QualifiedName) -> Result<FileRecord, StoreError> {
        self.db.read(move |connection| search::named(connection, &name, 1)?.pop().ok_or(StoreError::NotFound)).await
    }

    /// Lists up to `limit` of `owner`'s names that begin with `prefix` and sort after `after`, each with its file.
    pub async fn names(
        &self,
        owner: UserId,
        prefix: String,
        after: String,
        limit: u32,
    ) -> Result<Vec<FileRecord>, StoreError> {
        self.db.read(move |connection| Ok(search::names(connection, &owner, &prefix, &after, limit)?)).await
    }

    /// Deletes the named file, like [`Store::delete`].
    ///
    /// # Errors
    /// Fails if there is none, if the precondition fails, or if peers would deploy a duplicate in its place.
    pub async fn delete_name(&self, name: QualifiedName, precondition: Precondition) -> Result<(), StoreError> {
        let delete = move |inner: &StoreInner, connection: &dyn Sql| {
            let file = lock_named(connection, &name)?.ok_or(StoreError::NotFound)?;
            precondition.check(file.version)?;
            refuse_successors(connection, &file)?;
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

/// Returns the files that would take over the name of `file` if it were deleted or renamed, oldest first. There are
/// none unless the name refers to `file`.
pub(super) fn successors(connection: &dyn Sql, file: &FileRecord) -> Result<Vec<FileId>, DbError> {
    let Ok(name) = file.name.parse() else { return Ok(Vec::new()) };
    let files = search::named(connection, &QualifiedName { owner: file.owner.clone(), name }, 1 + MAX_LISTED)?;
    let mut ids = files.into_iter().map(|file| file.id);
    Ok(if ids.next().as_ref() == Some(&file.id) { ids.collect() } else { Vec::new() })
}

pub(super) fn refuse_successors(connection: &dyn Sql, file: &FileRecord) -> Result<(), StoreError> {
    let ids: Vec<_> = successors(connection, file)?.iter().map(FileId::to_string).collect();
    if ids.is_empty() { Ok(()) } else { Err(NameConflict::Duplicates(ids.join(", ")).into()) }
}

/// Returns the file that `name` refers to. Other hosts can change neither the name nor that file until the transaction
/// ends.
pub(super) fn lock_named(connection: &dyn Sql, name: &QualifiedName) -> Result<Option<FileRecord>, DbError> {
    connection.lock(format_args!("name {} {}", name.owner, name.name.as_str()))?;
    let mut locked = None;
    loop {
        match search::named(connection, name, 1)?.pop() {
            // A request by ID may change the file before the lock is granted, so read it again.
            Some(file) if connection.sqlite().is_none() && locked.as_ref() != Some(&file.id) => {
                metadata::lock_file(connection, locked.insert(file.id))?;
            }
            found => return Ok(found),
        }
    }
}

impl StoreInner {
    /// Returns the catalogue's file with `name`, after applying any deletion that only the peers remember. Also returns
    /// the blobs that this releases.
    pub(super) fn surviving_file(
        &self,
        connection: &dyn Sql,
        name: &QualifiedName,
    ) -> Result<(Option<FileRecord>, Vec<ContentHash>), StoreError> {
        let mut released = Vec::new();
        while let Some(file) = lock_named(connection, name)? {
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
    pub(super) fn older_file_on_peers(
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
                None if self.keeps_name(connection, name, local, &update)? => {}
                None => return Err(NameConflict::Elsewhere(update.origin).into()),
            }
        }
        Ok(None)
    }

    /// Whether this server's machines ignore `foreign`, another server's file with `name`. Unless it is signed, they do so until
    /// the name is deleted here and then pushed there.
    fn keeps_name(
        &self,
        connection: &dyn Sql,
        name: &QualifiedName,
        local: Option<&FileRecord>,
        foreign: &FileUpdate,
    ) -> Result<bool, DbError> {
        if self.divergence.lock().are_signed {
            return Ok(false);
        }
        Ok(local.is_some() || search::last_stamp_named(connection, name)? >= Some(foreign.stamp))
    }
}
