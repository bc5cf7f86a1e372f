//! A client that queries or downloads a blob from one specific peer, without falling back to others.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use grapevine_base::error_chain::explain;
use grapevine_base::throttle::Throttle;
use grapevine_net::connection::bulk::Bulk;
use grapevine_net::connection::{Connection, HELLO_TIMEOUT};
use grapevine_net::dial::Resolver;
use grapevine_net::pki::Cluster;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::Credentials;
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::ids::{ChunkHash, ClusterName, ManifestHash, PeerId};
use shared::wire::content::frame::encode;
use shared::wire::content::{ContentMessage, Held, MAX_ASKED_PAGES, MAX_RUNS, Run};
use shared::wire::labels::Labels;
use shared::wire::manifest::ManifestError;
use shared::wire::receipts::Receipt;
use shared::wire::seal::Opening;
use tokio::time::timeout;

use crate::fault_injection::InjectedFaults;
use crate::transfer::connecting::{receive_hello, send_hello};
use crate::transfer::recv_buffer::RecvBuffer;
use crate::transfer::session::{LinkError, Role, hello};

/// Target size of one chunk request. Below a peer's limit on outstanding bytes.
const REQUEST_BYTES: u32 = 2 << 20;

/// Timeout for one chunk. Allows 1 MiB at 35 kB/s.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The goodbye reason of a peer that replicates metadata only. Clients match the text, so it must not change.
pub(super) const NO_CONTENT: &str = "this peer does not store file content";
const NO_CONTENT_0_1_0: &str = "it keeps no contents";

#[derive(Debug, thiserror::Error)]
pub enum BlobClientError {
    #[error("failed to query the peer: {0}")]
    Unreachable(String),
    #[error("a different peer is listening at this address")]
    Another,
    #[error("the peer doesn't hold this version")]
    Lacks,
    #[error("the peer sent corrupt data")]
    Wrong,
}

impl From<ManifestError> for BlobClientError {
    fn from(_bad: ManifestError) -> Self {
        Self::Wrong
    }
}

impl From<LinkError> for BlobClientError {
    fn from(error: LinkError) -> Self {
        Self::Unreachable(explain(&error))
    }
}

/// The cluster name and temporary credentials of a client that stores no blobs itself.
pub type ClientIdentity = (ClusterName, Credentials);

/// Creates a temporary identity for querying the peers of `cluster`.
///
/// # Errors
/// Fails if credentials cannot be created.
pub fn client_identity(cluster: &Cluster) -> Result<ClientIdentity, BlobClientError> {
    let credentials = cluster.passing(LeafKind::Peer).map_err(|error| BlobClientError::Unreachable(explain(&error)))?;
    Ok((cluster.name().clone(), credentials))
}

/// A client connection for reading blobs from one peer.
#[derive(Debug)]
pub struct BlobClient {
    bulk: Arc<Bulk>,
    incoming: RecvBuffer,
}

impl BlobClient {
    /// Connects to `peer` at `addr`.
    ///
    /// # Errors
    /// Fails if the peer is unreachable, stores no blobs or has a different ID.
    pub async fn open(
        addr: SocketAddr,
        peer: PeerId,
        (cluster, credentials): &ClientIdentity,
    ) -> Result<Self, BlobClientError> {
        let opened = async {
            let connection = Connection::dial(&addr.into(), &Resolver::System, credentials).await?;
            let bulk = Arc::new(connection.detach()?.attach()?);
            let mut incoming =
                RecvBuffer::new(Arc::clone(&bulk), Arc::new(Throttle::default()), InjectedFaults::default());
            let own = hello(credentials.peer(), cluster);
            send_hello(&own, &bulk, Role::Main).await?;
            let (found, _) = receive_hello(&own, &bulk, &mut incoming, true).await?;
            Ok::<_, LinkError>((Self { bulk, incoming }, found))
        };
        let (client, found) = match timeout(HELLO_TIMEOUT, opened).await.unwrap_or(Err(LinkError::NoHello)) {
            Err(LinkError::Goodbye(reason)) if [NO_CONTENT, NO_CONTENT_0_1_0].contains(&reason.as_str()) => {
                return Err(BlobClientError::Lacks);
            }
            opened => opened?,
        };
        if found == peer { Ok(client) } else { Err(BlobClientError::Another) }
    }

    /// Keeps the client only if the peer may learn the hashes of a blob with one of these selectors.
    ///
    /// # Errors
    /// Otherwise the peer counts as lacking the blob.
    pub fn cleared_for(self, selectors: &[Labels]) -> Result<Self, BlobClientError> {
        let clearance = self.bulk.clearance();
        if selectors.iter().any(|readers| clearance.may_read(readers)) { Ok(self) } else { Err(BlobClientError::Lacks) }
    }

    /// Requests the openings of control records. Returns those that the peer sends, unverified, by their positions.
    pub(super) async fn openings(
        &mut self,
        digests: &[ManifestHash],
    ) -> Result<Vec<(usize, Opening)>, BlobClientError> {
        for (request, digest) in (0..).zip(digests) {
            self.send(&ContentMessage::AskRoot { request, manifest: *digest }).await?;
        }
        let mut openings = Vec::new();
        let mut unanswered = digests.len();
        while unanswered > 0 {
            match self.incoming.message().await? {
                ContentMessage::Root { request, bytes } => {
                    openings.extend(Opening::decode(&bytes.0).map(|opening| (request as usize, opening)));
                }
                ContentMessage::Refused { .. } => {}
                other => {
                    self.skip_message(other).await?;
                    continue;
                }
            }
            unanswered -= 1;
        }
        Ok(openings)
    }

    /// Downloads and verifies a manifest.
    ///
    /// # Errors
    /// Fails if the manifest is missing or invalid, or the connection ends.
    pub async fn manifest(&mut self, name: ManifestHash) -> Result<Manifest, BlobClientError> {
        self.send(&ContentMessage::AskRoot { request: 0, manifest: name }).await?;
        let mut manifest = loop {
            match self.incoming.message().await? {
                ContentMessage::Root { bytes, .. } => break Manifest::open(name, &bytes.0)?,
                ContentMessage::Refused { .. } => return Err(BlobClientError::Lacks),
                other => self.skip_message(other).await?,
            }
        };
        while let Some(first) = manifest.missing_page(0) {
            let pages = Run { first, count: MAX_ASKED_PAGES.min(manifest.pages() - first) };
            self.send(&ContentMessage::AskPages { request: first, manifest: name, pages }).await?;
            while manifest.missing_page(first).is_some_and(|missing| missing < pages.end()) {
                match self.incoming.message().await? {
                    ContentMessage::Page { number, bytes, .. } => manifest.take_page(number, &bytes.0)?,
                    ContentMessage::Refused { .. } => return Err(BlobClientError::Lacks),
                    other => self.skip_message(other).await?,
                }
            }
        }
        Ok(manifest)
    }

    /// Returns how many verified bytes of a blob the peer reports having.
    ///
    /// # Errors
    /// Fails if the connection ends.
    pub async fn held_bytes(&mut self, manifest: &Manifest) -> Result<u64, BlobClientError> {
        self.send(&ContentMessage::Interest { manifest: manifest.name() }).await?;
        let mut held_bytes = 0;
        loop {
            match self.incoming.message().await? {
                ContentMessage::Have { manifest: of, held: Held::All } if of == manifest.name() => {
                    return Ok(manifest.size_bytes());
                }
                ContentMessage::Have { manifest: of, held: Held::Runs(runs) } if of == manifest.name() => {
                    let is_last = runs.len() < MAX_RUNS;
                    held_bytes += runs.into_iter().map(|run| len_bytes(manifest, run)).sum::<u64>();
                    if is_last {
                        return Ok(held_bytes.min(manifest.size_bytes()));
                    }
                }
                other => self.skip_message(other).await?,
            }
        }
    }

    /// Requests a signed receipt that the peer stores a blob.
    ///
    /// # Errors
    /// Fails if the peer lacks the blob or cannot sign, or the connection ends.
    pub async fn receipt(&mut self, manifest: ManifestHash) -> Result<Receipt, BlobClientError> {
        self.send(&ContentMessage::AskReceipt { request: 0, manifest }).await?;
        loop {
            match self.incoming.message().await? {
                ContentMessage::Receipt { receipt, .. } => return Ok(receipt),
                ContentMessage::Refused { .. } => return Err(BlobClientError::Lacks),
                other => self.skip_message(other).await?,
            }
        }
    }

    /// Streams a blob, verifying each chunk.
    pub fn read(self, manifest: Manifest) -> impl Stream<Item = Result<Bytes, BlobClientError>> + Send {
        let all = BitSet::below(manifest.chunks());
        self.read_chunks(manifest, all)
    }

    /// Like [`Self::read`], for only the `wanted` chunks.
    pub fn read_chunks(
        self,
        manifest: Manifest,
        wanted: BitSet,
    ) -> impl Stream<Item = Result<Bytes, BlobClientError>> + Send {
        let download = Download { client: self, manifest, wanted, next: 0, requested_end: 0, announced_end: 0 };
        stream::try_unfold(download, async |mut download| {
            let timed_out = |_elapsed| BlobClientError::Unreachable("timed out waiting for a chunk".to_owned());
            let chunk = timeout(CHUNK_TIMEOUT, download.chunk()).await.map_err(timed_out)??;
            Ok(chunk.map(|chunk| (chunk, download)))
        })
    }

    /// Skips an unrelated message and its payload. A goodbye becomes an error.
    async fn skip_message(&mut self, message: ContentMessage) -> Result<(), LinkError> {
        match message {
            ContentMessage::Goodbye { reason } => Err(LinkError::Goodbye(reason)),
            other => self.incoming.skip(other.follow_bytes()).await,
        }
    }

    async fn send(&self, message: &ContentMessage) -> Result<(), LinkError> {
        Ok(self.bulk.write_all(&encode(message)?).await?)
    }
}

fn len_bytes(manifest: &Manifest, run: Run) -> u64 {
    (run.first..run.end().min(manifest.chunks())).map(|chunk| u64::from(manifest.len_bytes(chunk))).sum()
}

/// State of a sequential blob download.
struct Download {
    client: BlobClient,
    manifest: Manifest,
    wanted: BitSet,
    /// Index of the next chunk to read.
    next: u32,
    /// Exclusive end of the chunks requested so far.
    requested_end: u32,
    /// Exclusive end of the chunks covered by the response headers received so far.
    announced_end: u32,
}

impl Download {
    async fn chunk(&mut self) -> Result<Option<Bytes>, BlobClientError> {
        // A request covers only wanted chunks, so none is outstanding here.
        while self.next < self.manifest.chunks() && !self.wanted.contains(self.next) {
            self.next += 1;
            self.requested_end = self.next;
            self.announced_end = self.next;
        }
        let Some(location) = self.manifest.chunk(self.next) else { return Ok(None) };
        if self.next == self.requested_end {
            self.request_chunks().await?;
        }
        if self.next == self.announced_end {
            self.read_header().await?;
        }
        let (incoming, len) = (&mut self.client.incoming, usize::try_from(location.len_bytes).unwrap_or(usize::MAX));
        while incoming.buffered().len() < len {
            incoming.fill(len).await?;
        }
        let bytes = Bytes::copy_from_slice(incoming.buffered().get(..len).unwrap_or_default());
        incoming.consume(len);
        if location.hash != ChunkHash(*blake3::hash(&bytes).as_bytes()) {
            // Prompt the peer to recheck its copy.
            self.client.send(&ContentMessage::Damaged { manifest: self.manifest.name(), chunk: self.next }).await?;
            return Err(BlobClientError::Wrong);
        }
        self.next += 1;
        Ok(Some(bytes))
    }

    async fn request_chunks(&mut self) -> Result<(), BlobClientError> {
        let (first, mut bytes) = (self.next, 0);
        while self.wanted.contains(self.requested_end) && (self.requested_end == first || bytes < REQUEST_BYTES) {
            bytes += self.manifest.len_bytes(self.requested_end);
            self.requested_end += 1;
        }
        let chunks = Run { first, count: self.requested_end - first };
        let request =
            ContentMessage::AskChunks { request: first, manifest: self.manifest.name(), chunks, near: Vec::new() };
        Ok(self.client.send(&request).await?)
    }

    /// Waits for the header of the next chunk response.
    async fn read_header(&mut self) -> Result<(), BlobClientError> {
        loop {
            match self.client.incoming.message().await? {
                ContentMessage::Chunks { chunks, .. }
                    if chunks.first == self.next && chunks.end() <= self.requested_end =>
                {
                    self.announced_end = chunks.end();
                    return Ok(());
                }
                ContentMessage::Chunks { .. } => return Err(BlobClientError::Wrong),
                ContentMessage::Refused { .. } => return Err(BlobClientError::Lacks),
                other => self.client.skip_message(other).await?,
            }
        }
    }
}
