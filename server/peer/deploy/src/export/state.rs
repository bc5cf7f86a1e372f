//! The SQLite record of what Grapevine has written, which distinguishes outdated exports from local edits.
//!
//! - `exported`: the current copy of each file. The text columns are empty after a removal.
//! - `publishers`: the certificates that signed the exported versions.
//! - `attempts`: further copies that may exist, because an action was interrupted or a disk has returned.
//! - `roots`, `left_behind`: the directories that have been at the export path, and the copies left in them.

use std::collections::hash_map::{Entry, HashMap};
use std::path::Path;
use std::sync::Arc;

use grapevine_sqlite::connections::quick_check;
use grapevine_sqlite::quarantine::{is_usable, quarantine};
use grapevine_sqlite::{Db, DbError};
use rusqlite::{Connection, OptionalExtension as _, Params, Row, params};
use shared::gossip::trust::Publisher;
use shared::ids::{FileId, Version};
use tracing::warn;

use crate::export::ExportError;
use crate::export::names::{self, ExportPath};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS exported (
        file TEXT PRIMARY KEY, version INTEGER NOT NULL, content TEXT NOT NULL,
        owner TEXT NOT NULL, name TEXT NOT NULL, key TEXT NOT NULL, done INTEGER NOT NULL DEFAULT 0
    ) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS exported_by_key ON exported (owner, key, file);
    CREATE TABLE IF NOT EXISTS attempts (
        file TEXT, content TEXT, owner TEXT, name TEXT, PRIMARY KEY (file, content, owner, name)
    ) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS attempts_by_path ON attempts (owner, name);
    CREATE TABLE IF NOT EXISTS task (one INTEGER PRIMARY KEY CHECK (one = 1), task TEXT NOT NULL) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS publishers (number INTEGER PRIMARY KEY, certificate BLOB NOT NULL UNIQUE);
    CREATE TABLE IF NOT EXISTS roots (number INTEGER PRIMARY KEY, identity TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS left_behind (
        file TEXT, content TEXT, owner TEXT, name TEXT, root INTEGER NOT NULL, PRIMARY KEY (file, content, owner, name)
    ) WITHOUT ROWID;
";

/// Device numbers can change between mounts, so any of the last eight directories may be the one that has returned.
const LEAVE_ROOT: &str = "
    INSERT OR IGNORE INTO left_behind SELECT file, content, owner, name, (SELECT max(number) FROM roots) FROM attempts;
    INSERT OR REPLACE INTO left_behind
        SELECT file, content, owner, name, (SELECT max(number) FROM roots) FROM exported WHERE name <> '';
    DELETE FROM roots WHERE number <= (SELECT max(number) FROM roots) - 8;
    DELETE FROM left_behind WHERE root NOT IN (SELECT number FROM roots);
    INSERT OR IGNORE INTO attempts
        SELECT file, content, owner, name FROM left_behind EXCEPT SELECT file, content, owner, name FROM exported;
";

const SELECT_RECORDS: &str = "SELECT content, owner, name, version, done, fingerprint, file, publisher FROM exported";

/// Everything on record about one file.
#[derive(Debug, Clone, Default)]
pub(super) struct Recorded {
    pub(super) record: Option<ExportRecord>,
    pub(super) attempts: Vec<FileCopy>,
    /// Hashes of the content that Grapevine may have written to the file's paths.
    pub(super) hashes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExportRecord {
    pub(super) version: Version,
    pub(super) publisher: Publisher,
    /// Whether the export is complete and its hook has succeeded.
    pub(super) is_done: bool,
    /// `None` if the export was removed.
    pub(super) copy: Option<FileCopy>,
    /// The copy's `stat` fingerprint when its content was last verified.
    pub(super) fingerprint: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileCopy {
    pub(super) path: ExportPath,
    /// Content hash in hex.
    pub(super) content: String,
}

impl Recorded {
    pub(super) fn copy(&self) -> Option<&FileCopy> {
        self.record.as_ref()?.copy.as_ref()
    }

    pub(super) fn path(&self) -> Option<&ExportPath> {
        self.copy().map(|copy| &copy.path)
    }

    /// Returns every path at which the file may have a copy.
    pub(super) fn paths(&self) -> impl Iterator<Item = &ExportPath> {
        self.attempts.iter().map(|attempt| &attempt.path).chain(self.path())
    }

    pub(super) fn is_done(&self, version: Version, content: &str) -> bool {
        self.record.as_ref().is_some_and(|record| record.is_done && record.version == version)
            && self.copy().is_some_and(|copy| copy.content == content)
    }
}

/// Opens the database and returns its records. If the configuration `task` has changed, marks all exports as
/// incomplete. A corrupt database is quarantined. Blocking.
pub(super) fn open(path: &Path, task: &str) -> Result<(Db, Vec<(FileId, ExportRecord)>), ExportError> {
    let open = || Db::open(path, || (), |connection| init(connection, task));
    if is_usable(path) {
        match open() {
            Err(error) if error.is_damaged() => {}
            opened => return Ok(opened?),
        }
    }
    let moved = quarantine(path).map_err(|source| ExportError::Folder { path: path.to_owned(), source })?;
    warn!("[Export] {} is corrupt and was moved to {}; exporting all files again", path.display(), moved.display());
    Ok(open()?)
}

fn init(connection: &Connection, task: &str) -> Result<Vec<(FileId, ExportRecord)>, DbError> {
    quick_check(connection)?;
    connection.execute_batch(SCHEMA)?;
    for (column, kind) in [("fingerprint", "TEXT"), ("publisher", "INTEGER")] {
        if !connection.prepare("SELECT 1 FROM pragma_table_info('exported') WHERE name = ?1")?.exists([column])? {
            connection.execute_batch(&format!("ALTER TABLE exported ADD COLUMN {column} {kind}"))?;
        }
    }
    let set =
        "INSERT INTO task VALUES (1, ?1) ON CONFLICT DO UPDATE SET task = excluded.task WHERE task <> excluded.task";
    if connection.execute(set, [task])? > 0 {
        connection.execute("UPDATE exported SET done = 0", [])?;
    }
    let all = records(connection, "", [])?;
    // Release 0.1.0 derived the key from the name without its ID suffix.
    let mut rekey = connection.prepare("UPDATE exported SET key = ?2 WHERE file = ?1 AND key <> ?2")?;
    for (file, record) in &all {
        if let Some(copy) = &record.copy {
            rekey.execute([file.as_str(), &names::key(&copy.path.name)])?;
        }
    }
    Ok(all)
}

/// Records which directory is at the export path. Returns whether it replaces a different one.
pub(super) fn enter_root(connection: &Connection, identity: &str) -> Result<bool, DbError> {
    let select = "SELECT (SELECT identity FROM roots ORDER BY number DESC LIMIT 1)";
    let previous: Option<String> = connection.query_row(select, [], |row| row.get(0))?;
    match &previous {
        Some(previous) if previous == identity => return Ok(false),
        Some(_) => connection.execute_batch(LEAVE_ROOT)?,
        None => {}
    }
    connection.execute("INSERT INTO roots (identity) VALUES (?1)", [identity])?;
    Ok(previous.is_some())
}

/// Loads the state of a file that is to be exported at `target`, if given.
pub(super) fn load(connection: &Connection, file: &FileId, target: Option<&ExportPath>) -> Result<Recorded, DbError> {
    let record = records(connection, "WHERE file = ?1", [file.as_str()])?.pop().map(|(_, record)| record);
    let attempts = attempts(connection, "file = ?1", [file.as_str()])?;
    let recorded = Recorded { record, attempts, hashes: Vec::new() };
    let mut copies: Vec<_> = recorded.copy().cloned().into_iter().collect();
    for path in recorded.paths().chain(target) {
        copies.extend(self::attempts(connection, "owner = ?1 AND name = ?2", [&path.owner, &path.name])?);
    }
    Ok(Recorded { hashes: copies.into_iter().map(|copy| copy.content).collect(), ..recorded })
}

/// Returns a file other than `except` that is exported at `path`, ignoring case.
pub(super) fn occupant(connection: &Connection, path: &ExportPath, except: &FileId) -> Result<Option<FileId>, DbError> {
    let clause = "INDEXED BY exported_by_key WHERE owner = ?1 AND key = ?2 AND file <> ?3 LIMIT 1";
    let mut found = records(connection, clause, [&path.owner, &names::key(&path.name), except.as_str()])?;
    Ok(found.pop().map(|(file, _)| file))
}

/// Returns up to `limit` records that follow `after` in ID order.
pub(super) fn page(
    connection: &Connection,
    after: Option<&FileId>,
    limit: u16,
) -> Result<Vec<(FileId, ExportRecord)>, DbError> {
    records(connection, "WHERE file > ?1 ORDER BY file LIMIT ?2", params![after.map_or("", FileId::as_str), limit])
}

/// Records that `copy` may exist from now on.
pub(super) fn add_attempt(connection: &Connection, file: &FileId, copy: &FileCopy) -> Result<(), DbError> {
    let mut insert = connection.prepare_cached("INSERT OR IGNORE INTO attempts VALUES (?1, ?2, ?3, ?4)")?;
    insert.execute([file.as_str(), &copy.content, &copy.path.owner, &copy.path.name])?;
    Ok(())
}

/// Transfers each attempt to the file that now occupies its path, if any. Returns those files.
pub(super) fn hand_over_attempts(connection: &Connection, file: &FileId) -> Result<Vec<FileId>, DbError> {
    let update = "UPDATE OR REPLACE attempts SET file = ?4 WHERE file = ?1 AND owner = ?2 AND name = ?3";
    let mut heirs = Vec::new();
    for FileCopy { path, .. } in attempts(connection, "file = ?1", [file.as_str()])? {
        if let Some(heir) = occupant(connection, &path, file)? {
            connection.execute(update, [file.as_str(), &path.owner, &path.name, heir.as_str()])?;
            heirs.push(heir);
        }
    }
    Ok(heirs)
}

pub(super) fn clear_attempts(connection: &Connection, file: &FileId) -> Result<(), DbError> {
    connection.prepare_cached("DELETE FROM attempts WHERE file = ?1")?.execute([file.as_str()])?;
    Ok(())
}

pub(super) fn save(connection: &Connection, file: &FileId, record: &ExportRecord) -> Result<(), DbError> {
    let insert =
        "INSERT OR REPLACE INTO exported (file, version, content, owner, name, key, done, fingerprint, publisher)
                  VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, (SELECT number FROM publishers WHERE certificate = ?9))";
    let ExportRecord { version, publisher, is_done, copy, fingerprint } = record;
    let publisher = publisher.as_deref();
    if publisher.is_some() {
        connection
            .prepare_cached("INSERT OR IGNORE INTO publishers (certificate) VALUES (?1)")?
            .execute([publisher])?;
    }
    let version = i64::try_from(version.0).unwrap_or(i64::MAX);
    let (content, owner, name) =
        copy.as_ref().map_or(("", "", ""), |copy| (&*copy.content, &*copy.path.owner, &*copy.path.name));
    let values =
        params![file.as_str(), version, content, owner, name, names::key(name), is_done, fingerprint, publisher];
    connection.prepare_cached(insert)?.execute(values)?;
    Ok(())
}

/// Records whether the hook has succeeded for the export at `path`. Does nothing if the file is elsewhere.
pub(super) fn set_done(connection: &Connection, file: &FileId, path: &ExportPath, done: bool) -> Result<(), DbError> {
    let mut update = connection.prepare_cached("UPDATE exported SET done = ?3 WHERE file = ?1 AND name = ?2")?;
    update.execute(params![file.as_str(), path.name, done])?;
    Ok(())
}

fn records(connection: &Connection, clause: &str, values: impl Params) -> Result<Vec<(FileId, ExportRecord)>, DbError> {
    // Records share one copy of each certificate.
    let mut publishers = HashMap::from([(None, None)]);
    let from_row = |row: &Row<'_>| {
        let publisher = match publishers.entry(row.get::<_, Option<i64>>(7)?) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let mut select = connection.prepare_cached("SELECT certificate FROM publishers WHERE number = ?1")?;
                let certificate: Option<Vec<u8>> = select.query_row([new.key()], |row| row.get(0)).optional()?;
                new.insert(certificate.map(Arc::<[u8]>::from))
            }
        };
        let record = ExportRecord {
            publisher: publisher.clone(),
            version: Version(u64::try_from(row.get::<_, i64>(3)?).unwrap_or_default()),
            is_done: row.get(4)?,
            copy: Some(copy_from_row(row)?).filter(|copy| !copy.path.name.is_empty()),
            fingerprint: row.get(5)?,
        };
        Ok(row.get::<_, String>(6)?.parse().ok().map(|file: FileId| (file, record)))
    };
    let mut select = connection.prepare_cached(&format!("{SELECT_RECORDS} {clause}"))?;
    Ok(select.query_map(values, from_row)?.filter_map(Result::transpose).collect::<Result<_, _>>()?)
}

fn attempts(connection: &Connection, condition: &str, values: impl Params) -> Result<Vec<FileCopy>, DbError> {
    let mut select =
        connection.prepare_cached(&format!("SELECT content, owner, name FROM attempts WHERE {condition}"))?;
    Ok(select.query_map(values, copy_from_row)?.collect::<Result<_, _>>()?)
}

fn copy_from_row(row: &Row<'_>) -> rusqlite::Result<FileCopy> {
    Ok(FileCopy { content: row.get(0)?, path: ExportPath { owner: row.get(1)?, name: row.get(2)? } })
}
