//! Transfer events for observers, and download progress tracking.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shared::content::io::Fault;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::contents::fault::Inode;

/// Minimum interval between progress events for one blob.
const TELL_EVERY: Duration = Duration::from_millis(200);

/// An event about a peer's blob downloads or storage.
#[derive(Debug, Clone)]
pub enum ContentEvent {
    /// A download made progress.
    Came {
        update: Arc<FileUpdate>,
        /// Bytes available locally so far.
        held_bytes: u64,
        /// Throughput since the previous progress event.
        bytes_per_second: u64,
        /// Peers that sent data since the previous progress event.
        from: Vec<PeerId>,
    },
    /// A download is complete and verified, but may not be synced yet.
    Held {
        update: Arc<FileUpdate>,
        /// Time since the download was queued.
        took: Duration,
        /// Bytes received from peers. The rest was reused from local data.
        fetched_bytes: u64,
    },
    /// The blobs of these versions are now durable in this directory, named by their hashes.
    Stored(Vec<Arc<FileUpdate>>, Arc<Path>),
    /// A file was deleted, has no content or is excluded by the download filter.
    Gone(Arc<FileUpdate>),
    /// The blobs of these versions were already in this directory.
    Kept(Vec<Arc<FileUpdate>>, Arc<Path>),
    /// A download is stalled and will be retried.
    Waits { update: Arc<FileUpdate>, reason: String },
    /// A download failed permanently.
    Failed { update: Arc<FileUpdate>, reason: String },
    /// A blob served by the origin peer is corrupt on disk.
    Damaged {
        /// File versions that refer to the blob.
        updates: Vec<Arc<FileUpdate>>,
        /// Inode of the corrupt file.
        read: Inode,
    },
    /// A peer was dropped as a download source.
    Left { peer: PeerId, fault: Fault },
}

/// Callback that receives transfer events.
#[derive(Clone)]
pub struct Reporter(pub Arc<dyn Fn(ContentEvent) + Send + Sync>);

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reporter")
    }
}

/// Tracks the progress of active downloads.
#[derive(Debug, Default)]
pub(super) struct Progress {
    ways: BTreeMap<ManifestHash, Way>,
    /// Downloads with unreported progress, usually a small subset.
    untold: BTreeSet<ManifestHash>,
}

#[derive(Debug)]
struct Way {
    began: Instant,
    told_at: Instant,
    new_bytes: u64,
    all_bytes: u64,
    from: BTreeSet<PeerId>,
}

/// A download's progress since the previous report.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) manifest: ManifestHash,
    pub(super) bytes_per_second: u64,
    /// Peers that sent data.
    pub(super) from: Vec<PeerId>,
}

impl Progress {
    /// Starts tracking a download.
    pub(super) fn begin(&mut self, manifest: ManifestHash, now: Instant) {
        let way = Way { began: now, told_at: now, new_bytes: 0, all_bytes: 0, from: BTreeSet::new() };
        self.ways.entry(manifest).or_insert(way);
    }

    /// Records bytes received from a peer.
    pub(super) fn came(&mut self, manifest: ManifestHash, from: PeerId, bytes: u32) {
        if let Some(way) = self.ways.get_mut(&manifest) {
            self.untold.insert(manifest);
            way.new_bytes += u64::from(bytes);
            way.all_bytes += u64::from(bytes);
            way.from.insert(from);
        }
    }

    /// Stops tracking a download. Returns its duration and the total bytes received.
    pub(super) fn end(&mut self, manifest: ManifestHash, now: Instant) -> (Duration, u64) {
        self.untold.remove(&manifest);
        self.ways.remove(&manifest).map_or((Duration::ZERO, 0), |way| (now - way.began, way.all_bytes))
    }

    /// Returns the time of the next progress report.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.untold.iter().filter_map(|name| self.ways.get(name)).map(|way| way.told_at + TELL_EVERY).min()
    }

    /// Takes the progress reports that are due.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Step> {
        let is_due = |name: &ManifestHash| self.ways.get(name).is_some_and(|way| way.told_at + TELL_EVERY <= now);
        let due: Vec<_> = self.untold.extract_if(.., is_due).collect();
        let step = |manifest: ManifestHash| {
            let way = self.ways.get_mut(&manifest)?;
            let millis = u64::try_from((now - way.told_at).as_millis()).unwrap_or(u64::MAX).max(1);
            let bytes_per_second = std::mem::take(&mut way.new_bytes).saturating_mul(1000) / millis;
            way.told_at = now;
            let from = std::mem::take(&mut way.from).into_iter().collect();
            Some(Step { manifest, bytes_per_second, from })
        };
        due.into_iter().filter_map(step).collect()
    }
}
