//! Measures the file systems that a peer writes to.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::{Blocking, spawn_blocking};
use grapevine_control::wire::deploy_status::Disk;
use grapevine_deploy::results::ExportResults;
use shared::wire::status::MAX_ITEMS;
use tokio::time::timeout;

const DATA: &str = "data";
const EXPORT: &str = "export";
/// Free space is reported again once it has changed by one part in this many.
const PRECISION: u64 = 100;
/// Time to wait for the file systems, so that a hung disk does not stop heartbeats.
const TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Directories {
    pub(super) data: Option<PathBuf>,
    pub(super) export: Option<PathBuf>,
    pub(super) deployments: Option<ExportResults>,
}

impl Directories {
    /// Blocking.
    fn disks(&self) -> Vec<Disk> {
        let own = [(DATA, &self.data), (EXPORT, &self.export)];
        let own = own.into_iter().filter_map(|(label, dir)| measure(label.to_owned(), dir.as_ref()?));
        own.chain(self.deployment_disks()).take(MAX_ITEMS).collect()
    }

    /// Lists each file system once, under the first deployment on it. Blocking.
    pub(super) fn deployment_disks(&self) -> impl Iterator<Item = Disk> {
        let mut devices = BTreeSet::new();
        self.deployments.iter().flat_map(ExportResults::directories).zip(1..).filter_map(move |(dir, number)| {
            let (dir, found) = dir.ancestors().find_map(|dir| Some((dir, dir.metadata().ok()?)))?;
            devices.insert(found.dev()).then(|| measure(format!("deployment-{number}"), dir))?
        })
    }
}

fn measure(directory: String, path: &Path) -> Option<Disk> {
    let disk = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some(Disk { directory, free_bytes: bytes(disk.f_bavail), size_bytes: bytes(disk.f_blocks) })
}

/// Measures repeatedly, with at most one measurement in flight.
pub(super) struct DiskMonitor {
    directories: Arc<Directories>,
    in_flight: Option<Blocking<Vec<Disk>>>,
    pub(super) disks: Vec<Disk>,
}

impl DiskMonitor {
    pub(super) fn new(directories: Arc<Directories>) -> Self {
        Self { directories, in_flight: None, disks: Vec::new() }
    }

    /// Keeps the previous values if a disk is slow or the change is insignificant.
    pub(super) async fn measure(&mut self) {
        if self.directories.data.is_none() {
            return;
        }
        let directories = Arc::clone(&self.directories);
        let task = self.in_flight.get_or_insert_with(|| spawn_blocking(move || directories.disks()));
        let Ok(measured) = timeout(TIMEOUT, task).await else { return };
        self.in_flight = None;
        let measured = measured.unwrap_or_default();
        let is_close = |(old, new): (&Disk, &Disk)| {
            old.directory == new.directory && old.free_bytes.abs_diff(new.free_bytes) <= old.free_bytes / PRECISION
        };
        if measured.len() != self.disks.len() || !self.disks.iter().zip(&measured).all(is_close) {
            self.disks = measured;
        }
    }

    /// Returns the free space of the fullest disk. Some file systems report no size.
    pub(super) fn least_free_bytes(&self) -> Option<u64> {
        self.disks.iter().filter(|disk| disk.size_bytes > 0).map(|disk| disk.free_bytes).min()
    }
}
