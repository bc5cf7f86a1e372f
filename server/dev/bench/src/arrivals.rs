//! Records when each node in this process receives each update.
//!
//! Delivery counts go to a file shared by all processes. Recording costs one clock read per delivery and an occasional
//! 8-byte write.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::os;
use parking_lot::Mutex;

use crate::procfs::now_ns;
use crate::update_ids::{Arrival, VERSION_FILES};

/// Size of a node's counter in the progress file, in bytes.
const SLOT_BYTES: u64 = 8;
/// Deliveries between counter writes. A delivery also triggers a write if the last one is over 1 ms old.
const WRITE_EVERY: u64 = 8;
const MILLISECOND_NS: u64 = 1_000_000;

/// Per-node delivery counters, shared between processes.
#[derive(Debug)]
pub(crate) struct Progress {
    file: File,
    nodes: usize,
}

impl Progress {
    /// Creates the counters in a memfd, so that even a killed run leaves no file behind.
    pub(crate) fn new(nodes: usize) -> io::Result<Self> {
        let file = os::create_in_memory("grapevine-bench")?;
        file.set_len(slot_offset(nodes))?;
        Ok(Self { file, nodes })
    }

    /// The path at which child processes open the inherited memfd.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }

    /// Opens the counters created by the parent process.
    pub(crate) fn open(path: &Path, nodes: usize) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        Ok(Self { file, nodes })
    }

    /// Returns the number of updates each node has received.
    pub(crate) fn read(&self) -> io::Result<Vec<u64>> {
        let mut bytes = vec![0; usize::try_from(slot_offset(self.nodes)).unwrap_or(0)];
        self.file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes.as_chunks().0.iter().map(|count| u64::from_le_bytes(*count)).collect())
    }

    fn write(&self, node: usize, count: u64) {
        // A failed write only delays readers. Results come from the timestamps.
        drop(self.file.write_all_at(&count.to_le_bytes(), slot_offset(node)));
    }
}

fn slot_offset(node: usize) -> u64 {
    u64::try_from(node).unwrap_or(u64::MAX).saturating_mul(SLOT_BYTES)
}

/// The delivery timestamps of one node.
#[derive(Debug)]
pub(crate) struct Arrivals {
    node: usize,
    progress: Arc<Progress>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Delivery time in nanoseconds, indexed by update; 0 if not yet delivered.
    times: Vec<u64>,
    /// Latest received version of each file whose delivery times are not recorded.
    versions: Vec<usize>,
    /// Number of updates published without recording delivery times, inferred from the versions received.
    untimed: usize,
    count: u64,
    written_ns: u64,
}

impl Inner {
    /// Records a delivery. Returns `false` for a duplicate or out-of-range update.
    fn record(&mut self, update: usize, now_ns: u64) -> bool {
        let Some(time) = self.times.get_mut(update).filter(|time| **time == 0) else { return false };
        *time = now_ns;
        self.count += 1;
        true
    }

    fn record_version(&mut self, file: usize, version: usize) {
        if let Some(known) = self.versions.get_mut(file) {
            *known = version.max(*known);
        }
        let updates = version.saturating_sub(1) * VERSION_FILES + file + 1;
        self.count += u64::try_from(updates.saturating_sub(self.untimed)).unwrap_or(0);
        self.untimed = updates.max(self.untimed);
    }
}

impl Arrivals {
    /// Creates an empty record with capacity for `updates` deliveries.
    pub(crate) fn new(node: usize, updates: usize, progress: Arc<Progress>) -> Self {
        Self { node, progress, inner: Mutex::new(Inner { times: vec![0; updates], ..Inner::default() }) }
    }

    /// Records the delivery of an update at the current time, ignoring duplicates.
    pub(crate) fn delivered(&self, update: usize) {
        self.arrived(&Arrival::Update { base: update, stride: 0, version: 1 });
    }

    /// Records the delivery of a file version, ignoring preloaded files.
    pub(crate) fn arrived(&self, arrival: &Arrival) {
        match *arrival {
            Arrival::Update { base, stride, version } => self.record(|inner, now_ns| {
                let mut updates = (0..version).rev().map(|round| base + round * stride);
                while updates.next().is_some_and(|update| inner.record(update, now_ns)) {}
            }),
            Arrival::Untimed { file, version } => self.record(|inner, _now| {
                inner.versions.resize(VERSION_FILES, 0);
                inner.record_version(file, version);
            }),
            Arrival::Preloaded => {}
        }
    }

    fn record(&self, apply: impl FnOnce(&mut Inner, u64)) {
        let mut inner = self.inner.lock();
        let (now_ns, before) = (now_ns(), inner.count);
        apply(&mut inner, now_ns);
        let write = inner.count / WRITE_EVERY > before / WRITE_EVERY || now_ns - inner.written_ns > MILLISECOND_NS;
        if write {
            inner.written_ns = now_ns;
        }
        let count = inner.count;
        drop(inner);
        if write {
            self.progress.write(self.node, count);
        }
    }

    /// Counts the files that are missing or stale on this node, given that `updates` untimed updates were published.
    pub(crate) fn stale_files(&self, updates: usize) -> usize {
        let inner = self.inner.lock();
        let last = |file: usize| updates.saturating_sub(file).div_ceil(VERSION_FILES);
        (0..VERSION_FILES).filter(|file| inner.versions.get(*file).copied().unwrap_or(0) < last(*file)).count()
    }

    /// Returns the delivery times of a range of updates in nanoseconds, with 0 for undelivered updates.
    pub(crate) fn times(&self, first: usize, count: usize) -> Vec<u64> {
        let inner = self.inner.lock();
        self.progress.write(self.node, inner.count);
        inner.times.iter().skip(first).take(count).copied().collect()
    }
}
