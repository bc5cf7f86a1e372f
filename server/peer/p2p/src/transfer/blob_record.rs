//! A peer's record of one blob: its purposes, its readers and its current activity.

use std::sync::Arc;
use std::time::Duration;

use grapevine_blob::damage::Inode;
use grapevine_control::wire::prefetch::Upload;
use shared::content::io::NoSourceReason;
use shared::ids::{FileId, ManifestHash, PeerId};
use shared::wire::update::FileUpdate;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::transfer::access::Readers;

/// Delay before a download is reported as stalled, to allow time for connecting.
pub(super) const STALL_REPORT_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct BlobRecord {
    /// Sorted by [`Purpose::key`]. Empty for a superseded blob that still supplies chunks.
    pub(super) purposes: Vec<Purpose>,
    /// Follows from the purposes, and outlasts the last of them.
    pub(super) readers: Readers,
    /// `None` if idle, as most blobs are.
    pub(super) activity: Option<Box<Activity>>,
}

/// A reason to have a blob.
#[derive(Debug, Clone)]
pub(super) enum Purpose {
    /// The latest version of a file. That of a confidential name has content once its seal is opened.
    Version(Arc<FileUpdate>),
    /// The candidate of a file's staged rollout, which is in no catalogue.
    Candidate(Arc<FileUpdate>),
    /// An upload in progress. Only its client vouches for the hash, so it never shares a blob with another purpose.
    Prefetch(Arc<Prefetch>),
}

#[derive(Debug)]
pub(super) struct Prefetch {
    pub(super) server: PeerId,
    pub(super) upload: Upload,
    /// Stops the origin peer from following the upload.
    pub(super) _follower: DropGuard,
}

impl Purpose {
    pub(super) fn update(&self) -> &FileUpdate {
        match self {
            Self::Version(update) | Self::Candidate(update) => update,
            Self::Prefetch(prefetch) => &prefetch.upload.update,
        }
    }

    /// Returns the update that events about the blob carry. No event reports a prefetch.
    pub(super) fn reported(&self) -> Option<Arc<FileUpdate>> {
        match self {
            Self::Version(update) | Self::Candidate(update) => Some(Arc::clone(update)),
            Self::Prefetch(_) => None,
        }
    }

    /// Returns `None` for a deletion, or an update without content.
    pub(super) fn blob(&self) -> Option<ManifestHash> {
        let update = self.update();
        if update.deleted { None } else { update.content.and(update.manifest) }
    }

    /// A purpose replaces an earlier one with the same key.
    fn key(&self) -> (u8, &FileId) {
        match self {
            Self::Version(update) => (0, &update.file),
            Self::Candidate(update) => (1, &update.file),
            Self::Prefetch(prefetch) => (2, &prefetch.upload.update.file),
        }
    }
}

impl BlobRecord {
    /// Adds or replaces a purpose.
    pub(super) fn add(&mut self, purpose: Purpose) {
        if self.purposes.is_empty() {
            // Allocates no spare capacity, since most blobs have one purpose.
            self.purposes = vec![purpose];
        } else {
            match self.position(&purpose) {
                Ok(index) => drop(self.purposes.splice(index..=index, [purpose])),
                Err(index) => self.purposes.insert(index, purpose),
            }
        }
    }

    pub(super) fn remove(&mut self, purpose: &Purpose) {
        if let Ok(index) = self.position(purpose) {
            self.purposes.remove(index);
        }
    }

    fn position(&self, purpose: &Purpose) -> Result<usize, usize> {
        self.purposes.binary_search_by_key(&purpose.key(), Purpose::key)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.purposes.is_empty() && self.readers == Readers::Everyone && self.activity.is_none()
    }
}

/// The work in progress on a blob.
#[derive(Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Activity {
    /// While a download is pending, the previous versions whose chunks it can reuse.
    pub(super) previous: Option<Vec<ManifestHash>>,
    /// Set once the download does not fit as a whole.
    pub(super) inherited: Option<Inherited>,
    /// Whether a peer has recently offered a chunk of that download.
    pub(super) is_offered: bool,
    /// The chunk with the next header, without which that download cannot place further files.
    pub(super) awaited_chunk: Option<u32>,
    /// Whether a prefetch has every chunk, and its verification waits for a version or candidate.
    pub(super) is_verification_deferred: bool,
    pub(super) stall: Option<Stall>,
    /// When the stall is reported. `None` once it has been.
    pub(super) report_at: Option<Instant>,
    /// The end of the pause after a disk error or, at the origin peer, after an attempt to cache the blob.
    pub(super) retry_at: Option<Instant>,
    pub(super) missing: Option<Missing>,
    /// Whether the origin peer is downloading the blob from shared storage.
    pub(super) is_caching: bool,
    /// Whether a disk job is rechecking or checkpointing the blob.
    pub(super) is_busy: bool,
}

/// The bytes of a download that need no space, because they stay in the packs of its previous version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Inherited {
    pub(super) bytes: u64,
    /// Until the manifest is known, `bytes` is an upper bound.
    pub(super) is_exact: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    NoSpace,
    NoSource(NoSourceReason),
}

/// Why a blob cannot be served from the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    /// The origin peer waits for the server's store to add it.
    Awaited,
    /// This file has the blob's name, and must be replaced.
    Corrupt(Inode),
}

/// A set of blobs that can be listed without visiting the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum List {
    Prefetched,
    Downloading,
    Offered,
    NoSpace,
    NoSource,
    Missing,
    Busy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    ReportStall,
    Retry,
}

impl Activity {
    /// A stall is reported once, and again when its cause moves to or from the disk.
    pub(super) fn set_stall(&mut self, stall: Option<Stall>, now: Instant) {
        let is_disk_problem = |stall: Option<Stall>| stall.map(|stall| stall == Stall::NoSpace);
        if stall.is_none() {
            self.report_at = None;
        } else if is_disk_problem(stall) != is_disk_problem(self.stall) {
            self.report_at.get_or_insert(now + STALL_REPORT_DELAY);
        }
        self.stall = stall;
    }

    /// Ends the pending download. Returns its previous versions.
    pub(super) fn take_previous(&mut self) -> Vec<ManifestHash> {
        self.is_offered = false;
        self.inherited = None;
        self.awaited_chunk = None;
        self.previous.take().unwrap_or_default()
    }

    /// Ends a prefetch's download, but not its previous version, which another download may need. Returns whether every
    /// chunk had arrived.
    pub(super) fn leave_prefetch(&mut self) -> bool {
        self.take_previous();
        std::mem::take(&mut self.is_verification_deferred)
    }

    /// Returns each list, and whether this activity puts the blob on it.
    pub(super) fn lists(&self) -> [(List, bool); 6] {
        [
            (List::Downloading, self.previous.is_some()),
            (List::Offered, self.is_offered),
            (List::NoSpace, self.stall == Some(Stall::NoSpace)),
            (List::NoSource, matches!(self.stall, Some(Stall::NoSource(_)))),
            (List::Missing, self.missing.is_some()),
            (List::Busy, self.is_busy),
        ]
    }

    pub(super) fn timers(&self) -> [(Timer, Option<Instant>); 2] {
        [(Timer::ReportStall, self.report_at), (Timer::Retry, self.retry_at)]
    }
}
