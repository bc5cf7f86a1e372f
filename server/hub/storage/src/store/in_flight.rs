//! Tracks the blobs that the current transaction adds or releases, and deletes the unreferenced ones once its outcome is
//! known.
//!
//! Each such blob has an empty marker file, `contents/tmp/HASH.COMMIT.BOOT`, which is removed before the client gets a
//! response. After a crash, markers distinguish the leftovers of an unacknowledged write from blobs that a stale
//! catalogue does not know. They are not synced: without its marker, a leftover is merely quarantined.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use grapevine_base::error_chain::explain;
use grapevine_blob::listing::entries;
use grapevine_sqlite::wal_check::commit_number;
use grapevine_sqlite::{DbError, TransactionObserver};
use parking_lot::Mutex;
use rusqlite::Connection;
use shared::ids::ContentHash;
use shared::wire::condition::Condition;
use tracing::{debug, warn};

use crate::blobs::deletion_lock::DeletionLock;
use crate::blobs::{BlobStore, TEMP_DIR};
use crate::store::error::StoreError;
use crate::store::{StoreInner, metadata};

const UNKNOWN_BOOT: &str = "unknown";
/// Changes when the machine restarts. Only Linux provides it.
static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").as_deref().unwrap_or(UNKNOWN_BOOT).trim().to_owned()
});

/// The marked blobs and their marker files. Used only by the database writer.
#[derive(Debug, Default)]
pub(super) struct InFlight(Mutex<BTreeMap<ContentHash, PathBuf>>);

impl InFlight {
    /// Marks a blob for deletion unless a version references it when the current transaction has ended.
    pub(super) fn mark(&self, connection: &Connection, blobs: &BlobStore, hash: ContentHash) -> Result<(), DbError> {
        let marker = blobs.dir().join(TEMP_DIR).join(format!("{hash}.{}.{}", commit_number(connection)?, *BOOT_ID));
        self.0.lock().entry(hash).or_insert_with(|| {
            // Not fatal, because deletions must work on a full disk.
            if let Err(error) = File::create(&marker) {
                debug!(%error, "failed to create {}", marker.display());
            }
            marker
        });
        Ok(())
    }
}

/// Returns the blobs that the previous run marked in its last transaction on this catalogue. Performs blocking I/O.
pub(super) fn interrupted(connection: &Connection, blobs: &BlobStore) -> Result<BTreeSet<ContentHash>, DbError> {
    let commit = commit_number(connection)?;
    // An unreadable directory is reported when its temporary files are listed.
    let temp_dir = blobs.dir().join(TEMP_DIR);
    let markers = entries(&temp_dir).into_iter().flatten().map_while(Result::ok);
    Ok(markers.filter_map(|entry| marked_blob(entry.file_name().to_str()?, commit, &BOOT_ID)).collect())
}

/// Parses a marker's name, provided that a catalogue at `commit` shows the outcome of the marker's transaction.
fn marked_blob(name: &str, commit: i32, boot: &str) -> Option<ContentHash> {
    let (hash, rest) = name.split_once('.')?;
    let (marked_commit, marked_boot) = rest.split_once('.')?;
    let applies = match commit.wrapping_sub(marked_commit.parse().ok()?) {
        1 => true,
        // A power failure can bring back the marker of an acknowledged write, which this catalogue may have lost.
        0 => marked_boot == boot && boot != UNKNOWN_BOOT,
        _ => false,
    };
    hash.parse().ok().filter(|_| applies)
}

impl TransactionObserver for StoreInner {
    /// Syncs the blob directory once for all uploads of the transaction.
    fn before_commit(&self) -> Result<(), String> {
        if self.has_unsynced_blobs.swap(false, Ordering::Relaxed) {
            self.blobs.sync().map_err(|error| explain(&error))?;
        }
        Ok(())
    }

    /// Deletes the marked blobs that are unreferenced. While a commit is in doubt, keeps them all.
    fn after_transaction(&self, settled: Result<&Connection, &rusqlite::Error>) {
        let connection = match settled {
            Ok(connection) => connection,
            Err(error) => {
                let detail = format!(
                    "failed to commit to the catalogue: {error}. Changes are refused until a commit succeeds; the \
                     server retries every second. Check the disk and the kernel log"
                );
                return self.hub.raise(Condition::CommitFailed, detail);
            }
        };
        let marked = std::mem::take(&mut *self.in_flight.0.lock());
        let lock = OnceCell::new();
        for (hash, marker) in marked {
            if let Err(error) = self.delete_if_unreferenced(connection, hash, &lock) {
                warn!(error = &error as &dyn std::error::Error, content = %hash, "failed to delete an unreferenced blob");
            }
            if let Err(error) = fs::remove_file(&marker) {
                debug!(%error, "failed to remove {}", marker.display());
            }
        }
        self.hub.clear(Condition::CommitFailed);
    }
}

impl StoreInner {
    /// Takes `lock` on first use, because most transactions delete nothing.
    fn delete_if_unreferenced(
        &self,
        connection: &Connection,
        hash: ContentHash,
        lock: &OnceCell<Option<DeletionLock>>,
    ) -> Result<(), StoreError> {
        if metadata::is_used(connection, hash)? {
            return Ok(());
        }
        self.bad_blobs.gone(hash);
        // A blob without a pending deletion comes from a failed upload, which no backup refers to.
        if lock.get_or_init(|| self.blobs.begin_deleting()).is_none()
            && metadata::is_pending_deletion(connection, hash)?
        {
            self.has_postponed_deletions.store(true, Ordering::Relaxed);
            return Ok(());
        }
        Ok(self.blobs.forget(hash)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_applies_only_to_the_catalogue_that_wrote_it() {
        let hash = ContentHash([7; 32]);
        let applies =
            |marked: i32, commit, boot| marked_blob(&format!("{hash}.{marked}.a"), commit, boot) == Some(hash);
        assert_eq!([4, 5, 6, 7].map(|commit| applies(5, commit, "a")), [false, true, true, false]);
        assert_eq!([4, 5, 6, 7].map(|commit| applies(5, commit, "b")), [false, false, true, false]);
        assert!(applies(i32::MAX, i32::MIN, "a") && applies(-1, 0, "a"));
        assert_eq!(marked_blob(".tmpAbc", 0, "a"), None);
    }

    #[test]
    fn unknown_boot_may_have_followed_a_power_failure() {
        let hash = ContentHash([7; 32]);
        let marker = format!("{hash}.5.{UNKNOWN_BOOT}");
        assert_eq!([5, 6].map(|commit| marked_blob(&marker, commit, UNKNOWN_BOOT)), [None, Some(hash)]);
    }
}
