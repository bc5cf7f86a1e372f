//! Versions inherited from builds before release 0.1.0.
//!
//! Those builds kept every version, and published updates without a manifest under a random origin ID, which they
//! stored in the `meta` row `node`. Release 0.1.0 left that row in place, so it also marks catalogues that 0.1.0
//! migrated.

use std::sync::atomic::Ordering;

use grapevine_sqlite::DbError;
use shared::hybrid_clock::Stamp;
use shared::ids::PeerId;

use crate::sql::{Sql, params, to_column};
use crate::store::error::StoreError;
use crate::store::metadata;
use crate::store::{Store, StoreInner, outbox};

/// Files adopted per transaction, so that other writes are not starved.
const BATCH_SIZE: u32 = 500;

/// Records which versions are inherited. Must run before the first upload.
pub(super) fn mark(connection: &dyn Sql) -> Result<(), DbError> {
    if has_former_origin(connection)? {
        let mark = "INSERT OR IGNORE INTO meta SELECT 'inherited_until_ms', coalesce(max(stored_ms), 0) FROM versions";
        connection.execute(mark, &[])?;
    }
    Ok(())
}

impl Store {
    /// Exempts versions stored before release 0.1.0 from [`super::StoreConfig::keep_versions`].
    pub fn keep_inherited_versions(&self) {
        self.inner.keeps_inherited.store(true, Ordering::Relaxed);
    }

    /// Makes this server's updates outrank those that peers hold from its former origin ID. With equal timestamps the
    /// greater origin ID would win, and peers could keep an update that has no manifest. Safe to repeat.
    pub(super) async fn adopt_inherited_files(&self) -> Result<(), StoreError> {
        let mut cursor = self.db.read(has_former_origin).await?.then(String::new);
        while let Some(after) = cursor {
            let origin = self.node();
            cursor = self.db.write(move |connection| adopt_batch(connection, &after, origin)).await?;
            self.wake_relay();
        }
        Ok(())
    }
}

impl StoreInner {
    /// Returns the storage time, in Unix milliseconds, up to which versions are exempt from pruning.
    pub(super) fn exempt_until_ms(&self, connection: &dyn Sql) -> Result<Option<i64>, DbError> {
        if !self.keeps_inherited.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let select = "SELECT CAST(value AS BIGINT) FROM meta WHERE key = 'inherited_until_ms'";
        connection.optional(select, &[], |row| row.get(0))
    }
}

pub(super) fn has_former_origin(connection: &dyn Sql) -> Result<bool, DbError> {
    Ok(metadata::count(connection, "SELECT count(*) FROM meta WHERE key = 'node'")? > 0)
}

/// Adopts the files following `after` in ID order. Returns the last ID, or `None` when all files are adopted.
fn adopt_batch(connection: &dyn Sql, after: &str, origin: PeerId) -> Result<Option<String>, DbError> {
    let files = metadata::newest_after(connection, after, BATCH_SIZE)?;
    let last = files.last().map(|latest| latest.file.id.to_string());
    let restamp = "UPDATE versions SET stamp = ?3 WHERE file = ?1 AND version = ?2";
    for mut latest in files.into_iter().filter(|latest| !latest.is_deleted) {
        // One logical tick preserves the time of the change.
        latest.stamp = Stamp(latest.stamp.0.saturating_add(1));
        connection.submit(
            restamp,
            params![latest.file.id.as_str(), to_column(latest.file.version.0), to_column(latest.stamp.0)],
        )?;
        // The remaining files are published once their manifests have been built.
        if latest.file.manifest.is_some() {
            outbox::republish_version(connection, &latest, origin)?;
        }
    }
    if last.is_none() {
        connection.execute("DELETE FROM meta WHERE key = 'node'", &[])?;
    }
    Ok(last)
}
