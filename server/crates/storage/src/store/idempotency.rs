//! `Idempotency-Key` support: a repeated upload returns the original result. The key is written in the upload's
//! transaction, so both are committed or neither is.

use grapevine_base::clock;
use rusqlite::params;
use shared::ids::{FileId, UserId, Version};

use crate::sql::{Sql, to_column};
use crate::sqlite::DbError;
use crate::store::NewContent;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};

/// How long a key is retained. 24 hours is customary; clients stop retrying after minutes.
const KEY_TTL_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of keys that SQLite retains across all users (about 20 MB). The oldest are evicted first.
const KEYS_MAX: i64 = 100_000;

/// Returns the first version of the file that `user` created with `key`, if any.
///
/// # Errors
/// Fails if that upload differs from `new`, if the file has been deleted, or on a database error.
pub(super) fn lookup(
    connection: &dyn Sql,
    user: &UserId,
    key: &str,
    new: &NewContent,
) -> Result<Option<FileRecord>, StoreError> {
    connection.lock(format_args!("key {user} {key}"))?;
    let select = r#"SELECT k.fingerprint, k.file, f.created_ms FROM idempotency k JOIN files f ON f.id = k.file
                    WHERE k."user" = ?1 AND k.key = ?2 AND k.created_ms >= ?3"#;
    let found = connection.optional(select, params![user.as_str(), key, oldest_ms()], |row| {
        Ok((row.get::<[u8; 32]>(0)?, row.parsed::<FileId>(1)?, row.get::<i64>(2)?))
    })?;
    let Some((fingerprint, id, created_ms)) = found else { return Ok(None) };
    if fingerprint != new.fingerprint() {
        return Err(StoreError::KeyReused);
    }
    if metadata::latest(connection, &id)?.is_none() {
        return Err(StoreError::KeySpent);
    }
    // Rebuild the original response even if newer versions exist. The fingerprint proves that `new` is identical.
    let created_ms = u64::try_from(created_ms).unwrap_or_default();
    Ok(Some(new.first_version(id, user.clone(), created_ms)))
}

/// Records the idempotency key of `file`. On SQLite, also evicts expired and excess keys.
pub(super) fn record(connection: &dyn Sql, key: &str, fingerprint: [u8; 32], file: &FileRecord) -> Result<(), DbError> {
    let insert = r#"INSERT INTO idempotency ("user", key, fingerprint, file, created_ms) VALUES (?1, ?2, ?3, ?4, ?5)
                    ON CONFLICT ("user", key) DO UPDATE SET fingerprint = ?3, file = ?4, created_ms = ?5"#;
    let parameters = params![file.owner.as_str(), key, fingerprint, file.id.as_str(), to_column(clock::now_ms())];
    let Some(sqlite) = connection.sqlite() else { return connection.submit(insert, parameters) };
    connection.submit("DELETE FROM idempotency WHERE created_ms < ?1", params![oldest_ms()])?;
    connection.submit(insert, parameters)?;
    connection.submit("DELETE FROM idempotency WHERE seq <= ?1", params![sqlite.last_insert_rowid() - KEYS_MAX])
}

/// Evicts a batch of expired keys from PostgreSQL, where doing so in each upload would make uploads wait for each other.
pub(super) fn evict_expired(connection: &dyn Sql) -> Result<(), DbError> {
    let delete = "DELETE FROM idempotency WHERE ctid = ANY (ARRAY (
                      SELECT ctid FROM idempotency WHERE created_ms < ?1 ORDER BY created_ms LIMIT ?2 FOR UPDATE SKIP LOCKED))";
    connection.submit(delete, params![oldest_ms(), KEYS_MAX])
}

fn oldest_ms() -> i64 {
    to_column(clock::now_ms().saturating_sub(KEY_TTL_MS))
}

impl NewContent {
    /// Hashes the upload's name, media type and content.
    pub(super) fn fingerprint(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        for text in [&self.name, &self.content_type] {
            hasher.update(&u64::try_from(text.len()).unwrap_or(u64::MAX).to_le_bytes());
            hasher.update(text.as_bytes());
        }
        *hasher.update(&self.received.hash.0).finalize().as_bytes()
    }

    /// Returns whether `file` has the same name, media type and content.
    pub(super) fn matches(&self, file: &FileRecord) -> bool {
        (&self.name, &self.content_type, Some(self.received.hash)) == (&file.name, &file.content_type, file.content)
    }

    /// Builds the record for a new file with this content.
    pub(super) fn first_version(&self, id: FileId, owner: UserId, now: u64) -> FileRecord {
        FileRecord {
            id,
            owner,
            version: Version::FIRST,
            name: self.name.clone(),
            content_type: self.content_type.clone(),
            size_bytes: self.received.size_bytes,
            content: Some(self.received.hash),
            sha256: Some(self.received.sha256),
            manifest: Some(self.received.manifest.name),
            created_ms: now,
            stored_ms: now,
        }
    }
}
