//! Supplies a server's roster with information that is not in status reports: the overlay's file versions, the census,
//! and the liveness of peers that are too old to report.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use grapevine_fleet::Fleet;
use grapevine_net::pki::Cluster;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::signatures::Verifier;
use shared::gossip::stats::Stats;
use shared::gossip::trust::Trust;
use shared::wire::event::PeerState;
use shared::wire::fleet::MachineState;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tracing::warn;

use crate::peer::PeerError;
use crate::peer::observer::{Observer, PeerEndpoint, Restriction};
use crate::transfer::blob_client::{BlobClient, BlobClientError, client_identity};

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_PROBES: usize = 64;

impl Observer for Fleet {
    fn started(&self, _at: PeerEndpoint, catalogue: &Catalogue) {
        self.load_catalogue(catalogue);
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        self.learn(at.peer, event);
    }

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        self.learn_readers(update, restriction.map(|restriction| restriction.seal.readers.clone()));
    }

    fn trust_changed(&self, verifier: &Arc<dyn Verifier>) {
        self.set_trust(Trust::new(Arc::clone(verifier)));
    }

    fn signed(&self, signed: &SignedUpdate) {
        self.learn_signed(signed);
    }
}

/// Periodically opens a transfer connection to each legacy peer.
pub(crate) async fn probe_legacy_peers(fleet: Fleet, cluster: Cluster) {
    let identity = match client_identity(&cluster) {
        Ok(identity) => identity,
        Err(error) => return warn!("[Fleet] cannot probe legacy peers: {error}"),
    };
    let (fleet, identity) = (&fleet, &identity);
    loop {
        let peers = [MachineState::Online, MachineState::Offline].map(|state| fleet.legacy_peers_in(state)).concat();
        let probe = |(peer, addr)| async move {
            let stores_content = match BlobClient::open(addr, peer, identity).await {
                Ok(_) => Some(true),
                Err(BlobClientError::Lacks) => Some(false),
                Err(_) => None,
            };
            fleet.probed(peer, stores_content);
        };
        stream::iter(peers).for_each_concurrent(MAX_CONCURRENT_PROBES, probe).await;
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}
