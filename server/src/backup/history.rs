//! Detects a catalogue that was lost or rolled back, whose backup must not replace a good one.

use grapevine_sqlite::DbError;
use rusqlite::{Connection, OptionalExtension as _};
use shared::ids::Version;
use shared::wire::backup::History;

pub(super) fn of(catalogue: &Connection) -> Result<History, DbError> {
    let versions: i64 = catalogue.query_row("SELECT count(*) FROM versions", [], |row| row.get(0))?;
    let select = "SELECT file, version FROM versions ORDER BY stamp DESC LIMIT 1";
    let newest = catalogue.query_row(select, [], |row| <(String, i64)>::try_from(row)).optional()?;
    let newest = newest.and_then(|(file, version)| Some((file.parse().ok()?, Version(version.cast_unsigned()))));
    Ok(History { versions: versions.cast_unsigned(), newest })
}

pub(super) fn continues(catalogue: &Connection, earlier: &History) -> Result<bool, DbError> {
    let Some((file, version)) = &earlier.newest else { return Ok(true) };
    let mut select = catalogue.prepare("SELECT 1 FROM versions WHERE file = ?1 AND version = ?2")?;
    Ok(select.exists((file.as_str(), version.0.cast_signed()))? && of(catalogue)?.versions >= earlier.versions)
}
