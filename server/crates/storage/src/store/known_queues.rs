//! Records the broker queues this server has used, because an abandoned queue may still hold messages.

use rusqlite::{Connection, params};

use crate::sqlite::DbError;
use crate::store::Store;
use crate::store::error::StoreError;

/// Key prefix for queue names in the `meta` table.
const PREFIX: &str = "queue:";

impl Store {
    /// Records that `queue` is in use and returns the other queues used previously.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn use_queue(&self, queue: String) -> Result<Vec<String>, StoreError> {
        self.db.write(move |connection| Ok(record_queue(connection, &queue).map_err(DbError::from)?)).await
    }

    /// Removes the record of a queue that no longer exists.
    ///
    /// # Errors
    /// Fails on a database error.
    pub async fn forget_queue(&self, queue: String) -> Result<(), StoreError> {
        let forget = move |connection: &Connection| -> Result<(), StoreError> {
            let forgotten = connection.execute("DELETE FROM meta WHERE key = ?1", [format!("{PREFIX}{queue}")]);
            Ok(forgotten.map(drop).map_err(DbError::from)?)
        };
        self.db.write(forget).await
    }
}

fn record_queue(connection: &Connection, queue: &str) -> rusqlite::Result<Vec<String>> {
    let key = format!("{PREFIX}{queue}");
    connection.execute("INSERT OR IGNORE INTO meta (key, value) VALUES (?1, ?2)", params![key, queue])?;
    let mut select = connection.prepare("SELECT value FROM meta WHERE key LIKE ?1 AND key <> ?2")?;
    select.query_map(params![format!("{PREFIX}%"), key], |row| row.get(0))?.collect()
}
