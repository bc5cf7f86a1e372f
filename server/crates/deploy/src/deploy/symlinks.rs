//! Watches the symlinks of all deployments from one task.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::deploy::Deployer;
use crate::deploy::releases::linked_release;

const SCAN_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Observation {
    /// The release that the symlink names, or why it names none.
    release: Result<Option<OsString>, String>,
    exists: bool,
}

impl Observation {
    /// Blocking.
    pub(super) fn of(link: &Path) -> Self {
        Self { release: linked_release(link).map_err(|error| error.to_string()), exists: link.exists() }
    }

    pub(super) fn leads_somewhere(&self) -> bool {
        self.exists
    }
}

/// Wakes each worker whose symlink differs from what it saw last.
pub(super) async fn watch(deployer: Arc<Deployer>, links: Arc<[PathBuf]>) {
    loop {
        sleep(SCAN_INTERVAL).await;
        let links = Arc::clone(&links);
        let observe = move || links.iter().map(|link| Observation::of(link)).collect::<Vec<_>>();
        for (index, found) in spawn_blocking(observe).await.unwrap_or_default().iter().enumerate() {
            if deployer.statuses.lock().link(index) != Some(found) {
                deployer.candidates.lock().wake(index);
            }
        }
    }
}
