//! Stores what has been announced about each name, so that neither a restart nor another host repeats it. Internal.

use grapevine_control::wire::notification::Announced;
use grapevine_control::wire::releases::Note;
use rusqlite::params;
use shared::ids::{FileId, Version};

use crate::sql::{Sql, encoding_error};
use crate::sqlite::DbError;
use crate::store::error::StoreError;
use crate::store::{Store, metadata, notes};

#[doc(hidden)] // internal
impl Store {
    pub async fn announced(&self, file: FileId) -> Result<Announced, StoreError> {
        Ok(self.db.read(move |sql| load(sql, &file)).await?)
    }

    /// Replaces the record, unless another host has changed it since it was `before`. Returns whether it did.
    pub async fn announce(&self, file: FileId, before: Announced, after: Announced) -> Result<bool, StoreError> {
        let replace = move |sql: &dyn Sql| {
            metadata::lock_file(sql, &file)?;
            if load(sql, &file)? != before || metadata::latest(sql, &file)?.is_none() {
                return Ok(false);
            }
            let upsert = "INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2";
            let json = serde_json::to_string(&after).map_err(encoding_error)?;
            sql.submit(upsert, params![key(&file), json]).map(|()| true)
        };
        Ok(self.db.write(replace).await?)
    }

    pub async fn note_of(&self, file: FileId, version: Version) -> Result<Note, StoreError> {
        Ok(self.db.read(move |sql| notes::of_version(sql, &file, version)).await?)
    }
}

pub(super) fn remove(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.submit("DELETE FROM meta WHERE key = ?1", params![key(file)])
}

fn load(sql: &dyn Sql, file: &FileId) -> Result<Announced, DbError> {
    let select = "SELECT value FROM meta WHERE key = ?1";
    Ok(sql.optional(select, params![key(file)], |row| row.json(0))?.unwrap_or_default())
}

fn key(file: &FileId) -> String {
    format!("announced:{file}")
}
