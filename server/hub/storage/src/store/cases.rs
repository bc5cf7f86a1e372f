//! Reads operations together with their artifacts, to measure their progress.

use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::record::Record;
use grapevine_sqlite::DbError;

use crate::sql::Sql;
use crate::store::error::StoreError;
use crate::store::operations::{load, select};
use crate::store::releases::{self, Release};
use crate::store::{Store, metadata};

/// An operation, with the present state of those of its artifacts that still exist.
#[derive(Debug)]
pub struct Case {
    pub record: Record,
    pub releases: Vec<Release>,
}

impl Store {
    /// # Errors
    /// Returns [`StoreError::NotFound`] if there is no such operation. The caller checks access to it.
    pub async fn operation(&self, id: OperationId) -> Result<Case, StoreError> {
        self.db.read(move |sql| Ok(case(sql, load(sql, id)?.ok_or(StoreError::NotFound)?)?)).await
    }

    /// Returns the watched operations, and the database's time.
    pub async fn watched_operations(&self) -> Result<(Vec<Case>, u64), StoreError> {
        let read = |sql: &dyn Sql| {
            let records = select(sql, "SELECT record FROM operations WHERE is_watched = 1 ORDER BY id", &[])?;
            let cases = records.into_iter().map(|record| case(sql, record)).collect::<Result<_, _>>()?;
            Ok::<_, DbError>((cases, sql.now_ms()?))
        };
        Ok(self.db.read(read).await?)
    }
}

/// The artifacts are read after the record, so they have its change.
fn case(sql: &dyn Sql, record: Record) -> Result<Case, DbError> {
    let mut releases = Vec::new();
    for file in record.operation.artifacts().filter_map(|it| it.id.parse().ok()) {
        releases.extend(metadata::latest(sql, &file)?.map(|latest| releases::release(sql, latest)).transpose()?);
    }
    Ok(Case { record, releases })
}
