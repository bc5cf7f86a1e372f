//! Repairs the server's missing or corrupt blobs by downloading verified copies from peers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Cursor;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt as _, pin_mut};
use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::backoff::Backoff;
use shared::ids::{ContentHash, ManifestHash, PeerId};
use shared::rng::Rng;
use shared::wire::directory;
use shared::wire::labels::Labels;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::transfer::blob_client::{self, BlobClient, BlobClientError};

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
    #[error("failed to store the downloaded blob")]
    Store(#[from] StoreError),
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
        loop {
            sleep(POLL_INTERVAL).await;
            let bad = self.store.bad_contents();
            self.failed.retain(|content, _| bad.contains(content));
            for content in bad {
                if self.failed.get(&content).is_none_or(|(_, at)| *at <= Instant::now()) && !self.repair(content).await
                {
                    if let Err(error) = self.store.repair_failed(content).await {
                        debug!(%content, "failed to prune the versions of a missing blob: {}", explain(&error));
                    }
                    let (attempts, at) = self.failed.entry(content).or_insert((0, Instant::now()));
                    *at = Instant::now() + BACKOFF.delay(*attempts, &mut self.rng);
                    *attempts = attempts.saturating_add(1);
                }
            }
        }
    }

    /// Tries each reachable peer in turn. Returns whether the blob was repaired.
    async fn repair(&self, content: ContentHash) -> bool {
        let Ok(Some(manifest)) = self.store.manifest_of(content).await else { return false };
        let Ok(readers) = self.store.readers_of_content(content).await else { return false };
        let peers = self.hub.read(|overview| overview.reachable().collect::<Vec<_>>());
        for (peer, addr) in peers {
            match self.fetch(manifest, &readers, peer, addr).await {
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

    async fn fetch(
        &self,
        manifest: ManifestHash,
        readers: &[Labels],
        peer: PeerId,
        addr: SocketAddr,
    ) -> Result<(), RepairError> {
        let query = async {
            let client = BlobClient::open(addr, peer, &blob_client::client_identity(&self.cluster)?).await?;
            let mut client = client.cleared_for(readers)?;
            let manifest = client.manifest(manifest).await?;
            let is_complete = client.held_bytes(&manifest).await? == manifest.size_bytes();
            if is_complete { Ok((client, manifest)) } else { Err(BlobClientError::Lacks) }
        };
        let timed_out = |_elapsed| BlobClientError::Unreachable("timed out waiting for a response".to_owned());
        let (client, manifest) = timeout(RESPONSE_TIMEOUT, query).await.map_err(timed_out)??;
        let mut incoming = self.store.receive(manifest.size_bytes()).await?;
        let chunks = client.read(manifest);
        pin_mut!(chunks);
        let mut is_directory = None;
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            is_directory.get_or_insert_with(|| directory::is_directory(&mut Cursor::new(&chunk)).unwrap_or_default());
            incoming.write(chunk).await.map_err(StoreError::from)?;
        }
        let blob = incoming.finish().await.map_err(StoreError::from)?;
        self.store.set_recovered_kind(blob.hash, is_directory.unwrap_or_default()).await?;
        Ok(self.store.bring_back(blob).await?)
    }
}
