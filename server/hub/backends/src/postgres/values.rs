//! Converts between rusqlite's values, which the store's queries use, and PostgreSQL's.

use std::error::Error;

use bytes::BytesMut;
use grapevine_sqlite::DbError;
use grapevine_storage::sql::{Param, Row};
use rusqlite::types::{Value, ValueRef};
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

type ConversionError = Box<dyn Error + Sync + Send>;

/// A parameter that takes the type which PostgreSQL inferred for it.
#[derive(Debug)]
pub(super) struct Parameter(Value);

impl Parameter {
    pub(super) fn new(param: &dyn Param) -> Self {
        Self(match param.value() {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => Value::Integer(number),
            ValueRef::Real(number) => Value::Real(number),
            ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
        })
    }
}

impl ToSql for Parameter {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> Result<IsNull, ConversionError> {
        match &self.0 {
            Value::Null => Ok(IsNull::Yes),
            Value::Integer(number) if *ty == Type::INT4 => i32::try_from(*number)?.to_sql_checked(ty, out),
            Value::Integer(number) => number.to_sql_checked(ty, out),
            Value::Real(number) => number.to_sql_checked(ty, out),
            // PostgreSQL rejects NUL. Only search terms and cursors can contain it, and it sorts like the next character.
            Value::Text(text) if text.contains('\0') => text.replace('\0', "\u{1}").to_sql_checked(ty, out),
            Value::Text(text) => text.to_sql_checked(ty, out),
            Value::Blob(bytes) => bytes.to_sql_checked(ty, out),
        }
    }

    fn accepts(_ty: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

struct Column<'a>(ValueRef<'a>);

impl<'a> FromSql<'a> for Column<'a> {
    fn from_sql(ty: &Type, raw: &'a [u8]) -> Result<Self, ConversionError> {
        Ok(Self(match *ty {
            Type::BOOL => ValueRef::Integer(bool::from_sql(ty, raw)?.into()),
            Type::INT8 => ValueRef::Integer(i64::from_sql(ty, raw)?),
            Type::BYTEA => ValueRef::Blob(raw),
            _ => ValueRef::Text(raw),
        }))
    }

    fn from_sql_null(_ty: &Type) -> Result<Self, ConversionError> {
        Ok(Self(ValueRef::Null))
    }

    fn accepts(ty: &Type) -> bool {
        [Type::BOOL, Type::INT8, Type::BYTEA, Type::TEXT].contains(ty)
    }
}

pub(super) struct ResultRow(pub(super) tokio_postgres::Row);

impl Row for ResultRow {
    fn value(&self, index: usize) -> Result<ValueRef<'_>, DbError> {
        self.0.try_get(index).map(|Column(value)| value).map_err(|error| DbError::Rejected(error.to_string()))
    }
}
