//! Records the CA key under which the whole catalogue was last published with signatures.

use rusqlite::{Connection, OptionalExtension as _};

use crate::sqlite::DbError;
use crate::store::Store;
use crate::store::error::StoreError;

/// Key of the row in the `meta` table.
const KEY: &str = "signed_under";

impl Store {
    /// Returns the CA key of the last completed [`Store::republish_under`].
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn signed_under(&self) -> Result<Option<[u8; 32]>, StoreError> {
        let select = |connection: &Connection| {
            let found = connection.query_row("SELECT unhex(value) FROM meta WHERE key = ?1", [KEY], |row| row.get(0));
            Ok(found.optional().map_err(DbError::from)?)
        };
        self.db.read(select).await
    }

    /// Republishes every file and tombstone, then records `ca_key`. Returns the number of events.
    ///
    /// # Errors
    /// Fails like [`Store::republish`], without recording the key.
    pub async fn republish_under(&self, ca_key: [u8; 32]) -> Result<u64, StoreError> {
        let events = self.republish(0).await?;
        let record = "INSERT OR REPLACE INTO meta (key, value) VALUES (?1, hex(?2))";
        self.db.write(move |connection| Ok::<_, DbError>(connection.execute(record, (KEY, ca_key))?)).await?;
        Ok(events)
    }
}
