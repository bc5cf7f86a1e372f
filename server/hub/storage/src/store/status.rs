//! Looks up files for rollout status, which some callers may read for every owner.

use std::collections::BTreeSet;

use shared::ids::{FileId, UserId, Version};

use crate::sql::{Sql, json_list, params};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::{Store, latest_if_visible, search};

/// The files whose status a caller may read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileScope {
    All,
    /// Files owned by or shared with this user.
    User(UserId),
}

impl FileScope {
    pub(super) fn latest(&self, sql: &dyn Sql, file: &FileId) -> Result<FileRecord, StoreError> {
        match self {
            Self::All => metadata::latest(sql, file)?.ok_or(StoreError::NotFound),
            Self::User(user) => latest_if_visible(sql, file, user),
        }
    }
}

impl Store {
    /// Returns whether `file` is in the catalogue, even if it has been deleted.
    pub async fn has_had(&self, file: FileId) -> Result<bool, StoreError> {
        Ok(self.db.read(move |sql| metadata::newest_of(sql, &file)).await?.is_some())
    }

    /// Returns a version of a file, by default the latest, together with the latest version number.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if the version does not exist, or the file is deleted or outside `scope`.
    pub async fn file_in(
        &self,
        scope: FileScope,
        file: FileId,
        version: Option<Version>,
    ) -> Result<(FileRecord, Version), StoreError> {
        let find = move |connection: &dyn Sql| {
            let mut record = scope.latest(connection, &file)?;
            let latest = record.version;
            if let Some(version) = version.filter(|version| *version != latest) {
                record = metadata::version(connection, &file, version)?.ok_or(StoreError::NotFound)?;
            }
            Ok((record, latest))
        };
        self.db.read(find).await
    }

    /// Returns the owners and the latest names of those `files` that exist, or have been deleted.
    pub async fn names_of(&self, files: BTreeSet<FileId>) -> Result<Vec<(FileId, UserId, String)>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let select = format!(
                "SELECT f.id, f.owner, v.name FROM files f JOIN versions v ON v.file = f.id AND v.version = f.version
                 WHERE f.id {}",
                sql.pick(
                    "IN (SELECT value FROM json_each(?1))",
                    "= ANY (ARRAY (SELECT json_array_elements_text(?1::text::json)))"
                )
            );
            sql.all(&select, params![json_list(files)], |row| Ok((row.parsed(0)?, row.parsed(1)?, row.get(2)?)))
        };
        Ok(self.db.read(read).await?)
    }

    /// Returns the latest versions of up to `limit` files older than `after`, newest first. `name` must match as it is
    /// spelled, or in its composed or decomposed form.
    pub async fn list_in(
        &self,
        scope: FileScope,
        name: Option<String>,
        after: Option<FileId>,
        limit: u32,
    ) -> Result<Vec<FileRecord>, StoreError> {
        let list = move |connection: &dyn Sql| {
            let user = match &scope {
                FileScope::All => None,
                FileScope::User(user) => Some(user),
            };
            Ok(search::list_matching(connection, user, name.as_deref(), after.as_ref(), limit)?)
        };
        self.db.read(list).await
    }
}
