//! Transfers blobs between peers. Performs the I/O for [`shared::content::fetch`], which schedules requests.
//!
//! Transfers use their own threads and connections, so that disk I/O and bulk data never delay gossip. The gossip actor
//! posts file updates, peer addresses and incoming connections to a mailbox. The transfer actor feeds them to the
//! fetcher and sends its requests. Each connection's task verifies and writes received chunks, and serves remote
//! requests from the peer's blob inventory.

use std::path::PathBuf;
use std::sync::Arc;

use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy;
use grapevine_net::connection::{Connection, HELLO_TIMEOUT};
use grapevine_net::pki::credentials::Credentials;
use shared::ids::ClusterName;
use shared::wire::content::ContentMessage;
use shared::wire::content::frame::encode;
use shared::wire::update::FileUpdate;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::fault_injection::InjectedFaults;
use crate::host::HostRoster;
use crate::transfer::access::Access;
use crate::transfer::actor::Actor;
use crate::transfer::events::Listeners;
use crate::transfer::mailbox::Mailbox;
use crate::transfer::session::LinkError;
use crate::transfer::shared_blobs::SharedBlobs;

pub(crate) mod access;
mod actor;
pub(crate) mod advert;
mod announce;
mod arrivals;
pub mod blob_client;
mod blob_dir;
mod blob_file;
mod blob_record;
mod blob_table;
mod block_indexes;
mod compression;
mod connecting;
mod contacts;
mod copier;
mod damage_reports;
mod delta;
pub mod events;
mod file_io;
mod inventory;
mod kept_releases;
mod liveness;
mod local_blob;
pub(crate) mod mailbox;
mod patches;
mod placed_dir;
mod placer;
mod reader;
mod recv_buffer;
mod responder;
pub mod scrub;
mod session;
pub mod shared_blobs;
mod space_budget;
pub(crate) mod unsealer;
mod uplink;
mod verifier;
mod writer;
pub mod zoning;

/// Maximum incoming transfer connections per peer. Further ones are closed, and their peers try elsewhere or retry.
/// Several times the neighbour count, to leave capacity for non-neighbours searching for a blob.
pub const MAX_INBOUND_CONNECTIONS: usize = 256;

#[derive(Debug, Clone)]
pub struct TransferConfig {
    pub dir: PathBuf,
    /// Blobs of other peers in this process that can be hard-linked.
    pub depot: SharedBlobs,
    pub rules: transfer_policy::TransferPolicy,
    pub runtime: Handle,
}

/// Handle to a peer's transfer task. Clones share state.
#[derive(Debug, Clone)]
pub struct Transfer {
    mailbox: Arc<Mailbox>,
    pub(crate) access: Arc<Access>,
}

/// Rejects a transfer connection to a metadata-only peer with a goodbye message.
pub(crate) async fn decline(connection: Connection) {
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
    pub(crate) fn spawn(
        (me, cluster, faults): (Credentials, &ClusterName, InjectedFaults),
        config: TransferConfig,
        known: Vec<Arc<FileUpdate>>,
        listeners: Listeners,
        tasks: &Tasks,
    ) -> Result<(Self, JoinHandle<()>), getrandom::Error> {
        let runtime = config.runtime.clone();
        let hello = session::hello(me.peer(), cluster);
        let actor = Actor::new(hello, me, faults, config, listeners, getrandom::u64()?, tasks.clone());
        Ok((Self { mailbox: actor.mailbox(), access: actor.access() }, tasks.spawn_on(&runtime, actor.run(known))))
    }

    /// Hands an incoming connection to the transfer task.
    pub(crate) fn take(&self, connection: Connection) {
        connection.keep_alive();
        // A connection that cannot move to the transfer runtime is closed.
        if let Ok(connection) = connection.detach() {
            self.mailbox.connected(connection);
        }
    }

    /// Fetches and serves the candidates of staged rollouts too, until `tasks` is cancelled.
    pub(crate) fn follow_candidates(&self, mut candidates: watch::Receiver<Vec<Arc<FileUpdate>>>, tasks: &Tasks) {
        let mailbox = Arc::clone(&self.mailbox);
        candidates.mark_changed();
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(async move {
            while candidates.changed().await.is_ok() {
                mailbox.candidates(candidates.borrow_and_update().clone());
            }
        }));
    }

    /// Serves the uploads that `fleet` announces as they arrive, until `tasks` is cancelled.
    pub(crate) fn serve_uploads(&self, fleet: &dyn HostRoster, tasks: &Tasks) {
        let forward = arrivals::forward_uploads(fleet.server(), fleet.uploads(), Arc::clone(&self.mailbox));
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(forward));
    }

    /// Returns the mailbox for notifying the transfer task of file and peer changes.
    pub(crate) fn news(&self) -> &Mailbox {
        &self.mailbox
    }
}
