//! SQL queries for files, versions and shares. Each function runs inside the caller's transaction.
//! The public ones serve `grapevine fsck` and backups, which work on SQLite only.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::unicode::fold;
use grapevine_sqlite::DbError;
use rusqlite::Connection;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, ManifestHash, PeerId, UserId, Version};
use shared::wire::update::FileUpdate;

use crate::blobs::writer::UNCOMPUTED_SHA256;
use crate::sql::{Row, Sql, json_list, params, to_column};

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
    /// Returns `OWNER/NAME`, which every reader of a message can type.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.owner, self.name)
    }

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

/// Runs a query that returns a single count.
pub(super) fn count(sql: &dyn Sql, query: &str) -> Result<u64, DbError> {
    Ok(sql.scalar::<i64>(query, &[])?.cast_unsigned())
}

pub fn tables(connection: &Connection) -> Result<Vec<String>, DbError> {
    let mut select = connection.prepare("SELECT name FROM sqlite_schema WHERE type = 'table'")?;
    Ok(select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

/// Returns the highest timestamp assigned to any version.
pub(super) fn last_stamp(sql: &dyn Sql) -> Result<Stamp, DbError> {
    count(sql, "SELECT coalesce(max(stamp), 0) FROM versions").map(Stamp)
}

/// Returns whether any version references the blob.
pub fn is_used(connection: &Connection, content: ContentHash) -> Result<bool, DbError> {
    is_referenced(connection, content)
}

pub(super) fn is_referenced(sql: &dyn Sql, content: ContentHash) -> Result<bool, DbError> {
    sql.scalar("SELECT EXISTS (SELECT 1 FROM versions WHERE content = ?1)", params![content.to_string()])
}

/// Returns up to `limit` blobs following `after` in hash order, with their sizes in bytes.
pub fn contents_after(connection: &Connection, after: &str, limit: u32) -> Result<Vec<(ContentHash, u64)>, DbError> {
    let select = "SELECT content, max(size_bytes) FROM versions WHERE content > ?1
                  GROUP BY content ORDER BY content LIMIT ?2";
    <dyn Sql>::all(connection, select, params![after, limit], |row| Ok((row.parsed(0)?, row.unsigned(1)?)))
}

/// Describes up to three versions that reference a blob, each as `FILE v1 (NAME)`.
pub fn files_with(connection: &Connection, content: ContentHash) -> Result<Vec<String>, DbError> {
    references(connection, content)
}

pub(super) fn references(sql: &dyn Sql, content: ContentHash) -> Result<Vec<String>, DbError> {
    let select = "SELECT file, version, name FROM versions WHERE content = ?1 LIMIT 3";
    sql.all(select, params![content.to_string()], |row| {
        Ok(describe(&row.parsed(0)?, Version(row.unsigned(1)?), &row.get::<String>(2)?))
    })
}

pub(super) fn describe(file: &FileId, version: Version, name: &str) -> String {
    format!("{file} v{version} ({name:?})")
}

pub(super) fn insert_pending_deletions(sql: &dyn Sql, blobs: &[ContentHash], at_ms: u64) -> Result<(), DbError> {
    blobs.iter().map(ToString::to_string).try_for_each(|content| match sql.sqlite() {
        Some(_) => sql.submit(
            "INSERT OR REPLACE INTO forgotten (content, at_ms) VALUES (?1, ?2)",
            params![content, to_column(at_ms)],
        ),
        None => sql.submit("INSERT INTO forgotten (content) VALUES (?1)", params![content]),
    })
}

/// Returns the blobs pending deletion and when each was scheduled.
pub(crate) fn pending_deletions(connection: &Connection) -> Result<Vec<(ContentHash, u64)>, DbError> {
    <dyn Sql>::all(connection, "SELECT content, at_ms FROM forgotten", &[], |row| {
        Ok((row.parsed(0)?, row.unsigned(1)?))
    })
}

pub(super) fn is_pending_deletion(sql: &dyn Sql, content: ContentHash) -> Result<bool, DbError> {
    sql.scalar("SELECT EXISTS (SELECT 1 FROM forgotten WHERE content = ?1)", params![content.to_string()])
}

pub(super) fn remove_pending_deletion(sql: &dyn Sql, content: ContentHash) -> Result<(), DbError> {
    sql.submit("DELETE FROM forgotten WHERE content = ?1", params![content.to_string()])
}

/// A file's latest version, possibly a tombstone, with the timestamp that peers use to order updates.
#[derive(Debug)]
pub(super) struct LatestVersion {
    pub(super) file: FileRecord,
    pub(super) stamp: Stamp,
    pub(super) is_deleted: bool,
    /// The host that stored the version, if several share the catalogue.
    pub(super) origin: Option<PeerId>,
}

macro_rules! select_newest {
    ($sql:ident, $which:literal) => {
        $sql.pick(select_newest!("NULL", $which), select_newest!("v.origin", $which))
    };
    ($origin:literal, $which:literal) => {
        concat!(
            "SELECT f.id, f.owner, v.version, v.name, v.content_type, v.size_bytes, v.content, v.sha256, f.created_ms,
                    v.stored_ms, v.manifest, v.stamp, f.deleted, ",
            $origin,
            " FROM files f JOIN versions v ON v.file = f.id AND v.version = f.version WHERE ",
            $which
        )
    };
}

fn newest(row: &dyn Row) -> Result<LatestVersion, DbError> {
    let (file, stamp) = (record(row)?, Stamp(row.unsigned(11)?));
    Ok(LatestVersion { file, stamp, is_deleted: row.get(12)?, origin: row.parsed_optional(13)? })
}

/// Returns the latest versions of up to `limit` files following `after` in ID order.
pub(super) fn newest_after(sql: &dyn Sql, after: &str, limit: u32) -> Result<Vec<LatestVersion>, DbError> {
    // The second condition stops a merge join from scanning the versions of all earlier files.
    sql.all(select_newest!(sql, "f.id > ?1 AND v.file > ?1 ORDER BY f.id LIMIT ?2"), params![after, limit], newest)
}

/// Returns the latest versions of up to `limit` files changed after `after`, oldest change first.
pub(super) fn newest_since(sql: &dyn Sql, after: Option<Stamp>, limit: u32) -> Result<Vec<LatestVersion>, DbError> {
    let after = after.map_or(-1, |stamp| to_column(stamp.0));
    sql.all(select_newest!(sql, "v.stamp > ?1 ORDER BY v.stamp LIMIT ?2"), params![after, limit], newest)
}

/// Returns the latest version of a file, even if it is a tombstone.
pub(super) fn newest_of(sql: &dyn Sql, file: &FileId) -> Result<Option<LatestVersion>, DbError> {
    sql.optional(select_newest!(sql, "f.id = ?1"), params![file.as_str()], newest)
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
pub(super) use select_versions;

/// Reads a row of [`select_versions`].
pub(super) fn record(row: &dyn Row) -> Result<FileRecord, DbError> {
    Ok(FileRecord {
        id: row.parsed(0)?,
        owner: row.parsed(1)?,
        version: Version(row.unsigned(2)?),
        name: row.get(3)?,
        content_type: row.get(4)?,
        size_bytes: row.unsigned(5)?,
        content: row.parsed_optional(6)?,
        sha256: row.get(7)?,
        manifest: row.parsed_optional(10)?,
        created_ms: row.unsigned(8)?,
        stored_ms: row.unsigned(9)?,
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

fn state(row: &dyn Row) -> Result<FileState, DbError> {
    let (version, is_deleted) = (Version(row.unsigned(0)?), row.get(1)?);
    Ok(FileState { version, is_deleted, owner: row.parsed(2)?, created_ms: row.unsigned(3)? })
}

/// Returns a file's current state, even if it is deleted, or `None` if the ID is unknown.
pub(super) fn file_state(sql: &dyn Sql, file: &FileId) -> Result<Option<FileState>, DbError> {
    sql.optional("SELECT version, deleted, owner, created_ms FROM files WHERE id = ?1", params![file.as_str()], state)
}

/// Returns the current state of those `files` that are known.
pub(super) fn file_states<'a>(
    sql: &dyn Sql,
    files: impl Iterator<Item = &'a FileId>,
) -> Result<BTreeMap<FileId, FileState>, DbError> {
    if sql.sqlite().is_some() {
        return files
            .filter_map(|file| Some(file_state(sql, file).transpose()?.map(|state| (file.clone(), state))))
            .collect();
    }
    let select = "SELECT version, deleted, owner, created_ms, id FROM files
                  WHERE id = ANY (ARRAY (SELECT json_array_elements_text(?1::text::json)))";
    Ok(sql.all(select, params![json_list(files)], |row| Ok((row.parsed(4)?, state(row)?)))?.into_iter().collect())
}

/// Makes other hosts' changes to a file wait until this transaction ends.
pub(super) fn lock_file(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.lock(format_args!("file {file}"))
}

/// Returns a file's latest version, unless the file is deleted.
pub(super) fn latest(sql: &dyn Sql, file: &FileId) -> Result<Option<FileRecord>, DbError> {
    let select = select_versions!("AND v.version = f.version WHERE f.id = ?1 AND f.deleted = 0");
    sql.optional(select, params![file.as_str()], record)
}

/// Returns a specific version of a file, unless the file is deleted.
pub(super) fn version(sql: &dyn Sql, file: &FileId, version: Version) -> Result<Option<FileRecord>, DbError> {
    let select = select_versions!("AND v.version = ?2 WHERE f.id = ?1 AND f.deleted = 0");
    sql.optional(select, params![file.as_str(), to_column(version.0)], record)
}

/// Returns up to `limit` versions older than `before`, newest first.
pub(super) fn history(
    sql: &dyn Sql,
    file: &FileId,
    before: Option<Version>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let select =
        select_versions!("WHERE f.id = ?1 AND f.deleted = 0 AND v.version <= ?2 ORDER BY v.version DESC LIMIT ?3");
    let newest = before.map_or(i64::MAX, |version| to_column(version.0.saturating_sub(1)));
    sql.all(select, params![file.as_str(), newest, limit], record)
}

/// Inserts a file row. The caller inserts its first version.
pub(super) fn insert_file(sql: &dyn Sql, file: &FileRecord) -> Result<(), DbError> {
    let insert = "INSERT INTO files (id, owner, version, created_ms) VALUES (?1, ?2, ?3, ?4)";
    sql.submit(
        insert,
        params![file.id.as_str(), file.owner.as_str(), to_column(file.version.0), to_column(file.created_ms)],
    )
}

/// Inserts a version row. `file.version` must match the version in the `files` table.
pub(super) fn insert_version(sql: &dyn Sql, file: &FileRecord, stamp: Stamp, origin: PeerId) -> Result<(), DbError> {
    let values = params![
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
    ];
    if sql.sqlite().is_some() {
        let insert = "INSERT INTO versions (file, version, stamp, name, content_type, size_bytes, content, sha256, stored_ms, manifest)
                      VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)";
        return sql.submit(insert, values);
    }
    let insert = "INSERT INTO versions (file, version, stamp, name, content_type, size_bytes, content, sha256, stored_ms, manifest,
                                        origin, folded)
                  VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)";
    sql.submit(insert, &[values, params![origin.to_string(), fold(&file.name)]].concat())
}

/// Returns the first blob following `after` in hash order that has no manifest.
pub(super) fn next_unchunked(sql: &dyn Sql, after: &str) -> Result<Option<ContentHash>, DbError> {
    let select = "SELECT content FROM versions WHERE content > ?1 AND manifest IS NULL ORDER BY content LIMIT 1";
    sql.optional(select, params![after], |row| row.parsed(0))
}

pub(super) fn manifest_of(sql: &dyn Sql, content: ContentHash) -> Result<Option<ManifestHash>, DbError> {
    let select = "SELECT manifest FROM versions WHERE content = ?1 AND manifest IS NOT NULL LIMIT 1";
    sql.optional(select, params![content.to_string()], |row| row.parsed(0))
}

/// Fills in a blob's SHA-256 on versions recovered from peers, which lack it.
pub(super) fn set_sha256(sql: &dyn Sql, content: ContentHash, sha256: [u8; 32]) -> Result<(), DbError> {
    sql.submit(
        "UPDATE versions SET sha256 = ?2 WHERE content = ?1 AND (sha256 IS NULL OR sha256 = ?3)",
        params![content.to_string(), sha256, UNCOMPUTED_SHA256],
    )
}

/// Records a blob's manifest hash. Returns the files whose latest version references the blob.
pub(super) fn set_manifest(
    sql: &dyn Sql,
    content: ContentHash,
    manifest: ManifestHash,
) -> Result<Vec<LatestVersion>, DbError> {
    let update = "UPDATE versions SET manifest = ?2 WHERE content = ?1 AND manifest IS NULL";
    sql.submit(update, params![content.to_string(), manifest.to_string()])?;
    sql.all(select_newest!(sql, "v.content = ?1"), params![content.to_string()], newest)
}

/// Compare-and-swaps a file's version from `from` to `to`. Returns `false` if another writer got there first.
pub(super) fn advance(
    sql: &dyn Sql,
    file: &FileId,
    from: Version,
    to: Version,
    deleted: bool,
) -> Result<bool, DbError> {
    let update = "UPDATE files SET version = ?3, deleted = ?4 WHERE id = ?1 AND version = ?2 AND deleted = 0";
    Ok(sql.execute(update, params![file.as_str(), to_column(from.0), to_column(to.0), deleted])? == 1)
}

/// Drops a deleted file's shares, outcomes and blob references. Returns the blobs, which other files may still reference.
pub(super) fn release_blobs(sql: &dyn Sql, file: &FileId) -> Result<Vec<ContentHash>, DbError> {
    let file = params![file.as_str()];
    let select = "SELECT DISTINCT content FROM versions WHERE file = ?1 AND content IS NOT NULL";
    let blobs = sql.all(select, file, |row| row.parsed(0))?;
    sql.submit("UPDATE versions SET content = NULL, sha256 = NULL, manifest = NULL WHERE file = ?1", file)?;
    sql.submit("DELETE FROM shares WHERE file = ?1", file)?;
    sql.submit("DELETE FROM outcomes WHERE file = ?1", file)?;
    sql.submit("DELETE FROM failures WHERE file = ?1", file)?;
    sql.submit("DELETE FROM relapses WHERE file = ?1", file)?;
    // The next step ends an active one.
    sql.submit("DELETE FROM rollouts WHERE file = ?1 AND is_active = 0", file)?;
    Ok(blobs)
}

/// Drops the blob references of all but the newest `kept` versions of a file, except those that a machine runs and those
/// stored up to `exempt_until_ms`. Returns the blobs, which other versions may still reference.
pub(super) fn prune_versions(
    sql: &dyn Sql,
    file: &FileId,
    kept: u64,
    exempt_until_ms: Option<i64>,
) -> Result<Vec<ContentHash>, DbError> {
    let oldest = "SELECT version FROM versions WHERE file = ?1 ORDER BY version DESC LIMIT 1 OFFSET ?2";
    let oldest =
        sql.optional(oldest, params![file.as_str(), to_column(kept.saturating_sub(1))], |row| row.get::<i64>(0))?;
    let Some(oldest) = oldest else { return Ok(Vec::new()) };
    let select = "SELECT version, content FROM versions v
                  WHERE file = ?1 AND version < ?2 AND stored_ms > ?3 AND content IS NOT NULL
                  AND NOT EXISTS (SELECT 1 FROM live_versions l WHERE l.file = ?1 AND l.version = v.version)";
    let parameters = params![file.as_str(), oldest, exempt_until_ms.unwrap_or(i64::MIN)];
    let pruned: Vec<(i64, ContentHash)> = sql.all(select, parameters, |row| Ok((row.get(0)?, row.parsed(1)?)))?;
    // One by one, because another host may change the live versions between two statements.
    for (version, _) in &pruned {
        let update =
            "UPDATE versions SET content = NULL, sha256 = NULL, manifest = NULL WHERE file = ?1 AND version = ?2";
        sql.submit(update, params![file.as_str(), version])?;
    }
    Ok(pruned.into_iter().map(|(_, blob)| blob).collect::<BTreeSet<_>>().into_iter().collect())
}

fn share_record(row: &dyn Row) -> Result<ShareRecord, DbError> {
    Ok(ShareRecord { id: row.get(0)?, target: row.parsed(1)? })
}

pub(super) fn share(sql: &dyn Sql, file: &FileId, target: &UserId) -> Result<Option<ShareRecord>, DbError> {
    let select = "SELECT id, target FROM shares WHERE file = ?1 AND target = ?2";
    sql.optional(select, params![file.as_str(), target.as_str()], share_record)
}

/// Filters `files` to those owned by `user` (including deleted ones) or shared with them.
pub(super) fn visible_of(sql: &dyn Sql, files: BTreeSet<FileId>, user: &UserId) -> Result<BTreeSet<FileId>, DbError> {
    if sql.sqlite().is_none() {
        let select = "SELECT id FROM files f WHERE id = ANY (ARRAY (SELECT json_array_elements_text(?1::text::json)))
                      AND (owner = ?2 OR EXISTS (SELECT FROM shares WHERE file = f.id AND target = ?2))";
        return Ok(sql
            .all(select, params![json_list(files), user.as_str()], |row| row.parsed(0))?
            .into_iter()
            .collect());
    }
    let select = "SELECT EXISTS (SELECT 1 FROM files WHERE id = ?1 AND owner = ?2)
                      OR EXISTS (SELECT 1 FROM shares WHERE file = ?1 AND target = ?2)";
    let mut visible = BTreeSet::new();
    for file in files {
        if sql.scalar(select, params![file.as_str(), user.as_str()])? {
            visible.insert(file);
        }
    }
    Ok(visible)
}

/// Lists a file's shares, oldest first.
pub(super) fn shares(sql: &dyn Sql, file: &FileId) -> Result<Vec<ShareRecord>, DbError> {
    sql.all("SELECT id, target FROM shares WHERE file = ?1 ORDER BY id", params![file.as_str()], share_record)
}

/// Lists the users a file is shared with.
pub(super) fn targets(sql: &dyn Sql, file: &FileId) -> Result<Vec<UserId>, DbError> {
    Ok(shares(sql, file)?.into_iter().map(|share| share.target).collect())
}

pub(super) fn insert_share(sql: &dyn Sql, file: &FileId, share: &ShareRecord, created_ms: u64) -> Result<(), DbError> {
    let insert = "INSERT INTO shares (id, file, target, created_ms) VALUES (?1, ?2, ?3, ?4)";
    sql.submit(insert, params![share.id, file.as_str(), share.target.as_str(), to_column(created_ms)])
}

/// Removes a share and returns whether it existed.
pub(super) fn remove_share(sql: &dyn Sql, file: &FileId, target: &UserId) -> Result<bool, DbError> {
    Ok(sql.execute("DELETE FROM shares WHERE file = ?1 AND target = ?2", params![file.as_str(), target.as_str()])? == 1)
}
