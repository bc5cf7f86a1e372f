//! The released items of [`crate::transfer`].

use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::shutdown::Tasks;
pub use grapevine_base::throttle;
pub use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use grapevine_net::pki::credentials::Credentials;
use shared::ids::{ClusterName, PeerId};
use shared::wire::update::FileUpdate;
use tokio::task::JoinHandle;

use crate::fault_injection::InjectedFaults;
use crate::transfer::events::{ContentEvent, Listeners, Reporter};
use crate::transfer::mailbox::Mailbox;
use crate::transfer::{Transfer, TransferConfig};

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
        let report = Arc::clone(&reporter.0);
        let listeners = Listeners {
            reporter,
            stalled: Box::new(move |update, stalled| {
                report(ContentEvent::Waits { update: Arc::clone(update), reason: stalled.reason.clone() });
            }),
            candidate_stalled: Box::new(|_update, _stalled| {}),
            candidate_reporter: Reporter(Arc::new(drop)),
            destination: Box::new(|_| None),
            request_room: Box::new(|_update, _bytes| {}),
        };
        Self::spawn((me, cluster, faults), config, known, listeners, tasks)
    }
}

impl Mailbox {
    /// Posts the address of a peer from the census, or `None` if it left.
    pub fn told(&self, peer: PeerId, addr: Option<SocketAddr>) {
        self.recorded(peer, addr.map(|addr| (addr, None)));
    }
}
