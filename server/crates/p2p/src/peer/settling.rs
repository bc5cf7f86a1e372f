//! Waits until a peer has caught up with the overlay and has finished with every file, for `peer --once`.

use std::time::Duration;

use shared::ids::FileId;
use tokio::time::sleep;

use crate::peer::PeerHandle;
use crate::peer::actor::Command;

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
        loop {
            if let Some(response) = self.request(Command::HasCaughtUp)
                && response.await == Ok(true)
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until no file is in progress. Returns immediately for a peer that does not report its status.
    pub async fn settled(&self) {
        while self.unfinished().in_progress > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn unfinished(&self) -> Unfinished {
        let (in_progress, failed) = self.tracker.as_ref().map(|tracker| tracker.unfinished()).unwrap_or_default();
        Unfinished { in_progress, failed }
    }
}
