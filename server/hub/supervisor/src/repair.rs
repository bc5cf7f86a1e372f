//! Repairs the server's missing or corrupt blobs from its other versions and from peers, chunk by chunk.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{TryStreamExt as _, stream};
use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_net::pki::Cluster;
use grapevine_p2p::transfer::blob_client::{self, BlobClient, BlobClientError};
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::salvage::Salvage;
use shared::backoff::Backoff;
use shared::content::manifest::Manifest;
use shared::ids::{ContentHash, ManifestHash, PeerId};
use shared::rng::Rng;
use shared::wire::labels::Labels;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

/// Interval between checks for blobs that need repair.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff when no peer has a blob. A peer that has it may join later.
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(5), longest: Duration::from_mins(10) };
/// Time for a peer to send the manifest and confirm that it has the whole blob. Allows 4 MiB at 140 kB/s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum RepairError {
    #[error(transparent)]
    Peer(#[from] BlobClientError),
    #[error("failed to store the repaired blob")]
    Store(#[from] StoreError),
}

pub fn start(store: Store, hub: Hub, cluster: Cluster, tasks: &Tasks) {
    tasks.spawn(run(store, hub, cluster, tasks.token().clone()));
}

/// Repairs blobs from the peers known to `hub` until `token` is cancelled.
pub async fn run(store: Store, hub: Hub, cluster: Cluster, token: CancellationToken) {
    let rng = Rng::from_seed(getrandom::u64().unwrap_or_default());
    let repairer = Repairer { store, hub, cluster, failed: BTreeMap::new(), rng };
    token.run_until_cancelled_owned(Box::pin(repairer.watch())).await;
}

struct Repairer {
    store: Store,
    hub: Hub,
    cluster: Cluster,
    /// Attempt count and next retry time of each blob that could not be repaired.
    failed: BTreeMap<ContentHash, (u32, Instant)>,
    rng: Rng,
}

impl Repairer {
    async fn watch(mut self) -> Infallible {
        let mut known = Vec::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let bad = self.store.bad_contents();
            // A blob that was repaired in any way may have the chunks that other versions lack.
            if known.iter().any(|content| !bad.contains(content)) {
                self.failed.clear();
            }
            for &content in &bad {
                if self.failed.get(&content).is_none_or(|(_, at)| *at <= Instant::now()) && !self.repair(content).await
                {
                    self.postpone(content).await;
                }
            }
            known = bad;
        }
    }

    async fn postpone(&mut self, content: ContentHash) {
        if let Err(error) = self.store.repair_failed(content).await {
            debug!(%content, "failed to prune the versions of a missing blob: {}", explain(&error));
        }
        let (attempts, at) = self.failed.entry(content).or_insert((0, Instant::now()));
        *at = Instant::now() + BACKOFF.delay(*attempts, &mut self.rng);
        *attempts = attempts.saturating_add(1);
    }

    /// Tries the server's own data, and then each reachable peer in turn. Returns whether the blob was repaired.
    async fn repair(&self, content: ContentHash) -> bool {
        let mut salvage = None;
        // This reads the whole blob, so a retry does it only once a peer can help.
        if !self.failed.contains_key(&content) {
            match self.repair_locally(content, &mut salvage).await {
                Ok(true) => {
                    info!(%content, "repaired a missing or corrupt blob from other versions");
                    return true;
                }
                Ok(false) => {}
                Err(error) => debug!(%content, "failed to repair a blob from other versions: {}", explain(&error)),
            }
        }
        let Ok(Some(manifest)) = self.store.manifest_of(content).await else { return false };
        let Ok(readers) = self.store.readers_of_content(content).await else { return false };
        let peers = self.hub.read(|overview| overview.reachable().collect::<Vec<_>>());
        for (peer, addr) in peers {
            match self.fetch(manifest, &readers, (peer, addr), &mut salvage).await {
                Ok(()) => {
                    info!(%content, "repaired a missing or corrupt blob from peer {}", peer.short());
                    return true;
                }
                Err(error) => {
                    debug!(%content, "failed to repair a blob from peer {}: {}", peer.short(), explain(&error));
                }
            }
        }
        false
    }

    async fn repair_locally(&self, content: ContentHash, salvage: &mut Option<Salvage>) -> Result<bool, StoreError> {
        let Some(manifest) = self.store.manifest_of_bad(content).await? else { return Ok(false) };
        let salvage = salvage.insert(self.store.salvage(manifest).await?);
        if salvage.missing().count() > 0 {
            return Ok(false);
        }
        salvage.complete(stream::empty()).await.map(|()| true)
    }

    async fn fetch(
        &self,
        name: ManifestHash,
        readers: &[Labels],
        peer: (PeerId, SocketAddr),
        salvage: &mut Option<Salvage>,
    ) -> Result<(), RepairError> {
        let salvage = if let Some(salvage) = salvage {
            salvage
        } else {
            // The connection would not outlast the reading of a large blob.
            let (_, manifest) = self.connect(name, readers, peer).await?;
            salvage.insert(self.store.salvage(manifest).await?)
        };
        let (client, manifest) = self.connect(name, readers, peer).await?;
        salvage.complete(client.read_chunks(manifest, salvage.missing()).err_into()).await
    }

    /// Fails unless the peer has the whole blob.
    async fn connect(
        &self,
        manifest: ManifestHash,
        readers: &[Labels],
        (peer, addr): (PeerId, SocketAddr),
    ) -> Result<(BlobClient, Manifest), BlobClientError> {
        let query = async {
            let client = BlobClient::open(addr, peer, &blob_client::client_identity(&self.cluster)?).await?;
            let mut client = client.cleared_for(readers)?;
            let manifest = client.manifest(manifest).await?;
            let is_complete = client.held_bytes(&manifest).await? == manifest.size_bytes();
            if is_complete { Ok((client, manifest)) } else { Err(BlobClientError::Lacks) }
        };
        let timed_out = |_elapsed| BlobClientError::Unreachable("timed out waiting for a response".to_owned());
        timeout(RESPONSE_TIMEOUT, query).await.map_err(timed_out)?
    }
}
