//! Tracks the blobs that the current transaction adds or releases, and deletes the unreferenced ones once its outcome is
//! known.
//!
//! A marker file, `contents/tmp/marked.COMMIT.BOOT`, lists their hashes, and is removed before the clients get their
//! responses. After a crash, it distinguishes the leftovers of an unacknowledged write from blobs that a stale
//! catalogue does not know. It is not synced: without the marker, a leftover is merely quarantined.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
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
use crate::blobs::{BlobStore, TEMP_DIR, WrittenBlob};
use crate::store::error::StoreError;
use crate::store::{StoreInner, metadata};

const MARKER_PREFIX: &str = "marked.";
const UNKNOWN_BOOT: &str = "unknown";
/// Changes when the machine restarts. Only Linux provides it.
static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").as_deref().unwrap_or(UNKNOWN_BOOT).trim().to_owned()
});

/// Used only by the database writer.
#[derive(Debug, Default)]
pub(super) struct InFlight(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    marked: BTreeSet<ContentHash>,
    marker: Option<(PathBuf, File)>,
    /// `Some` once the transaction has added a blob. Holds the small blobs that are not yet renamed.
    unsynced: Option<Vec<WrittenBlob>>,
}

impl InFlight {
    /// Marks blobs for deletion unless a version references them when the current transaction has ended.
    pub(super) fn mark(
        &self,
        connection: &Connection,
        blobs: &BlobStore,
        hashes: &[ContentHash],
    ) -> Result<(), DbError> {
        let State { marked, marker, .. } = &mut *self.0.lock();
        let lines: Vec<_> =
            hashes.iter().filter(|hash| marked.insert(**hash)).map(|hash| format!("{hash}\n")).collect();
        if lines.is_empty() {
            return Ok(());
        }

        // No failure is fatal, because deletions must work on a full disk.
        if marker.is_none() {
            let name = format!("{MARKER_PREFIX}{}.{}", commit_number(connection)?, *BOOT_ID);
            let path = blobs.dir().join(TEMP_DIR).join(name);
            match File::create(&path) {
                Ok(file) => *marker = Some((path, file)),
                Err(error) => debug!(%error, "failed to create {}", path.display()),
            }
        }
        if let Some((path, file)) = marker
            && let Err(error) = file.write_all(lines.concat().as_bytes())
        {
            debug!(%error, "failed to write {}", path.display());
        }
        Ok(())
    }

    /// Whether the transaction has written a blob that gets its name only at the commit.
    pub(super) fn has_written(&self, hash: ContentHash) -> bool {
        self.0.lock().unsynced.iter().flatten().any(|blob| blob.hash == hash)
    }

    /// Takes the result of [`BlobStore::add`].
    pub(super) fn sync_before_commit(&self, written: Option<WrittenBlob>) {
        self.0.lock().unsynced.get_or_insert_default().extend(written);
    }
}

/// Whether a temporary file is one that the next start needs to recognise leftover blobs.
pub fn is_marker(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(MARKER_PREFIX))
}

/// Returns the blobs that the previous run marked in its last transaction on this catalogue. Performs blocking I/O.
pub(super) fn interrupted(connection: &Connection, blobs: &BlobStore) -> Result<BTreeSet<ContentHash>, DbError> {
    let commit = commit_number(connection)?;
    // An unreadable directory is reported when its temporary files are listed.
    let temp_dir = blobs.dir().join(TEMP_DIR);
    let files = entries(&temp_dir).into_iter().flatten().map_while(Result::ok);
    let markers = files.filter(|file| file.file_name().to_str().is_some_and(|name| applies(name, commit, &BOOT_ID)));

    let lists: Vec<_> = markers.filter_map(|marker| fs::read_to_string(marker.path()).ok()).collect();
    Ok(lists.iter().flat_map(|list| list.lines()).filter_map(|line| line.parse().ok()).collect())
}

/// Whether `name` is that of a marker, and a catalogue at `commit` shows the outcome of its transaction.
fn applies(name: &str, commit: i32, boot: &str) -> bool {
    let Some((marked_commit, marked_boot)) = name.strip_prefix(MARKER_PREFIX).and_then(|it| it.split_once('.')) else {
        return false;
    };
    match marked_commit.parse().map(|marked| commit.wrapping_sub(marked)) {
        Ok(1) => true,
        // A power failure can bring back the marker of an acknowledged write, which this catalogue may have lost.
        Ok(0) => marked_boot == boot && boot != UNKNOWN_BOOT,
        Ok(_) | Err(_) => false,
    }
}

impl TransactionObserver for StoreInner {
    /// Makes all uploads of the transaction durable together.
    fn before_commit(&self) -> io::Result<()> {
        let Some(written) = self.in_flight.0.lock().unsynced.take() else { return Ok(()) };
        let hashes: Vec<_> = written.iter().map(|blob| blob.hash).collect();
        self.blobs.sync(written).map_err(|error| {
            let kind = if error.is_disk_full() { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
            io::Error::new(kind, explain(&error))
        })?;

        for hash in hashes {
            self.bad_blobs.gone(hash);
        }
        Ok(())
    }

    /// Deletes the marked blobs that are unreferenced. While a commit is in doubt, keeps them all.
    fn after_transaction(&self, settled: Result<&Connection, &rusqlite::Error>) {
        // These belong to a transaction that was rolled back before its commit began.
        self.in_flight.0.lock().unsynced = None;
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

        let State { marked, marker, .. } = std::mem::take(&mut *self.in_flight.0.lock());
        let lock = OnceCell::new();
        // Without it, each query would take and release SQLite's file locks.
        let snapshot = connection.unchecked_transaction();
        for hash in marked {
            if let Err(error) = self.delete_if_unreferenced(connection, hash, &lock) {
                warn!(error = &error as &dyn std::error::Error, content = %hash, "failed to delete an unreferenced blob");
            }
        }
        drop(snapshot);

        if let Some((path, _)) = marker
            && let Err(error) = fs::remove_file(&path)
        {
            debug!(%error, "failed to remove {}", path.display());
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
        let check = |marked: i32, commit, boot| applies(&format!("marked.{marked}.a"), commit, boot);
        assert_eq!([4, 5, 6, 7].map(|commit| check(5, commit, "a")), [false, true, true, false]);
        assert_eq!([4, 5, 6, 7].map(|commit| check(5, commit, "b")), [false, false, true, false]);
        assert!(check(i32::MAX, i32::MIN, "a") && check(-1, 0, "a"));
        assert!(!applies(".tmpAbc", 0, "a"));
    }

    #[test]
    fn unknown_boot_may_have_followed_a_power_failure() {
        let marker = format!("marked.5.{UNKNOWN_BOOT}");
        assert_eq!([5, 6].map(|commit| applies(&marker, commit, UNKNOWN_BOOT)), [false, true]);
    }
}
