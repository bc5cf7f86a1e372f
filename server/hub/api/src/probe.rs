//! Queries peers over content connections, for the facts that status reports do not provide.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use grapevine_p2p::transfer::blob_client::{self, BlobClient, BlobClientError};
use grapevine_storage::store::metadata::FileRecord;
use shared::content::manifest::Manifest;
use shared::ids::PeerId;
use shared::wire::labels::Labels;
use tokio::time::{Instant, timeout, timeout_at};

use crate::AppState;
use crate::error::ApiError;

/// Peers that do not respond within this time are reported as `silent`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
/// Time for peers to verify a blob and sign. Below the usual timeouts of proxies.
pub(crate) const RECEIPT_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_CONCURRENT_QUERIES: usize = 256;

pub(crate) struct PeerResponses<T> {
    /// Responses received in time. The value is `None` if the peer lacks the blob.
    pub(crate) responses: Vec<(PeerId, SocketAddr, Option<T>)>,
    /// Number of peers queried.
    pub(crate) asked: usize,
    /// Number of peers that failed or timed out.
    pub(crate) silent: usize,
}

/// Returns the labels that a peer needs to be asked about `file`, because a query has the hash of its manifest.
pub(crate) async fn selector(state: &AppState, file: &FileRecord) -> Result<[Labels; 1], ApiError> {
    Ok([state.store.readers(file.id.clone()).await?.unwrap_or_default()])
}

/// Queries `peers` about `file` concurrently, for at most `limit` in total and [`TIMEOUT`] per connection attempt.
pub(crate) async fn query_all<T, Answer>(
    state: &AppState,
    file: &FileRecord,
    peers: Vec<(PeerId, SocketAddr)>,
    limit: Duration,
    query: impl Fn(BlobClient) -> Answer,
) -> Result<PeerResponses<T>, ApiError>
where
    Answer: Future<Output = Result<T, BlobClientError>>,
{
    let selector = selector(state, file).await?;
    let deadline = Instant::now() + limit;
    let (asked, identity) = (peers.len(), blob_client::client_identity(state.swarm.cluster())?);
    let responses = stream::iter(peers).map(async |(peer, addr)| {
        let response = async {
            let opened = timeout(TIMEOUT, BlobClient::open(addr, peer, &identity)).await;
            let client = opened.map_err(|elapsed| BlobClientError::Unreachable(elapsed.to_string()))??;
            query(client.cleared_for(&selector)?).await
        };
        match timeout_at(deadline, response).await.ok()? {
            Err(BlobClientError::Lacks) => Some((peer, addr, None)),
            response => Some((peer, addr, Some(response.ok()?))),
        }
    });
    let responses: Vec<_> =
        responses.buffer_unordered(MAX_CONCURRENT_QUERIES).filter_map(async |response| response).collect().await;
    let silent = asked - responses.len();
    Ok(PeerResponses { responses, asked, silent })
}

/// Queries how many verified bytes of a blob each of `peers` has.
pub(crate) async fn held_bytes(
    state: &AppState,
    file: &FileRecord,
    peers: Vec<(PeerId, SocketAddr)>,
    manifest: &Manifest,
) -> Result<PeerResponses<u64>, ApiError> {
    query_all(state, file, peers, TIMEOUT, |mut client| async move { client.held_bytes(manifest).await }).await
}
