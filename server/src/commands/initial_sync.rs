//! Keeps a standalone peer not ready until it has synchronised once.

use std::time::Duration;

use grapevine_api::monitor::Monitor;
use grapevine_deploy::deploy::Deployer;
use grapevine_p2p::peer::PeerHandle;
use tokio::time::sleep;

use crate::commands::once::{self, OnceError};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Updates `monitor` until `peer --once` would succeed, or fail only where an earlier release is serving. Later updates do
/// not affect readiness, or each rollout would take every machine out of its load balancer at once.
pub(super) async fn follow(peer: &PeerHandle, has_contacts: bool, deployer: Option<&Deployer>, monitor: &Monitor) {
    monitor.set_waiting(Some("waiting for a neighbour's catalogue"));
    while !(peer.has_caught_up().await || (!has_contacts && knows_no_address(peer).await)) {
        sleep(POLL_INTERVAL).await;
    }
    if let Some(deployer) = deployer {
        deployer.set_caught_up();
    }
    // Files that arrive from now on are ignored, or a busy overlay would keep the peer from ever being ready.
    let backlog = || {
        for file in deployer.into_iter().flat_map(Deployer::deferred) {
            peer.status().excuse(&file);
        }
        let mut files = peer.status().backlog();
        files.failed.retain(|(file, _)| !deployer.is_some_and(|deployer| deployer.is_serving(file)));
        files
    };
    while let Err(error) = once::judge(backlog(), &[], deployer, Duration::ZERO) {
        monitor.set_waiting(Some(match error {
            OnceError::Failed { .. } => "a download, export, hook or deployment failed",
            OnceError::UnknownName(_) => "a deployed name has not been published",
            _ => "downloading, exporting or deploying files",
        }));
        sleep(POLL_INTERVAL).await;
    }
    monitor.set_waiting(None);
}

/// The first peer of an overlay has nothing to synchronise with.
async fn knows_no_address(peer: &PeerHandle) -> bool {
    let Some(response) = peer.describe() else { return false };
    response.await.is_ok_and(|state| state.known_addresses == 0 && state.links.is_empty())
}
