//! A client that queries or downloads a blob from one specific peer, without falling back to others.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use futures_util::{Stream, stream};
use shared::content::manifest::Manifest;
use shared::ids::{ChunkHash, ClusterName, ManifestHash, PeerId};
use shared::wire::content::frame::encode;
use shared::wire::content::{ContentMessage, Held, MAX_ASKED_PAGES, MAX_RUNS, Run};
use shared::wire::manifest::ManifestError;
use shared::wire::receipts::Receipt;
use tokio::time::timeout;

use crate::broker::explain;
use crate::cluster::Cluster;
use crate::cluster::certificates::Speaker;
use crate::cluster::credentials::Credentials;
use crate::connection::bulk::Bulk;
use crate::connection::{Connection, HELLO_LIMIT};
use crate::dial::Resolver;
use crate::fault_injection::Faults;
use crate::transfer::connecting::greet;
use crate::transfer::incoming::Incoming;
use crate::transfer::talk::{LinkError, hello};
use crate::transfer::throttle::Throttle;

/// Target size of one chunk request. Below a peer's limit on outstanding bytes.
const ASKED_BYTES: u32 = 2 << 20;

/// Timeout for one chunk. Allows 1 MiB at 35 kB/s.
const CHUNK_LIMIT: Duration = Duration::from_secs(30);

/// An error querying or downloading from a specific peer.
#[derive(Debug, thiserror::Error)]
pub enum DirectError {
    #[error("failed to query the peer: {0}")]
    Unreachable(String),
    #[error("a different peer is listening at this address")]
    Another,
    #[error("the peer doesn't hold this version")]
    Lacks,
    #[error("the peer sent corrupt data")]
    Wrong,
}

impl From<ManifestError> for DirectError {
    fn from(_bad: ManifestError) -> Self {
        Self::Wrong
    }
}

impl From<LinkError> for DirectError {
    fn from(error: LinkError) -> Self {
        Self::Unreachable(explain(&error))
    }
}

/// The cluster name and temporary credentials of a client that stores no blobs itself.
pub type Asking = (ClusterName, Credentials);

/// Creates a temporary identity for querying the peers of `cluster`.
///
/// # Errors
/// Fails if credentials cannot be created.
pub fn asking(cluster: &Cluster) -> Result<Asking, DirectError> {
    let nobody = cluster.passing(Speaker::Peer).map_err(|error| DirectError::Unreachable(explain(&error)))?;
    Ok((cluster.name().clone(), nobody))
}

/// A client connection for reading blobs from one peer.
#[derive(Debug)]
pub struct Direct {
    bulk: Arc<Bulk>,
    incoming: Incoming,
}

impl Direct {
    /// Connects to `peer` at `addr`.
    ///
    /// # Errors
    /// Fails if the peer is unreachable, stores no blobs or has a different ID.
    pub async fn open(addr: SocketAddr, peer: PeerId, (cluster, nobody): &Asking) -> Result<Self, DirectError> {
        let opened = async {
            let connection = Connection::dial(&addr.into(), &Resolver::System, nobody).await?;
            let bulk = Arc::new(connection.detach()?.attach()?);
            let mut incoming = Incoming::new(Arc::clone(&bulk), Arc::new(Throttle::default()), Faults::default());
            let found = greet(&hello(nobody.peer(), cluster), &bulk, &mut incoming, true).await?;
            Ok::<_, LinkError>((Self { bulk, incoming }, found))
        };
        let (direct, found) = match timeout(HELLO_LIMIT, opened).await.unwrap_or(Err(LinkError::NoHello)) {
            // The peer replicates metadata only.
            Err(LinkError::Goodbye(_)) => return Err(DirectError::Lacks),
            opened => opened?,
        };
        if found == peer { Ok(direct) } else { Err(DirectError::Another) }
    }

    /// Downloads and verifies a manifest.
    ///
    /// # Errors
    /// Fails if the manifest is missing or invalid, or the connection ends.
    pub async fn manifest(&mut self, name: ManifestHash) -> Result<Manifest, DirectError> {
        self.say(&ContentMessage::AskRoot { request: 0, manifest: name }).await?;
        let mut manifest = loop {
            match self.incoming.message().await? {
                ContentMessage::Root { bytes, .. } => break Manifest::open(name, &bytes.0)?,
                ContentMessage::Refused { .. } => return Err(DirectError::Lacks),
                other => self.pass_by(other).await?,
            }
        };
        while let Some(first) = manifest.missing_page(0) {
            let pages = Run { first, count: MAX_ASKED_PAGES.min(manifest.pages() - first) };
            self.say(&ContentMessage::AskPages { request: first, manifest: name, pages }).await?;
            while manifest.missing_page(first).is_some_and(|missing| missing < pages.end()) {
                match self.incoming.message().await? {
                    ContentMessage::Page { number, bytes, .. } => manifest.take_page(number, &bytes.0)?,
                    ContentMessage::Refused { .. } => return Err(DirectError::Lacks),
                    other => self.pass_by(other).await?,
                }
            }
        }
        Ok(manifest)
    }

    /// Returns how many verified bytes of a blob the peer reports having.
    ///
    /// # Errors
    /// Fails if the connection ends.
    pub async fn held_bytes(&mut self, manifest: &Manifest) -> Result<u64, DirectError> {
        self.say(&ContentMessage::Interest { manifest: manifest.name() }).await?;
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
                other => self.pass_by(other).await?,
            }
        }
    }

    /// Requests a signed receipt that the peer stores a blob.
    ///
    /// # Errors
    /// Fails if the peer lacks the blob or cannot sign, or the connection ends.
    pub async fn receipt(&mut self, manifest: ManifestHash) -> Result<Receipt, DirectError> {
        self.say(&ContentMessage::AskReceipt { request: 0, manifest }).await?;
        loop {
            match self.incoming.message().await? {
                ContentMessage::Receipt { receipt, .. } => return Ok(receipt),
                ContentMessage::Refused { .. } => return Err(DirectError::Lacks),
                other => self.pass_by(other).await?,
            }
        }
    }

    /// Streams a blob, verifying each chunk.
    pub fn read(self, manifest: Manifest) -> impl Stream<Item = Result<Bytes, DirectError>> + Send {
        let reading = Reading { direct: self, manifest, next: 0, asked_to: 0, announced_to: 0 };
        stream::try_unfold(reading, async |mut reading| {
            let silent = |_elapsed| DirectError::Unreachable("timed out waiting for a chunk".to_owned());
            let chunk = timeout(CHUNK_LIMIT, reading.chunk()).await.map_err(silent)??;
            Ok(chunk.map(|chunk| (chunk, reading)))
        })
    }

    /// Skips an unrelated message and its payload. A goodbye becomes an error.
    async fn pass_by(&mut self, message: ContentMessage) -> Result<(), LinkError> {
        match message {
            ContentMessage::Goodbye { reason } => Err(LinkError::Goodbye(reason)),
            other => self.incoming.pass_over(other.follow_bytes()).await,
        }
    }

    async fn say(&self, message: &ContentMessage) -> Result<(), LinkError> {
        Ok(self.bulk.write_all(&encode(message)?).await?)
    }
}

fn len_bytes(manifest: &Manifest, run: Run) -> u64 {
    (run.first..run.end().min(manifest.chunks())).map(|chunk| u64::from(manifest.len_bytes(chunk))).sum()
}

/// State of a sequential blob download.
struct Reading {
    direct: Direct,
    manifest: Manifest,
    /// Index of the next chunk to read.
    next: u32,
    /// Exclusive end of the chunks requested so far.
    asked_to: u32,
    /// Exclusive end of the chunks covered by the response headers received so far.
    announced_to: u32,
}

impl Reading {
    async fn chunk(&mut self) -> Result<Option<Bytes>, DirectError> {
        let Some(place) = self.manifest.chunk(self.next) else { return Ok(None) };
        if self.next == self.asked_to {
            self.ask().await?;
        }
        if self.next == self.announced_to {
            self.announced().await?;
        }
        let (incoming, len) = (&mut self.direct.incoming, usize::try_from(place.len_bytes).unwrap_or(usize::MAX));
        while incoming.get().len() < len {
            incoming.more(len).await?;
        }
        let bytes = Bytes::copy_from_slice(incoming.get().get(..len).unwrap_or_default());
        incoming.use_up(len);
        if place.hash != ChunkHash(*blake3::hash(&bytes).as_bytes()) {
            // Prompt the peer to recheck its copy.
            self.direct.say(&ContentMessage::Damaged { manifest: self.manifest.name(), chunk: self.next }).await?;
            return Err(DirectError::Wrong);
        }
        self.next += 1;
        Ok(Some(bytes))
    }

    async fn ask(&mut self) -> Result<(), DirectError> {
        let (first, mut bytes) = (self.next, 0);
        while self.asked_to < self.manifest.chunks() && (self.asked_to == first || bytes < ASKED_BYTES) {
            bytes += self.manifest.len_bytes(self.asked_to);
            self.asked_to += 1;
        }
        let chunks = Run { first, count: self.asked_to - first };
        let ask =
            ContentMessage::AskChunks { request: first, manifest: self.manifest.name(), chunks, near: Vec::new() };
        Ok(self.direct.say(&ask).await?)
    }

    /// Waits for the header of the next chunk response.
    async fn announced(&mut self) -> Result<(), DirectError> {
        loop {
            match self.direct.incoming.message().await? {
                ContentMessage::Chunks { chunks, .. } if chunks.first == self.next && chunks.end() <= self.asked_to => {
                    self.announced_to = chunks.end();
                    return Ok(());
                }
                ContentMessage::Chunks { .. } => return Err(DirectError::Wrong),
                ContentMessage::Refused { .. } => return Err(DirectError::Lacks),
                other => self.direct.pass_by(other).await?,
            }
        }
    }
}
