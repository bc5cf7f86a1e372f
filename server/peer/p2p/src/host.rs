//! What a peer needs from the server in whose process it runs. A peer on its own machine has none of this.

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::damage::Inode;
use grapevine_blob::error::BlobError;
use grapevine_control::wire::prefetch::Upload;
use grapevine_control::wire::status_message::{ToMachine, ToServer};
use grapevine_net::connection::Connection;
use grapevine_net::status_link::LinkError;
use shared::ids::{ContentHash, FileId, PeerId};
use shared::wire::census::Record;
use shared::wire::seal::Opening;
use shared::wire::status::{Digests, Hello};
use shared::wire::update::FileUpdate;
use tokio::sync::{mpsc, watch};

/// The uploads that are in progress.
pub type Uploads = Vec<(Upload, watch::Receiver<Arrival>)>;

/// The server's roster, for all its peers.
pub trait HostRoster: Debug + Send + Sync {
    /// Returns the ID of the server's origin peer.
    fn server(&self) -> PeerId;

    /// Returns whether a census record may have outlived its machine. No view shows such a machine until it reports.
    fn is_gone(&self, record: &Record) -> bool;

    /// Serves a remote machine's status connection.
    fn accept(&self, connection: Connection);

    /// Connects a peer of this process. Returns `None` if the roster refuses it.
    fn connect(&self, hello: Hello) -> Option<LocalConnection>;

    /// Watches the candidates of staged rollouts, which the origin peer serves.
    fn candidates(&self) -> watch::Receiver<Vec<Arc<FileUpdate>>>;

    /// Watches the uploads, which the origin peer serves as they arrive.
    fn uploads(&self) -> watch::Receiver<Uploads>;
}

/// A status connection within the process. Dropping it marks the machine as offline.
#[derive(Debug)]
pub struct LocalConnection {
    pub session: Box<dyn LocalSession>,
    /// The server's first request to synchronise.
    pub digests: Digests,
    /// Its other requests.
    pub requests: mpsc::Receiver<ToMachine>,
}

pub trait LocalSession: Debug + Send + Sync {
    /// Applies a report. Returns digests if the peer must synchronise again.
    fn report(&self, report: ToServer) -> Result<Option<Digests>, LinkError>;
}

/// The server's store, whose blobs its origin peer serves.
pub trait HostStore: Debug + Send + Sync {
    /// Returns whether the blob directory is only a cache of a shared bucket.
    fn is_cache(&self) -> bool;

    /// Copies a blob from the bucket into the cache.
    fn cache_blob(&self, content: ContentHash, size_bytes: u64) -> BoxFuture<'_, Result<(), BlobError>>;

    /// Starts that copy, if one is needed, and returns its progress.
    fn follow_blob(&self, content: ContentHash, size_bytes: u64) -> Option<watch::Receiver<Arrival>>;

    /// Postpones the eviction of a cached blob.
    fn keep_cached(&self, content: ContentHash);

    /// Returns what opens the control record of a confidential file, if the catalogue has it and can be read.
    fn opening(&self, file: FileId) -> BoxFuture<'_, Option<Opening>>;

    /// Records that the copy `read` of a blob is corrupt.
    fn report_corrupt(
        &self,
        content: ContentHash,
        read: Inode,
    ) -> BoxFuture<'_, Result<(), Box<dyn Error + Send + Sync>>>;
}
