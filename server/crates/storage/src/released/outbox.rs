//! Lists the versions whose events have left the outbox.

use rusqlite::params;
use shared::ids::{FileId, Version};

use crate::sql::Sql;
use crate::store::Store;
use crate::store::error::StoreError;

macro_rules! select_published {
    ($file_id:literal) => {
        concat!(
            "SELECT f.id, f.version FROM versions v JOIN files f ON f.id = v.file AND f.version = v.version
             WHERE f.id NOT IN (SELECT ",
            $file_id,
            " FROM outbox WHERE ",
            $file_id,
            " IS NOT NULL)
             ORDER BY v.stamp DESC LIMIT ?1"
        )
    };
}

impl Store {
    /// Returns the latest versions, including tombstones, of the `limit` most recently changed files whose events have
    /// all been confirmed by the broker.
    pub async fn handed_over(&self, limit: u32) -> Result<Vec<(FileId, Version)>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let select =
                sql.pick(select_published!("event ->> 'file_id'"), select_published!("event::json ->> 'file_id'"));
            sql.all(select, params![limit], |row| Ok((row.parsed(0)?, Version(row.unsigned(1)?))))
        };
        Ok(self.db.read(read).await?)
    }
}
