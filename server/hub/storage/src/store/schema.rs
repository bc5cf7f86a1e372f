//! Catalogue schema migrations. The schema version is stored in SQLite's `user_version`. Older catalogues are migrated
//! step by step in a single transaction at startup.
//!
//! - 0: unversioned; three variants, distinguished by their tables and columns
//! - 1: before blobs had manifests
//! - 2: `schema.sql`, with every blob in one file
//! - 3: the same tables, with blobs that may be layered
//!
//! To change the schema, add a migration and update `schema.sql`. A test checks that both give the same result. Also
//! teach [`version`] to recognise the new schema, because `sqlite3 .dump` omits `user_version`. A table that older
//! releases can safely ignore goes in `schema/additions.sql` instead, and needs no new version.

use std::path::Path;

use grapevine_sqlite::DbError;
use rusqlite::Connection;
use tracing::info;

use crate::store::error::StoreError;

/// The schema version that this build writes, and the newest that it can read.
pub const VERSION: u32 = 3;

const ADDITIONS: &str = include_str!("schema/additions.sql");

/// Migrates the catalogue to the next schema version.
type Migration = fn(&Connection) -> Result<(), DbError>;

/// Migrations, indexed by the version they start from.
const MIGRATIONS: [Migration; VERSION as usize] = [migrate_to_1, migrate_to_2, |_connection| Ok(())];

/// Returns the schema version, inferring it if none is stored. A dump of version 1 is identical to version 0, and one
/// of version 3 to version 2.
pub fn version(connection: &Connection) -> Result<u32, DbError> {
    match stored_version(connection)? {
        0 if connection.column_exists(None, "versions", "manifest")? => Ok(2),
        stored => Ok(stored),
    }
}

fn stored_version(connection: &Connection) -> Result<u32, DbError> {
    Ok(connection.query_row("PRAGMA user_version", [], |row| row.get(0))?)
}

pub(super) fn create(connection: &Connection) -> Result<(), DbError> {
    connection.execute_batch(include_str!("schema.sql"))?;
    connection.execute_batch(ADDITIONS)?;
    set_version(connection)
}

pub(super) fn migrate(connection: &Connection) -> Result<(), DbError> {
    let from = version(connection)?;
    migrate_from(connection, from)?;
    if stored_version(connection)? != VERSION {
        set_version(connection)?;
    }
    if from != VERSION {
        info!("migrated the catalogue schema from version {from} to {VERSION}");
    }
    Ok(())
}

/// Checks that startup would accept the catalogue's schema, by migrating an empty copy in memory.
///
/// # Errors
/// Returns the error that startup would report.
pub fn dry_run(connection: &Connection) -> Result<(), DbError> {
    let copy = Connection::open_in_memory()?;
    let select = "SELECT sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' ORDER BY type <> 'table', rowid";
    for statement in connection.prepare(select)?.query_map([], |row| row.get::<_, String>(0))? {
        copy.execute(&statement?, [])?;
    }
    migrate_from(&copy, version(connection)?)
}

/// Runs the migrations, then checks that every column of the current schema exists.
fn migrate_from(connection: &Connection, from: u32) -> Result<(), DbError> {
    MIGRATIONS.iter().skip(usize::try_from(from).unwrap_or(usize::MAX)).try_for_each(|step| step(connection))?;
    connection.execute_batch(ADDITIONS)?;
    let current = Connection::open_in_memory()?;
    create(&current)?;
    let select = "SELECT t.name, c.name FROM sqlite_schema t JOIN pragma_table_info(t.name) c WHERE t.type = 'table'";
    for row in current.prepare(select)?.query_map([], |row| <(String, String)>::try_from(row))? {
        let (table, column) = row?;
        if !connection.column_exists(None, table.as_str(), column.as_str())? {
            return Err(DbError::Damaged(format!("column {table}.{column} is missing")));
        }
    }
    Ok(())
}

/// Rejects a catalogue whose schema is newer than this build supports.
pub(super) fn refuse_newer(connection: &Connection, path: &Path) -> Result<(), StoreError> {
    let found = version(connection)?;
    if found <= VERSION {
        Ok(())
    } else {
        Err(StoreError::NewerCatalogue { path: path.to_owned(), found, known: VERSION })
    }
}

fn set_version(connection: &Connection) -> Result<(), DbError> {
    Ok(connection.pragma_update(None, "user_version", VERSION)?)
}

/// Drops sent outbox rows, which version 0 could retain, and adds any missing tables.
fn migrate_to_1(connection: &Connection) -> Result<(), DbError> {
    let keeps_sent = "SELECT EXISTS (SELECT 1 FROM pragma_table_info('outbox') WHERE name = 'sent_ms')";
    if connection.query_row(keeps_sent, [], |row| row.get(0))? {
        connection.execute_batch(
            "DELETE FROM outbox WHERE sent_ms IS NOT NULL;
             DROP INDEX IF EXISTS outbox_sent;
             DROP INDEX IF EXISTS outbox_pending;
             ALTER TABLE outbox DROP COLUMN sent_ms;",
        )?;
    }
    Ok(connection.execute_batch(include_str!("schema/to_1.sql"))?)
}

/// Adds the manifest column.
fn migrate_to_2(connection: &Connection) -> Result<(), DbError> {
    Ok(connection.execute_batch(include_str!("schema/to_2.sql"))?)
}
