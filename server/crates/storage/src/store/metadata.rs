//! SQL queries for files, versions and shares. Each function runs inside the caller's transaction.

use std::collections::BTreeSet;
use std::error::Error;
use std::str::FromStr;

use grapevine_base::names::QualifiedName;
use rusqlite::types::Type;
use rusqlite::{Connection, OptionalExtension as _, Row, named_params, params};
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, ManifestHash, UserId, Version};
use shared::wire::rest::FileOrder;
use shared::wire::update::FileUpdate;

use crate::sqlite::DbError;

/// One version of a file in the catalogue. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileRecord {
    pub id: FileId,
    pub owner: UserId,
    pub version: Version,
    /// Display name. Never used as a path.
    pub name: String,
    /// Media type supplied with the upload.
    pub content_type: String,
    pub size_bytes: u64,
    /// Blob hash. `None` for a tombstone or a pruned version.
    pub content: Option<ContentHash>,
    pub sha256: Option<[u8; 32]>,
    /// Manifest hash. `None` if there is no blob or it has not been chunked yet.
    pub manifest: Option<ManifestHash>,
    /// When the file's first version was stored.
    pub created_ms: u64,
    /// When this version was stored.
    pub stored_ms: u64,
}

impl FileRecord {
    /// Builds a record from a gossiped update. Returns `None` if the update has no owner.
    pub fn told(update: &FileUpdate, created_ms: u64) -> Option<Self> {
        Some(Self {
            id: update.file.clone(),
            owner: update.owner.clone()?,
            version: update.version,
            name: update.name.clone(),
            content_type: DEFAULT_MEDIA_TYPE.to_owned(),
            size_bytes: update.size_bytes,
            content: update.content,
            sha256: None,
            manifest: update.manifest,
            created_ms,
            stored_ms: update.stamp.wall_ms(),
        })
    }
}

/// Media type used when none was supplied.
pub const DEFAULT_MEDIA_TYPE: &str = "application/octet-stream";

/// Grants a user read access to another user's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareRecord {
    pub id: String,
    pub target: UserId,
}

/// Builds the error for a column value that failed to parse.
pub(super) fn column_error(index: usize, error: impl Error + Send + Sync + 'static) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(index, Type::Text, Box::new(error))
}

/// Converts to an SQLite integer, saturating at `i64::MAX`. Real times, sizes and versions are far smaller.
pub(super) fn to_column(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn unsigned(row: &Row<'_>, index: usize) -> rusqlite::Result<u64> {
    let value = row.get(index)?;
    u64::try_from(value).map_err(|_negative| rusqlite::Error::IntegralValueOutOfRange(index, value))
}

fn parsed<T: FromStr<Err: Error + Send + Sync + 'static>>(row: &Row<'_>, index: usize) -> rusqlite::Result<T> {
    row.get::<_, String>(index)?.parse().map_err(|error| column_error(index, error))
}

fn optional<T: FromStr<Err: Error + Send + Sync + 'static>>(
    row: &Row<'_>,
    index: usize,
) -> rusqlite::Result<Option<T>> {
    let value: Option<String> = row.get(index)?;
    value.map(|value| value.parse()).transpose().map_err(|error| column_error(index, error))
}

/// Runs a query that returns a single count.
pub(super) fn count(connection: &Connection, query: &str) -> Result<u64, DbError> {
    Ok(connection.prepare_cached(query)?.query_row([], |row| unsigned(row, 0))?)
}

/// Lists the database's tables.
///
/// # Errors
/// Fails on a database error.
pub fn tables(connection: &Connection) -> Result<Vec<String>, DbError> {
    let mut select = connection.prepare("SELECT name FROM sqlite_schema WHERE type = 'table'")?;
    Ok(select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

/// Returns the highest timestamp assigned to any version.
pub(super) fn last_stamp(connection: &Connection) -> Result<Stamp, DbError> {
    let select = "SELECT coalesce(max(stamp), 0) FROM versions";
    Ok(connection.query_row(select, [], |row| unsigned(row, 0).map(Stamp))?)
}

/// Returns whether any version references the blob.
///
/// # Errors
/// Fails on a database error.
pub fn is_used(connection: &Connection, content: ContentHash) -> Result<bool, DbError> {
    let exists = "SELECT EXISTS (SELECT 1 FROM versions WHERE content = ?1)";
    Ok(connection.prepare_cached(exists)?.query_row([content.to_string()], |row| row.get(0))?)
}

/// Returns up to `limit` blobs following `after` in hash order, with their sizes in bytes.
///
/// # Errors
/// Fails on a database error.
pub fn contents_after(connection: &Connection, after: &str, limit: u32) -> Result<Vec<(ContentHash, u64)>, DbError> {
    let select = "SELECT content, max(size_bytes) FROM versions WHERE content > ?1
                  GROUP BY content ORDER BY content LIMIT ?2";
    let mut select = connection.prepare_cached(select)?;
    let rows = select.query_map(params![after, limit], |row| Ok((parsed(row, 0)?, unsigned(row, 1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Describes up to three versions that reference a blob, each as `FILE v1 (NAME)`.
///
/// # Errors
/// Fails on a database error.
pub fn files_with(connection: &Connection, content: ContentHash) -> Result<Vec<String>, DbError> {
    let mut select =
        connection.prepare_cached("SELECT file, version, name FROM versions WHERE content = ?1 LIMIT 3")?;
    let rows = select.query_map([content.to_string()], |row| {
        let version = Version(unsigned(row, 1)?);
        Ok(describe(&parsed(row, 0)?, version, &row.get::<_, String>(2)?))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

pub(super) fn describe(file: &FileId, version: Version, name: &str) -> String {
    format!("{file} v{version} ({name:?})")
}

pub(super) fn insert_pending_deletions(
    connection: &Connection,
    blobs: &[ContentHash],
    at_ms: u64,
) -> Result<(), DbError> {
    let mut insert = connection.prepare_cached("INSERT OR REPLACE INTO forgotten (content, at_ms) VALUES (?1, ?2)")?;
    let mut insert = |content: &ContentHash| insert.execute(params![content.to_string(), to_column(at_ms)]).map(drop);
    Ok(blobs.iter().try_for_each(&mut insert)?)
}

/// Returns the blobs pending deletion and when each was scheduled.
///
/// # Errors
/// Fails on a database error.
pub fn pending_deletions(connection: &Connection) -> Result<Vec<(ContentHash, u64)>, DbError> {
    let mut select = connection.prepare("SELECT content, at_ms FROM forgotten")?;
    Ok(select.query_map([], |row| Ok((parsed(row, 0)?, unsigned(row, 1)?)))?.collect::<Result<_, _>>()?)
}

pub(super) fn is_pending_deletion(connection: &Connection, content: ContentHash) -> Result<bool, DbError> {
    Ok(connection.prepare_cached("SELECT 1 FROM forgotten WHERE content = ?1")?.exists([content.to_string()])?)
}

pub(super) fn remove_pending_deletion(connection: &Connection, content: ContentHash) -> Result<(), DbError> {
    connection.prepare_cached("DELETE FROM forgotten WHERE content = ?1")?.execute([content.to_string()])?;
    Ok(())
}

/// A file's latest version, possibly a tombstone, with the timestamp that peers use to order updates.
#[derive(Debug)]
pub(super) struct LatestVersion {
    pub(super) file: FileRecord,
    pub(super) stamp: Stamp,
    pub(super) is_deleted: bool,
}

macro_rules! select_newest {
    ($which:literal) => {
        concat!(
            "SELECT f.id, f.owner, v.version, v.name, v.content_type, v.size_bytes, v.content, v.sha256, f.created_ms,
                    v.stored_ms, v.manifest, v.stamp, f.deleted
             FROM files f JOIN versions v ON v.file = f.id AND v.version = f.version WHERE ",
            $which
        )
    };
}

fn newest(row: &Row<'_>) -> rusqlite::Result<LatestVersion> {
    Ok(LatestVersion { file: record(row)?, stamp: Stamp(unsigned(row, 11)?), is_deleted: row.get(12)? })
}

/// Returns the latest versions of up to `limit` files following `after` in ID order.
pub(super) fn newest_after(connection: &Connection, after: &str, limit: u32) -> Result<Vec<LatestVersion>, DbError> {
    let mut select = connection.prepare_cached(select_newest!("f.id > ?1 ORDER BY f.id LIMIT ?2"))?;
    Ok(select.query_map(params![after, limit], newest)?.collect::<Result<_, _>>()?)
}

/// Returns the latest versions of up to `limit` files changed after `after`, oldest change first.
pub(super) fn newest_since(
    connection: &Connection,
    after: Option<Stamp>,
    limit: u32,
) -> Result<Vec<LatestVersion>, DbError> {
    let mut select = connection.prepare_cached(select_newest!("v.stamp > ?1 ORDER BY v.stamp LIMIT ?2"))?;
    let after = after.map_or(-1, |stamp| to_column(stamp.0));
    Ok(select.query_map(params![after, limit], newest)?.collect::<Result<_, _>>()?)
}

/// Returns the latest version of a file, even if it is a tombstone.
pub(super) fn newest_of(connection: &Connection, file: &FileId) -> Result<Option<LatestVersion>, DbError> {
    let mut select = connection.prepare_cached(select_newest!("f.id = ?1"))?;
    Ok(select.query_map([file.as_str()], newest)?.next().transpose()?)
}

/// Returns the latest versions of the `limit` most recently changed files that have no event in the outbox.
pub(super) fn published_versions(connection: &Connection, limit: u32) -> Result<Vec<(FileId, Version)>, DbError> {
    let mut select = connection.prepare(
        "SELECT f.id, f.version FROM versions v JOIN files f ON f.id = v.file AND f.version = v.version
         WHERE f.id NOT IN (SELECT event ->> 'file_id' FROM outbox WHERE event ->> 'file_id' IS NOT NULL)
         ORDER BY v.stamp DESC LIMIT ?1",
    )?;
    let rows = select.query_map([limit], |row| Ok((parsed(row, 0)?, Version(unsigned(row, 1)?))))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

macro_rules! select_versions {
    ($rest:literal) => {
        concat!(
            "SELECT f.id, f.owner, v.version, v.name, v.content_type, v.size_bytes, v.content, v.sha256, f.created_ms,
                    v.stored_ms, v.manifest
             FROM files f JOIN versions v ON v.file = f.id ",
            $rest
        )
    };
}

fn record(row: &Row<'_>) -> rusqlite::Result<FileRecord> {
    Ok(FileRecord {
        id: parsed(row, 0)?,
        owner: parsed(row, 1)?,
        version: Version(unsigned(row, 2)?),
        name: row.get(3)?,
        content_type: row.get(4)?,
        size_bytes: unsigned(row, 5)?,
        content: optional(row, 6)?,
        sha256: row.get(7)?,
        manifest: optional(row, 10)?,
        created_ms: unsigned(row, 8)?,
        stored_ms: unsigned(row, 9)?,
    })
}

/// A row of the `files` table: a file's current state without per-version metadata.
#[derive(Debug)]
pub(super) struct FileState {
    pub(super) version: Version,
    pub(super) is_deleted: bool,
    pub(super) owner: UserId,
    /// Creation time in Unix milliseconds.
    pub(super) created_ms: u64,
}

/// Returns a file's current state, even if it is deleted, or `None` if the ID is unknown.
pub(super) fn file_state(connection: &Connection, file: &FileId) -> Result<Option<FileState>, DbError> {
    let select = "SELECT version, deleted, owner, created_ms FROM files WHERE id = ?1";
    let state = |row: &Row<'_>| {
        let (version, is_deleted) = (Version(unsigned(row, 0)?), row.get(1)?);
        Ok(FileState { version, is_deleted, owner: parsed(row, 2)?, created_ms: unsigned(row, 3)? })
    };
    Ok(connection.prepare_cached(select)?.query_row([file.as_str()], state).optional()?)
}

/// Returns a file's latest version, unless the file is deleted.
pub(super) fn latest(connection: &Connection, file: &FileId) -> Result<Option<FileRecord>, DbError> {
    let select = select_versions!("AND v.version = f.version WHERE f.id = ?1 AND f.deleted = 0");
    Ok(connection.prepare_cached(select)?.query_row([file.as_str()], record).optional()?)
}

/// Returns a specific version of a file, unless the file is deleted.
pub(super) fn version(connection: &Connection, file: &FileId, version: Version) -> Result<Option<FileRecord>, DbError> {
    let select = select_versions!("AND v.version = ?2 WHERE f.id = ?1 AND f.deleted = 0");
    let parameters = params![file.as_str(), to_column(version.0)];
    Ok(connection.prepare_cached(select)?.query_row(parameters, record).optional()?)
}

/// Returns up to `limit` versions older than `before`, newest first.
pub(super) fn history(
    connection: &Connection,
    file: &FileId,
    before: Option<Version>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let select =
        select_versions!("WHERE f.id = ?1 AND f.deleted = 0 AND v.version <= ?2 ORDER BY v.version DESC LIMIT ?3");
    let newest = before.map_or(i64::MAX, |version| to_column(version.0.saturating_sub(1)));
    let mut select = connection.prepare_cached(select)?;
    Ok(select.query_map(params![file.as_str(), newest, limit], record)?.collect::<Result<_, _>>()?)
}

/// Lists files owned by or shared with `user` that are older than `after`, newest first. IDs are `UUIDv7`, so they sort
/// by creation time.
pub(super) fn list(
    connection: &Connection,
    user: &UserId,
    after: Option<&FileId>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let select = select_versions!(
        "AND v.version = f.version WHERE f.id IN (
            SELECT * FROM (SELECT id FROM files
                WHERE owner = :user AND deleted = 0 AND id < :after ORDER BY id DESC LIMIT :limit)
            UNION
            SELECT * FROM (SELECT s.file FROM shares s
                WHERE s.target = :user AND s.file < :after ORDER BY s.file DESC LIMIT :limit)
         ) ORDER BY f.id DESC LIMIT :limit"
    );
    // "~" sorts after every hexadecimal digit, and so after every ID.
    let after = after.map_or("~", FileId::as_str);
    let mut select = connection.prepare_cached(select)?;
    let rows = select.query_map(named_params! { ":user": user.as_str(), ":after": after, ":limit": limit }, record)?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Returns up to `limit` files with `name`, oldest first.
pub(super) fn named(connection: &Connection, name: &QualifiedName, limit: u32) -> Result<Vec<FileRecord>, DbError> {
    // The unary plus keeps the planner from scanning the owner's files instead of using the name index.
    let select = select_versions!(
        "AND v.version = f.version WHERE v.name IN (?1, ?2) AND +f.owner = ?3 AND f.deleted = 0 ORDER BY +f.id LIMIT ?4"
    );
    let parameters = params![name.name.as_str(), name.name.decomposed(), name.owner.as_str(), limit];
    Ok(connection.prepare_cached(select)?.query_map(parameters, record)?.collect::<Result<_, _>>()?)
}

/// Returns the highest version number that has ever had `name`.
pub(super) fn last_version_named(connection: &Connection, name: &QualifiedName) -> Result<Option<Version>, DbError> {
    let select = "SELECT max(v.version) FROM versions v CROSS JOIN files f ON f.id = v.file
                  WHERE v.name IN (?1, ?2) AND f.owner = ?3";
    let parameters = params![name.name.as_str(), name.name.decomposed(), name.owner.as_str()];
    let last: Option<i64> = connection.prepare_cached(select)?.query_row(parameters, |row| row.get(0))?;
    Ok(last.map(|last| Version(last.cast_unsigned())))
}

/// Returns the oldest file of up to `limit` names that begin with `prefix` and sort after `after`, sorted by name.
pub(super) fn names(
    connection: &Connection,
    owner: &UserId,
    prefix: &str,
    after: &str,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    // With `min`, SQLite takes the other columns from the same row.
    let select = "SELECT min(f.id), f.owner, v.version, v.name, v.content_type, v.size_bytes, v.content, v.sha256,
                         f.created_ms, v.stored_ms, v.manifest
                  FROM versions v CROSS JOIN files f ON f.id = v.file AND f.version = v.version
                  WHERE v.name >= max(?2, ?3) AND v.name <> ?3 AND v.name < ?2 || char(1114111)
                    AND f.owner = ?1 AND f.deleted = 0
                  GROUP BY v.name ORDER BY v.name LIMIT ?4";
    let mut select = connection.prepare_cached(select)?;
    Ok(select.query_map(params![owner.as_str(), prefix, after, limit], record)?.collect::<Result<_, _>>()?)
}

/// Like [`list`], but `user` and the exact `name` are optional filters, which scan the catalogue.
pub(super) fn list_matching(
    connection: &Connection,
    user: Option<&UserId>,
    name: Option<&str>,
    after: Option<&FileId>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let select = select_versions!(
        "AND v.version = f.version
         WHERE f.deleted = 0 AND f.id < :after AND (:name IS NULL OR nfc(v.name) = nfc(:name))
           AND (:user IS NULL OR f.owner = :user OR f.id IN (SELECT file FROM shares WHERE target = :user))
         ORDER BY f.id DESC LIMIT :limit"
    );
    let (user, after) = (user.map(UserId::as_str), after.map_or("~", FileId::as_str));
    let parameters = named_params! { ":user": user, ":name": name, ":after": after, ":limit": limit };
    let mut select = connection.prepare_cached(select)?;
    Ok(select.query_map(parameters, record)?.collect::<Result<_, _>>()?)
}

/// Searches the files visible to `user` for names containing `name`. Results start after the cursor file `after`, which
/// keeps its sort position even if it has been deleted.
pub(super) fn find(
    connection: &Connection,
    user: &UserId,
    name: &str,
    order: FileOrder,
    after: Option<&FileId>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let (key, follows, direction) = match order {
        FileOrder::Newest => ("f.id", "<", "DESC"),
        FileOrder::Name => ("lower(v.name)", ">", "ASC"),
        FileOrder::Largest => ("v.size_bytes", "<", "DESC"),
    };
    let select = format!(
        "{} AND v.version = f.version
         WHERE f.deleted = 0 AND (f.owner = :user OR f.id IN (SELECT file FROM shares WHERE target = :user))
           AND (:name = '' OR instr(fold(v.name), fold(:name)) > 0)
           AND (:after IS NULL OR ({key}, f.id) {follows} (
                SELECT {key}, f.id FROM files f JOIN versions v ON v.file = f.id AND v.version = (
                    SELECT max(version) FROM versions WHERE file = f.id AND version <= f.version - f.deleted)
                WHERE f.id = :after))
         ORDER BY {key} {direction}, f.id {direction} LIMIT :limit",
        select_versions!("")
    );
    let mut select = connection.prepare_cached(&select)?;
    let after = after.map(FileId::as_str);
    let parameters = named_params! { ":user": user.as_str(), ":name": name, ":after": after, ":limit": limit };
    let rows = select.query_map(parameters, record)?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Inserts a file row. The caller inserts its first version.
pub(super) fn insert_file(connection: &Connection, file: &FileRecord) -> Result<(), DbError> {
    let insert = "INSERT INTO files (id, owner, version, created_ms) VALUES (?1, ?2, ?3, ?4)";
    let parameters =
        params![file.id.as_str(), file.owner.as_str(), to_column(file.version.0), to_column(file.created_ms)];
    connection.prepare_cached(insert)?.execute(parameters)?;
    Ok(())
}

/// Inserts a version row. `file.version` must match the version in the `files` table.
pub(super) fn insert_version(connection: &Connection, file: &FileRecord, stamp: Stamp) -> Result<(), DbError> {
    let insert =
        "INSERT INTO versions (file, version, stamp, name, content_type, size_bytes, content, sha256, stored_ms, manifest)
                  VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)";
    connection.prepare_cached(insert)?.execute(params![
        file.id.as_str(),
        to_column(file.version.0),
        to_column(stamp.0),
        file.name,
        file.content_type,
        to_column(file.size_bytes),
        file.content.map(|hash| hash.to_string()),
        file.sha256,
        to_column(file.stored_ms),
        file.manifest.map(|name| name.to_string()),
    ])?;
    Ok(())
}

/// Returns the first blob following `after` in hash order that has no manifest.
pub(super) fn next_unchunked(connection: &Connection, after: &str) -> Result<Option<ContentHash>, DbError> {
    let select = "SELECT content FROM versions WHERE content > ?1 AND manifest IS NULL ORDER BY content LIMIT 1";
    Ok(connection.prepare_cached(select)?.query_row([after], |row| parsed(row, 0)).optional()?)
}

pub(super) fn manifest_of(connection: &Connection, content: ContentHash) -> Result<Option<ManifestHash>, DbError> {
    let select = "SELECT manifest FROM versions WHERE content = ?1 AND manifest IS NOT NULL LIMIT 1";
    Ok(connection.prepare_cached(select)?.query_row([content.to_string()], |row| parsed(row, 0)).optional()?)
}

/// Fills in a blob's SHA-256 on versions recovered from peers, which lack it.
pub(super) fn set_sha256(connection: &Connection, content: ContentHash, sha256: [u8; 32]) -> Result<(), DbError> {
    let update = "UPDATE versions SET sha256 = ?2 WHERE content = ?1 AND sha256 IS NULL";
    connection.prepare_cached(update)?.execute(params![content.to_string(), sha256])?;
    Ok(())
}

/// Records a blob's manifest hash. Returns the files whose latest version references the blob.
pub(super) fn set_manifest(
    connection: &Connection,
    content: ContentHash,
    manifest: ManifestHash,
) -> Result<Vec<LatestVersion>, DbError> {
    let update = "UPDATE versions SET manifest = ?2 WHERE content = ?1 AND manifest IS NULL";
    connection.prepare_cached(update)?.execute([content.to_string(), manifest.to_string()])?;
    let mut select = connection.prepare_cached(select_newest!("v.content = ?1"))?;
    Ok(select.query_map([content.to_string()], newest)?.collect::<Result<_, _>>()?)
}

/// Compare-and-swaps a file's version from `from` to `to`. Returns `false` if another writer got there first.
pub(super) fn advance(
    connection: &Connection,
    file: &FileId,
    from: Version,
    to: Version,
    deleted: bool,
) -> Result<bool, DbError> {
    let update = "UPDATE files SET version = ?3, deleted = ?4 WHERE id = ?1 AND version = ?2 AND deleted = 0";
    let parameters = params![file.as_str(), to_column(from.0), to_column(to.0), deleted];
    Ok(connection.prepare_cached(update)?.execute(parameters)? == 1)
}

/// Drops a deleted file's shares and blob references. Returns the blobs, which other files may still reference.
pub(super) fn release_blobs(connection: &Connection, file: &FileId) -> Result<Vec<ContentHash>, DbError> {
    let select = "SELECT DISTINCT content FROM versions WHERE file = ?1 AND content IS NOT NULL";
    let mut select = connection.prepare_cached(select)?;
    let blobs = select.query_map([file.as_str()], |row| parsed(row, 0))?.collect::<Result<_, _>>()?;
    connection.execute(
        "UPDATE versions SET content = NULL, sha256 = NULL, manifest = NULL WHERE file = ?1",
        [file.as_str()],
    )?;
    connection.execute("DELETE FROM shares WHERE file = ?1", [file.as_str()])?;
    Ok(blobs)
}

/// Drops the blob references of all but the newest `kept` versions of a file, except those stored up to
/// `exempt_until_ms`. Returns the blobs, which other versions may still reference.
pub(super) fn prune_versions(
    connection: &Connection,
    file: &FileId,
    kept: u64,
    exempt_until_ms: Option<i64>,
) -> Result<Vec<ContentHash>, DbError> {
    let oldest = "SELECT version FROM versions WHERE file = ?1 ORDER BY version DESC LIMIT 1 OFFSET ?2";
    let parameters = params![file.as_str(), to_column(kept.saturating_sub(1))];
    let oldest: Option<i64> = connection.prepare_cached(oldest)?.query_row(parameters, |row| row.get(0)).optional()?;
    let Some(oldest) = oldest else { return Ok(Vec::new()) };
    let select = "SELECT DISTINCT content FROM versions
                  WHERE file = ?1 AND version < ?2 AND stored_ms > ?3 AND content IS NOT NULL";
    let mut select = connection.prepare_cached(select)?;
    let parameters = params![file.as_str(), oldest, exempt_until_ms.unwrap_or(i64::MIN)];
    let blobs = select.query_map(parameters, |row| parsed(row, 0))?.collect::<Result<Vec<_>, _>>()?;
    if !blobs.is_empty() {
        let update = "UPDATE versions SET content = NULL, sha256 = NULL, manifest = NULL
                      WHERE file = ?1 AND version < ?2 AND stored_ms > ?3";
        connection.prepare_cached(update)?.execute(parameters)?;
    }
    Ok(blobs)
}

fn share_record(row: &Row<'_>) -> rusqlite::Result<ShareRecord> {
    Ok(ShareRecord { id: row.get(0)?, target: parsed(row, 1)? })
}

pub(super) fn share(connection: &Connection, file: &FileId, target: &UserId) -> Result<Option<ShareRecord>, DbError> {
    let mut select = connection.prepare_cached("SELECT id, target FROM shares WHERE file = ?1 AND target = ?2")?;
    Ok(select.query_row([file.as_str(), target.as_str()], share_record).optional()?)
}

/// Filters `files` to those owned by `user` (including deleted ones) or shared with them.
pub(super) fn visible_of(
    connection: &Connection,
    mut files: BTreeSet<FileId>,
    user: &UserId,
) -> Result<BTreeSet<FileId>, DbError> {
    let mut select = connection.prepare_cached(
        "SELECT EXISTS (SELECT 1 FROM files WHERE id = ?1 AND owner = ?2)
             OR EXISTS (SELECT 1 FROM shares WHERE file = ?1 AND target = ?2)",
    )?;
    let mut visible = BTreeSet::new();
    while let Some(file) = files.pop_first() {
        if select.query_row([file.as_str(), user.as_str()], |row| row.get(0))? {
            visible.insert(file);
        }
    }
    Ok(visible)
}

/// Lists a file's shares, oldest first.
pub(super) fn shares(connection: &Connection, file: &FileId) -> Result<Vec<ShareRecord>, DbError> {
    let mut select = connection.prepare_cached("SELECT id, target FROM shares WHERE file = ?1 ORDER BY id")?;
    Ok(select.query_map([file.as_str()], share_record)?.collect::<Result<_, _>>()?)
}

/// Lists the users a file is shared with.
pub(super) fn targets(connection: &Connection, file: &FileId) -> Result<Vec<UserId>, DbError> {
    Ok(shares(connection, file)?.into_iter().map(|share| share.target).collect())
}

pub(super) fn insert_share(
    connection: &Connection,
    file: &FileId,
    share: &ShareRecord,
    created_ms: u64,
) -> Result<(), DbError> {
    let insert = "INSERT INTO shares (id, file, target, created_ms) VALUES (?1, ?2, ?3, ?4)";
    let parameters = params![share.id, file.as_str(), share.target.as_str(), to_column(created_ms)];
    connection.prepare_cached(insert)?.execute(parameters)?;
    Ok(())
}

/// Removes a share and returns whether it existed.
pub(super) fn remove_share(connection: &Connection, file: &FileId, target: &UserId) -> Result<bool, DbError> {
    let delete = "DELETE FROM shares WHERE file = ?1 AND target = ?2";
    Ok(connection.prepare_cached(delete)?.execute([file.as_str(), target.as_str()])? == 1)
}
