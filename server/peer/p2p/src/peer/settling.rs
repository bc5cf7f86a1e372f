//! Waits until a peer has caught up with the overlay and has finished with every file, for `peer --once` and
//! readiness probes.

use std::sync::Arc;
use std::time::Duration;

use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_status::Disk;
use shared::ids::{FileId, Version};
use tokio::time::sleep;

use crate::peer::PeerHandle;
use crate::peer::actor::Command;
use crate::peer::status::tracker::Tracker;
use crate::transfer::zoning::Zoning;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The files that a peer has not completed.
#[derive(Debug, Default)]
pub struct Unfinished {
    /// Number of files that are being downloaded, exported or deployed.
    pub in_progress: usize,
    /// Files whose latest attempt failed, each with the reason.
    pub failed: Vec<(FileId, String)>,
}

impl PeerHandle {
    /// Waits until the peer has neighbours and has had the same catalogue as each of them.
    pub async fn caught_up(&self) {
        while !self.has_caught_up().await {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether [`Self::caught_up`] would complete now.
    pub async fn has_caught_up(&self) -> bool {
        let Some(response) = self.request(Command::HasCaughtUp) else { return false };
        response.await == Ok(true)
    }

    /// Waits until no file is in progress. Returns immediately for a peer that does not report its status.
    pub async fn settled(&self) {
        while self.unfinished().in_progress > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn unfinished(&self) -> Unfinished {
        self.status().unfinished()
    }

    pub fn status(&self) -> PeerStatus {
        PeerStatus(self.tracker.clone())
    }
}

/// Reads the status that a peer reports to servers. Empty for a peer that does not report.
#[derive(Debug, Clone)]
pub struct PeerStatus(Option<Arc<Tracker>>);

impl PeerStatus {
    pub fn unfinished(&self) -> Unfinished {
        let (in_progress, failed) = self.0.as_ref().map_or_default(|tracker| tracker.unfinished());
        Unfinished { in_progress, failed }
    }

    /// Removes a file from [`Self::backlog`].
    pub fn excuse(&self, file: &FileId) {
        self.0.iter().for_each(|tracker| tracker.finish_backlog(file, Version(u64::MAX)));
    }

    /// Like [`Self::unfinished`], but ignores the versions that arrive after the first call.
    pub fn backlog(&self) -> Unfinished {
        let (in_progress, failed) = self.0.as_ref().map_or_default(|tracker| tracker.backlog());
        Unfinished { in_progress, failed }
    }

    pub fn active_conditions(&self) -> Vec<ConditionCode> {
        self.0.as_ref().map_or_default(|tracker| tracker.conditions())
    }

    /// Counts the servers that list the peer as online.
    pub fn servers(&self) -> usize {
        self.0.as_ref().map_or(0, |tracker| tracker.accepted_by.lock().len())
    }

    pub fn zoning(&self) -> Arc<Zoning> {
        self.0.as_ref().map_or_default(|tracker| Arc::clone(&tracker.zoning))
    }

    /// Measures the file systems that hold releases. Blocking.
    pub fn deployment_disks(&self) -> Vec<Disk> {
        self.0.as_ref().map_or_default(|tracker| tracker.deployment_disks())
    }
}
