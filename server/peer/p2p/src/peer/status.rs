//! Reports a peer's status to every server it knows. Delivery never waits for reporting: the peer only updates a
//! tracker, from which one task per server sends what has changed.

mod disks;
mod file_status;
mod sender;
mod servers;
pub(crate) mod tracker;

use std::sync::Arc;

use grapevine_base::shutdown::Tasks;
use grapevine_deploy::results;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::credentials::Credentials;
use tokio::task::JoinHandle;

use crate::fault_injection::InjectedFaults;
use crate::host::HostRoster;
use crate::peer::downloads::Downloads;
use crate::peer::status::sender::Sender;
pub use crate::peer::status::servers::dial_server;
use crate::peer::status::tracker::Tracker;

/// A peer's part in status reporting. By default it neither sends nor accepts reports.
#[derive(Debug, Clone, Default)]
pub struct StatusConfig {
    /// The name under which the peer reports. `None` for a peer that is not a machine, such as the origin peer.
    pub name: Option<String>,
    /// Servers to report to, besides the cluster's address and those announced in the overlay.
    pub servers: Vec<HostPort>,
    /// The results of an exporter that must also succeed before a file is done.
    pub exports: Option<results::ExportResults>,
    /// The results of the deployments, which must succeed before a deployed name is done.
    pub deployments: Option<results::ExportResults>,
    /// Whether servers should forget the machine some time after it stops.
    pub is_ephemeral: bool,
    /// The roster of the server in this process. The peer passes inbound status connections to it.
    pub fleet: Option<Arc<dyn HostRoster>>,
}

/// Starts reporting. The task ends after the peer has left and sent its goodbyes, or when `tasks` is cancelled.
pub(crate) fn start(
    tracker: Arc<Tracker>,
    config: StatusConfig,
    credentials: Credentials,
    faults: InjectedFaults,
    downloads: Option<Downloads>,
    tasks: &Tasks,
) -> JoinHandle<()> {
    let sender = Sender { tracker, credentials, faults, downloads };
    let token = tasks.token().clone();
    // Connect before returning, so that a started peer is always in its server's roster.
    let local = config.fleet.as_ref().map(|fleet| sender.clone().report_locally(fleet.clone()));
    let remote = servers::report(sender, config.servers, config.fleet.as_ref().map(|fleet| fleet.server()));
    let both = futures_util::future::join(futures_util::future::OptionFuture::from(local), remote);
    tasks.spawn(async move {
        token.run_until_cancelled(Box::pin(both)).await;
    })
}
