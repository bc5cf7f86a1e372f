//! The types that a statement accepts as parameters.

use std::borrow::Cow;
use std::sync::Arc;

use rusqlite::types::ValueRef;

/// A value that either database can bind. rusqlite's `ToSql` can only write to a SQLite statement.
pub trait Param {
    fn value(&self) -> ValueRef<'_>;
}

/// Lists the parameters of a statement.
macro_rules! params {
    ($($value:expr),* $(,)?) => {
        &[$(&$value as &dyn $crate::sql::Param),*] as $crate::sql::Params<'_>
    };
}

pub(crate) use params;

/// Implements [`Param`] for types whose values convert in the same way.
macro_rules! convert {
    ($($type:ty),* => |$param:ident| $value:expr) => {$(
        impl Param for $type {
            fn value(&self) -> ValueRef<'_> {
                let $param = self;
                $value
            }
        }
    )*};
}

convert!(i64 => |number| ValueRef::Integer(*number));
convert!(bool, u16, u32 => |number| ValueRef::Integer(i64::from(*number)));
convert!(str, String, Arc<str>, Cow<'_, str> => |text| ValueRef::Text(text.as_bytes()));
convert!([u8], [u8; 32], Vec<u8> => |bytes| ValueRef::Blob(bytes));

impl Param for ValueRef<'_> {
    fn value(&self) -> ValueRef<'_> {
        *self
    }
}

impl<T: Param> Param for Option<T> {
    fn value(&self) -> ValueRef<'_> {
        self.as_ref().map_or(ValueRef::Null, T::value)
    }
}

impl<T: Param + ?Sized> Param for &T {
    fn value(&self) -> ValueRef<'_> {
        T::value(self)
    }
}
