//! Records the CA key under which the whole catalogue was last published with signatures.

use crate::installation::set_meta;
use crate::sql::{Sql, params};
use crate::store::Store;
use crate::store::error::StoreError;

/// Key of the row in the `meta` table.
const KEY: &str = "signed_under";

impl Store {
    /// Returns the CA key of the last completed [`Store::republish_under`].
    pub async fn signed_under(&self) -> Result<Option<[u8; 32]>, StoreError> {
        let select = |sql: &dyn Sql| {
            let select = sql.pick(
                "SELECT unhex(value) FROM meta WHERE key = ?1",
                "SELECT decode(value, 'hex') FROM meta WHERE key = ?1",
            );
            sql.optional(select, params![KEY], |row| row.get(0))
        };
        Ok(self.db.read(select).await?)
    }

    /// Republishes every file and tombstone, then records `ca_key`. Returns the number of events.
    ///
    /// # Errors
    /// Fails like [`Store::republish`], without recording the key.
    pub async fn republish_under(&self, ca_key: [u8; 32]) -> Result<u64, StoreError> {
        let events = self.republish(0).await?;
        let hex = blake3::Hash::from(ca_key).to_hex().to_uppercase();
        self.db.write(move |sql| set_meta(sql, KEY, &hex)).await?;
        Ok(events)
    }
}
