//! Transfer events for observers, and download progress tracking.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grapevine_blob::damage::Inode;
use grapevine_deploy::deploy::destination::Destination;
use shared::content::io::SourceFault;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

/// Minimum interval between progress events for one blob.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

pub(super) const NO_SPACE: &str = "not enough disk space or quota";

/// A download that is stalled, and will be retried.
#[derive(Debug, Clone)]
pub struct Stalled {
    pub cause: Cause,
    /// Describes the cause and its remedy.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// This machine's disk is full or has failed, which no other peer can resolve.
    Disk,
    NoSource,
    /// The stored blob was lost, and is downloaded again.
    Lost,
}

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
    Left { peer: PeerId, fault: SourceFault },
    /// Downloads cannot reach a source, or get nothing from it, with the cause and remedy. `None` on recovery.
    Unreachable(Option<String>),
}

#[derive(Clone)]
pub(crate) struct Reporter(pub Arc<dyn Fn(ContentEvent) + Send + Sync>);

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reporter")
    }
}

type FindDestination = dyn Fn(&FileUpdate) -> Option<Destination> + Send + Sync;
type ReportStall = dyn Fn(&Arc<FileUpdate>, &Stalled) + Send + Sync;
type RequestRoom = dyn Fn(&FileUpdate, u64, Option<u64>) + Send + Sync;

/// Receives the events of a transfer task.
pub(crate) struct Listeners {
    pub(crate) reporter: Reporter,
    /// Receives the events about candidates instead, which must not be exported or listed.
    pub(crate) candidate_reporter: Reporter,
    pub(crate) stalled: Box<ReportStall>,
    pub(crate) candidate_stalled: Box<ReportStall>,
    /// Returns where a download is to be deployed.
    pub(crate) destination: Box<FindDestination>,
    /// Receives the number of bytes that a download needs, if they do not fit.
    pub(crate) request_room: Box<RequestRoom>,
}

impl fmt::Debug for Listeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listeners")
    }
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    downloads: BTreeMap<ManifestHash, Download>,
    /// Downloads with unreported progress, usually a small subset.
    unreported: BTreeSet<ManifestHash>,
}

#[derive(Debug)]
struct Download {
    started_at: Instant,
    reported_at: Instant,
    new_bytes: u64,
    total_bytes: u64,
    from: BTreeSet<PeerId>,
}

/// A download's progress since the previous report.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProgressReport {
    pub(super) manifest: ManifestHash,
    pub(super) bytes_per_second: u64,
    /// Peers that sent data.
    pub(super) from: Vec<PeerId>,
}

impl Progress {
    pub(super) fn begin(&mut self, manifest: ManifestHash, now: Instant) {
        let download =
            Download { started_at: now, reported_at: now, new_bytes: 0, total_bytes: 0, from: BTreeSet::new() };
        self.downloads.entry(manifest).or_insert(download);
    }

    pub(super) fn record(&mut self, manifest: ManifestHash, from: PeerId, bytes: u32) {
        if let Some(download) = self.downloads.get_mut(&manifest) {
            self.unreported.insert(manifest);
            download.new_bytes += u64::from(bytes);
            download.total_bytes += u64::from(bytes);
            download.from.insert(from);
        }
    }

    /// Stops tracking a download. Returns its duration and the total bytes received.
    pub(super) fn end(&mut self, manifest: ManifestHash, now: Instant) -> (Duration, u64) {
        self.unreported.remove(&manifest);
        self.downloads
            .remove(&manifest)
            .map_or((Duration::ZERO, 0), |download| (now - download.started_at, download.total_bytes))
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.unreported
            .iter()
            .filter_map(|name| self.downloads.get(name))
            .map(|download| download.reported_at + REPORT_INTERVAL)
            .min()
    }

    pub(super) fn due(&mut self, now: Instant) -> Vec<ProgressReport> {
        let is_due = |name: &ManifestHash| {
            self.downloads.get(name).is_some_and(|download| download.reported_at + REPORT_INTERVAL <= now)
        };
        let due: Vec<_> = self.unreported.extract_if(.., is_due).collect();
        let report = |manifest: ManifestHash| {
            let download = self.downloads.get_mut(&manifest)?;
            let millis = u64::try_from((now - download.reported_at).as_millis()).unwrap_or(u64::MAX).max(1);
            let bytes_per_second = std::mem::take(&mut download.new_bytes).saturating_mul(1000) / millis;
            download.reported_at = now;
            let from = std::mem::take(&mut download.from).into_iter().collect();
            Some(ProgressReport { manifest, bytes_per_second, from })
        };
        due.into_iter().filter_map(report).collect()
    }
}
