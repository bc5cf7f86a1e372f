//! Remembers which artifacts have been fleet configurations, also after their last machine is gone.

use std::collections::BTreeSet;

use shared::wire::status::NameKey;

use crate::sql::{Sql, encoding_error, params};
use crate::store::Store;
use crate::store::error::StoreError;

impl Store {
    pub async fn configurations(&self) -> Result<Vec<NameKey>, StoreError> {
        let select = "SELECT value FROM meta WHERE key LIKE 'configuration:%'";
        Ok(self.db.read(move |sql| sql.all(select, &[], |row| row.json(0))).await?)
    }

    pub async fn add_configurations(&self, names: BTreeSet<NameKey>) -> Result<(), StoreError> {
        let add = move |sql: &dyn Sql| {
            names.iter().try_for_each(|name| {
                let json = serde_json::to_string(name).map_err(encoding_error)?;
                let insert = "INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT DO NOTHING";
                sql.submit(insert, params![format!("configuration:{name:x}"), json])
            })
        };
        Ok(self.db.write(add).await?)
    }
}
