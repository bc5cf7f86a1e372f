//! The interface through which the same queries run on SQLite and PostgreSQL. Parameters are written `?1`, `?2`, and
//! values have rusqlite's types on both. All methods block.

use std::error::Error;
use std::str::FromStr;

use grapevine_sqlite::DbError;
use rusqlite::types::{FromSql, Type, ValueRef};
use rusqlite::{Connection, params_from_iter};
use serde::de::DeserializeOwned;

mod param;

pub use param::Param;
pub(crate) use param::params;

pub type Params<'a> = &'a [&'a dyn Param];
pub type Visitor<'a> = &'a mut dyn FnMut(&dyn Row) -> Result<(), DbError>;

/// A database connection, usually inside a transaction.
pub trait Sql {
    /// Returns the connection if the database is SQLite.
    fn sqlite(&self) -> Option<&Connection>;

    /// Passes each row of a query to `visit`, which must not use this connection.
    fn for_each(&self, query: &str, params: Params<'_>, visit: Visitor<'_>) -> Result<(), DbError>;

    /// Runs a statement and returns the number of rows that it changed.
    fn execute(&self, statement: &str, params: Params<'_>) -> Result<u64, DbError>;

    /// Runs a statement whose result is not needed. It may be sent together with the next one, to save a round trip.
    ///
    /// # Errors
    /// Fails on a database error, which a later call or the commit may report instead.
    fn submit(&self, statement: &str, params: Params<'_>) -> Result<(), DbError> {
        self.execute(statement, params).map(drop)
    }

    /// Runs several statements without parameters.
    fn script(&self, statements: &str) -> Result<(), DbError>;
}

pub trait Row {
    /// Returns the value of a column.
    ///
    /// # Errors
    /// Fails if the column does not exist or has an unsupported type.
    fn value(&self, index: usize) -> Result<ValueRef<'_>, DbError>;
}

impl dyn Sql + '_ {
    /// Chooses between the two dialects of a statement.
    pub(crate) fn pick<'a>(&self, sqlite: &'a str, postgres: &'a str) -> &'a str {
        if self.sqlite().is_some() { sqlite } else { postgres }
    }

    pub(crate) fn all<T>(
        &self,
        query: &str,
        params: Params<'_>,
        read: impl Fn(&dyn Row) -> Result<T, DbError>,
    ) -> Result<Vec<T>, DbError> {
        let mut rows = Vec::new();
        self.for_each(query, params, &mut |row| read(row).map(|value| rows.push(value)))?;
        Ok(rows)
    }

    /// Runs a query that returns at most one row.
    pub(crate) fn optional<T>(
        &self,
        query: &str,
        params: Params<'_>,
        read: impl Fn(&dyn Row) -> Result<T, DbError>,
    ) -> Result<Option<T>, DbError> {
        let mut found = None;
        self.for_each(query, params, &mut |row| read(row).map(|value| found = Some(value)))?;
        Ok(found)
    }

    /// Runs a query that returns exactly one value.
    pub(crate) fn scalar<T: FromSql>(&self, query: &str, params: Params<'_>) -> Result<T, DbError> {
        self.optional(query, params, |row| row.get(0))?.ok_or(rusqlite::Error::QueryReturnedNoRows.into())
    }

    /// Hosts that share a database use its clock, so that theirs need not agree.
    pub(crate) fn now_ms(&self) -> Result<u64, DbError> {
        if self.sqlite().is_some() {
            return Ok(grapevine_base::clock::now_ms());
        }
        self.scalar("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint", &[]).map(i64::cast_unsigned)
    }

    /// Makes other transactions that lock the same subject wait until this one ends. SQLite has only one writer.
    ///
    /// To avoid deadlocks, lock in this order: key or name, file, operations, notifications, content.
    pub(crate) fn lock(&self, subject: std::fmt::Arguments<'_>) -> Result<(), DbError> {
        if self.sqlite().is_some() {
            return Ok(());
        }
        self.submit("SELECT pg_advisory_xact_lock(hashtextextended(?1, 0))", &[&subject.to_string()])
    }
}

impl dyn Row + '_ {
    pub(crate) fn get<T: FromSql>(&self, index: usize) -> Result<T, DbError> {
        T::column_result(self.value(index)?).map_err(|error| column_error(index, error))
    }

    pub(crate) fn unsigned(&self, index: usize) -> Result<u64, DbError> {
        let value = self.get(index)?;
        Ok(u64::try_from(value).map_err(|_negative| rusqlite::Error::IntegralValueOutOfRange(index, value))?)
    }

    pub(crate) fn parsed<T: FromStr<Err: Error + Send + Sync + 'static>>(&self, index: usize) -> Result<T, DbError> {
        let text = self.value(index)?.as_str().map_err(|error| column_error(index, error))?;
        text.parse().map_err(|error| column_error(index, error))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self, index: usize) -> Result<T, DbError> {
        serde_json::from_str(&self.get::<String>(index)?).map_err(|error| column_error(index, error))
    }

    pub(crate) fn parsed_optional<T: FromStr<Err: Error + Send + Sync + 'static>>(
        &self,
        index: usize,
    ) -> Result<Option<T>, DbError> {
        if self.value(index)? == ValueRef::Null { Ok(None) } else { self.parsed(index).map(Some) }
    }
}

/// Builds the error for a column value that failed to parse.
pub(crate) fn column_error(index: usize, error: impl Error + Send + Sync + 'static) -> DbError {
    rusqlite::Error::FromSqlConversionFailure(index, Type::Text, Box::new(error)).into()
}

/// Builds the error for a parameter that failed to encode.
pub(crate) fn encoding_error(error: serde_json::Error) -> DbError {
    rusqlite::Error::ToSqlConversionFailure(error.into()).into()
}

/// Converts to a database integer, saturating at `i64::MAX`. Real times, sizes and versions are far smaller.
pub(crate) fn to_column(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Encodes a list as one parameter, for PostgreSQL's `json_array_elements_text`.
pub(crate) fn json_list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<serde_json::Value>().to_string()
}

fn for_sqlite(params: Params<'_>) -> impl rusqlite::Params {
    params_from_iter(params.iter().map(Param::value))
}

impl Sql for Connection {
    fn sqlite(&self) -> Option<&Connection> {
        Some(self)
    }

    fn for_each(&self, query: &str, params: Params<'_>, visit: Visitor<'_>) -> Result<(), DbError> {
        let mut statement = self.prepare_cached(query)?;
        let mut rows = statement.query(for_sqlite(params))?;
        while let Some(row) = rows.next()? {
            visit(row)?;
        }
        Ok(())
    }

    fn execute(&self, statement: &str, params: Params<'_>) -> Result<u64, DbError> {
        Ok(self.prepare_cached(statement)?.execute(for_sqlite(params))? as u64)
    }

    fn script(&self, statements: &str) -> Result<(), DbError> {
        Ok(self.execute_batch(statements)?)
    }
}

impl Row for rusqlite::Row<'_> {
    fn value(&self, index: usize) -> Result<ValueRef<'_>, DbError> {
        Ok(self.get_ref(index)?)
    }
}
