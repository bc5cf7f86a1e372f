//! Transfers blobs between peers. Performs the I/O for [`shared::content::fetch`], which schedules requests.
//!
//! Transfers use their own threads and connections, so that disk I/O and bulk data never delay gossip. The gossip actor
//! posts file updates, peer addresses and incoming connections to a mailbox. The transfer actor feeds them to the
//! fetcher and sends its requests. Each connection's task verifies and writes received chunks, and serves remote
//! requests from the peer's blob inventory.

use std::path::PathBuf;
use std::sync::Arc;

use glob::Pattern;
use grapevine_base::name_filter::NameFilter;
use grapevine_base::names::QualifiedName;
use grapevine_base::shutdown::Tasks;
use grapevine_net::connection::{Connection, HELLO_TIMEOUT};
use grapevine_net::pki::credentials::Credentials;
use shared::ids::ClusterName;
use shared::wire::content::ContentMessage;
use shared::wire::content::frame::encode;
use shared::wire::update::FileUpdate;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::fault_injection::InjectedFaults;
use crate::transfer::actor::Actor;
use crate::transfer::events::Reporter;
use crate::transfer::mailbox::Mailbox;
use crate::transfer::session::LinkError;
use crate::transfer::shared_blobs::SharedBlobs;
use crate::transfer::throttle::Throttle;

mod actor;
mod announce;
pub mod blob_client;
mod blob_dir;
mod blob_file;
mod blob_refs;
mod compression;
mod connecting;
mod contacts;
mod damage_reports;
mod delta;
pub mod events;
mod file_io;
mod inventory;
mod liveness;
mod local_blob;
mod mailbox;
mod reader;
mod recv_buffer;
mod responder;
pub mod scrub;
mod session;
pub mod shared_blobs;
pub(crate) mod space_budget;
pub mod throttle;
mod uplink;
mod verifier;
mod writer;

/// Maximum incoming transfer connections per peer. Further ones are closed, and their peers try elsewhere or retry.
/// Several times the neighbour count, to leave capacity for non-neighbours searching for a blob.
pub const MAX_INBOUND_CONNECTIONS: usize = 256;

#[derive(Debug, Clone)]
pub struct TransferConfig {
    pub dir: PathBuf,
    /// Blobs of other peers in this process that can be hard-linked.
    pub depot: SharedBlobs,
    pub rules: TransferPolicy,
    pub runtime: Handle,
}

/// Download filter and resource limits. Clones share the bandwidth limits.
#[derive(Debug, Clone, Default)]
pub struct TransferPolicy {
    pub follow: Follow,
    /// Upload bandwidth limit.
    pub up: Arc<Throttle>,
    /// Download bandwidth limit.
    pub down: Arc<Throttle>,
    /// Maximum total size of one peer's blobs.
    pub quota_bytes: Option<u64>,
    /// Disk space to leave free. Defaults to 1% of the disk, at most 1 GiB.
    pub keep_free_bytes: Option<u64>,
}

/// Selects the files whose content a peer downloads.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Follow {
    #[default]
    All,
    /// Downloads files whose names match the pattern.
    Matching(Pattern),
    /// Downloads files whose names match any of several patterns.
    Filter(NameFilter),
    /// Replicates metadata only.
    Nothing,
    /// Downloads nothing and serves the blobs that the server's store writes to the directory.
    Origin,
    /// Downloads the deployed names, and the files that `rest` selects.
    Deploying { names: Arc<[QualifiedName]>, rest: Box<Self> },
}

impl Follow {
    /// Returns the patterns for a status report, or `None` for all files and for a filter too large to report.
    pub(crate) fn patterns(&self) -> Option<Vec<String>> {
        match self {
            Self::All => None,
            Self::Matching(pattern) => NameFilter::from_iter([pattern.clone()]).to_report(),
            Self::Filter(filter) => filter.to_report(),
            Self::Nothing | Self::Origin => Some(Vec::new()),
            Self::Deploying { rest, .. } => rest.patterns(),
        }
    }

    pub(crate) fn deployed_names(&self) -> &[QualifiedName] {
        if let Self::Deploying { names, .. } = self { names } else { &[] }
    }

    pub(crate) fn deploys(&self, update: &FileUpdate) -> bool {
        self.deployed_names().iter().any(|name| name.matches(update))
    }

    pub(crate) fn wants(&self, update: &FileUpdate) -> bool {
        let name = &update.name;
        match self {
            Self::All => true,
            Self::Matching(pattern) => NameFilter::from_iter([pattern.clone()]).matches(name),
            Self::Filter(filter) => filter.matches(name),
            Self::Nothing | Self::Origin => false,
            Self::Deploying { rest, .. } => self.deploys(update) || rest.wants(update),
        }
    }
}

/// Handle to a peer's transfer task. Clones share state.
#[derive(Debug, Clone)]
pub struct Transfer {
    mailbox: Arc<Mailbox>,
}

/// Rejects a transfer connection to a metadata-only peer with a goodbye message.
pub async fn decline(connection: Connection) {
    let decline = async {
        let bulk = connection.detach()?.attach()?;
        // Unread input would cause a reset that discards the reply.
        bulk.read(&mut [0; 1024]).await?;
        let reason = blob_client::NO_CONTENT.to_owned();
        Ok::<_, LinkError>(bulk.write_all(&encode(&ContentMessage::Goodbye { reason })?).await?)
    };
    // The remote peer may have disconnected.
    drop(timeout(HELLO_TIMEOUT, decline).await);
}

impl Transfer {
    /// Starts serving and downloading blobs, beginning with the files in `known`, until `tasks` is cancelled. The
    /// returned task completes after its last disk write.
    ///
    /// # Errors
    /// Fails if system randomness is unavailable.
    pub fn start(
        (me, cluster, faults): (Credentials, &ClusterName, InjectedFaults),
        config: TransferConfig,
        known: Vec<Arc<FileUpdate>>,
        reporter: Reporter,
        tasks: &Tasks,
    ) -> Result<(Self, JoinHandle<()>), getrandom::Error> {
        let runtime = config.runtime.clone();
        let hello = session::hello(me.peer(), cluster);
        let actor = Actor::new(hello, me, faults, config, reporter, getrandom::u64()?, tasks.clone());
        Ok((Self { mailbox: actor.mailbox() }, tasks.spawn_on(&runtime, actor.run(known))))
    }

    /// Hands an incoming connection to the transfer task.
    pub fn take(&self, connection: Connection) {
        connection.keep_alive();
        // A connection that cannot move to the transfer runtime is closed.
        if let Ok(connection) = connection.detach() {
            self.mailbox.connected(connection);
        }
    }

    /// Returns the mailbox for notifying the transfer task of file and peer changes.
    pub fn news(&self) -> &Mailbox {
        &self.mailbox
    }
}
