//! Records the broker queues this server has used, because an abandoned queue may still hold messages.

use grapevine_sqlite::DbError;

use crate::sql::{Sql, params};
use crate::store::Store;
use crate::store::error::StoreError;

/// Key prefix for queue names in the `meta` table.
const PREFIX: &str = "queue:";

impl Store {
    /// Records that `queue` is in use and returns the other queues used previously.
    pub async fn use_queue(&self, queue: String) -> Result<Vec<String>, StoreError> {
        Ok(self.db.write(move |sql| record_queue(sql, &queue)).await?)
    }

    /// Removes the record of a queue that no longer exists.
    pub async fn forget_queue(&self, queue: String) -> Result<(), StoreError> {
        let key = format!("{PREFIX}{queue}");
        Ok(self.db.write(move |sql| sql.submit("DELETE FROM meta WHERE key = ?1", params![key])).await?)
    }
}

fn record_queue(sql: &dyn Sql, queue: &str) -> Result<Vec<String>, DbError> {
    let key = format!("{PREFIX}{queue}");
    sql.submit("INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT DO NOTHING", params![key, queue])?;
    sql.all("SELECT value FROM meta WHERE key LIKE ?1 AND key <> ?2", params![format!("{PREFIX}%"), key], |row| {
        row.get(0)
    })
}
