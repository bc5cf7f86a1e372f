//! The SQLite tables that record exported files and interrupted export attempts.

use grapevine_storage::sqlite::DbError;
use grapevine_storage::sqlite::connections::quick_check;
use rusqlite::{Connection, OptionalExtension as _, Row, params};
use shared::ids::{FileId, Version};
use shared::wire::update::FileUpdate;

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS exported (
        file TEXT PRIMARY KEY, version INTEGER NOT NULL, content TEXT NOT NULL,
        owner TEXT NOT NULL, name TEXT NOT NULL, key TEXT NOT NULL, done INTEGER NOT NULL DEFAULT 0
    ) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS exported_by_key ON exported (owner, key, file);
    CREATE TABLE IF NOT EXISTS attempts (
        file TEXT, content TEXT, owner TEXT, name TEXT, PRIMARY KEY (file, content, owner, name)
    ) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS task (one INTEGER PRIMARY KEY CHECK (one = 1), task TEXT NOT NULL) WITHOUT ROWID;
";

/// Placeholder version of an unfinished export attempt.
pub(super) const NO_VERSION: Version = Version(0);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExportRecord {
    pub(super) version: Version,
    /// Whether the export is complete and its hook has succeeded.
    pub(super) is_done: bool,
    /// Content hash. Empty if the export was removed.
    pub(super) content: String,
    /// Subdirectory that holds the file. Like `name`, empty if the export was removed.
    pub(super) owner: String,
    pub(super) name: String,
}

impl ExportRecord {
    /// Whether the record refers to a file on disk, as opposed to a removed export.
    pub(super) fn is_present(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether `update` can be skipped because it, or a later version, has already been handled.
    pub(super) fn covers(&self, update: &FileUpdate, is_held: bool) -> bool {
        let is_same = self.is_done && update.content.is_some_and(|content| content.to_string() == self.content);
        self.version > update.version || (self.version == update.version && (is_same || !is_held))
    }

    pub(super) fn same_path(&self, other: &Self) -> bool {
        (&self.owner, &self.name) == (&other.owner, &other.name)
    }
}

/// Creates the tables. If the export configuration `task` has changed, marks all exports as incomplete.
pub(super) fn init(connection: &Connection, task: &str) -> Result<(), DbError> {
    quick_check(connection)?;
    connection.execute_batch(SCHEMA)?;
    let set =
        "INSERT INTO task VALUES (1, ?1) ON CONFLICT DO UPDATE SET task = excluded.task WHERE task <> excluded.task";
    if connection.execute(set, [task])? > 0 {
        connection.execute("UPDATE exported SET done = 0", [])?;
    }
    Ok(())
}

pub(super) fn find(connection: &Connection, file: &FileId) -> Result<Option<ExportRecord>, DbError> {
    let select = "SELECT file, version, done, content, owner, name FROM exported WHERE file = ?1";
    Ok(connection.prepare_cached(select)?.query_row([file.as_str()], from_row).optional()?)
}

/// Returns the owner's other files with the same normalised name, oldest first.
pub(super) fn name_collisions(
    connection: &Connection,
    owner: &str,
    key: &str,
    except: &FileId,
) -> Result<Vec<(FileId, ExportRecord)>, DbError> {
    let select = "SELECT file, version, done, content, owner, name FROM exported
                  WHERE owner = ?1 AND key = ?2 AND file <> ?3 ORDER BY file";
    let mut select = connection.prepare_cached(select)?;
    let row = |row: &Row<'_>| Ok((row.get::<_, String>(0)?, from_row(row)?));
    let rows = select.query_map([owner, key, except.as_str()], row)?.collect::<Result<Vec<_>, _>>()?;
    Ok(rows.into_iter().filter_map(|(file, exported)| Some((file.parse().ok()?, exported))).collect())
}

fn from_row(row: &Row<'_>) -> rusqlite::Result<ExportRecord> {
    let version: i64 = row.get(1)?;
    Ok(ExportRecord {
        version: Version(u64::try_from(version).unwrap_or_default()),
        is_done: row.get(2)?,
        content: row.get(3)?,
        owner: row.get(4)?,
        name: row.get(5)?,
    })
}

/// Returns a file's unfinished export attempts, which may have left files behind. Each has [`NO_VERSION`].
pub(super) fn attempts(connection: &Connection, file: &FileId) -> Result<Vec<ExportRecord>, DbError> {
    let select = "SELECT file, 0, 0, content, owner, name FROM attempts WHERE file = ?1";
    let mut select = connection.prepare_cached(select)?;
    Ok(select.query_map([file.as_str()], from_row)?.collect::<Result<_, _>>()?)
}

/// Records the start of an export attempt and returns the earlier [`attempts`].
pub(super) fn record_attempt(
    connection: &Connection,
    file: &FileId,
    attempt: &ExportRecord,
) -> Result<Vec<ExportRecord>, DbError> {
    let earlier = attempts(connection, file)?;
    let ExportRecord { content, owner, name, .. } = attempt;
    connection.prepare_cached("INSERT OR IGNORE INTO attempts VALUES (?1, ?2, ?3, ?4)")?.execute([
        file.as_str(),
        content,
        owner,
        name,
    ])?;
    Ok(earlier)
}

/// Saves a file's export record and clears its unfinished attempts.
pub(super) fn save(connection: &Connection, file: &FileId, exported: &ExportRecord, key: &str) -> Result<(), DbError> {
    let insert =
        "INSERT OR REPLACE INTO exported (file, version, content, owner, name, key) VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    let ExportRecord { version, content, owner, name, .. } = exported;
    let version = i64::try_from(version.0).unwrap_or(i64::MAX);
    connection.prepare_cached(insert)?.execute(params![file.as_str(), version, content, owner, name, key])?;
    connection.prepare_cached("DELETE FROM attempts WHERE file = ?1")?.execute([file.as_str()])?;
    Ok(())
}

/// Records that a version was exported and its hook succeeded.
pub(super) fn mark_done(connection: &Connection, file: &FileId, version: Version) -> Result<(), DbError> {
    let version = i64::try_from(version.0).unwrap_or(i64::MAX);
    let update = "UPDATE exported SET done = 1 WHERE file = ?1 AND version = ?2";
    connection.execute(update, params![file.as_str(), version])?;
    Ok(())
}

/// Whether another file of this owner is exported as `name`, ignoring case.
pub(super) fn is_taken(connection: &Connection, owner: &str, name: &str, except: &FileId) -> Result<bool, DbError> {
    let exists = "SELECT EXISTS (SELECT 1 FROM exported WHERE owner = ?1 AND name = ?2 COLLATE NOCASE AND file <> ?3)";
    Ok(connection.query_row(exists, [owner, name, except.as_str()], |row| row.get(0))?)
}

pub(super) fn rename(connection: &Connection, file: &FileId, name: &str) -> Result<(), DbError> {
    connection.execute("UPDATE exported SET name = ?2 WHERE file = ?1", [file.as_str(), name])?;
    Ok(())
}
