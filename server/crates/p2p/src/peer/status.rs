//! Reports a peer's status to every server it knows. Delivery never waits for reporting: the peer only updates a
//! tracker, from which one task per server sends what has changed.

mod file_status;
mod sender;
mod servers;
pub(crate) mod tracker;

use std::sync::{Arc, Weak};

use grapevine_base::shutdown::Tasks;
use grapevine_fleet::Fleet;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::credentials::Credentials;
use parking_lot::Mutex;
use shared::wire::update::FileUpdate;
use tokio::task::JoinHandle;

use crate::fault_injection::InjectedFaults;
use crate::peer::status::sender::Sender;
use crate::peer::status::tracker::Tracker;

/// A peer's part in status reporting. By default it neither sends nor accepts reports.
#[derive(Debug, Clone, Default)]
pub struct StatusConfig {
    /// The name under which the peer reports. `None` for a peer that is not a machine, such as the origin peer.
    pub name: Option<String>,
    /// Servers to report to, besides the cluster's address and those announced in the overlay.
    pub servers: Vec<HostPort>,
    /// The results of an exporter that must also succeed before a file is done.
    pub exports: Option<ExportResults>,
    /// The results of the deployments, which must succeed before a deployed name is done.
    pub deployments: Option<ExportResults>,
    /// Whether servers should forget the machine some time after it stops.
    pub is_ephemeral: bool,
    /// The roster of the server in this process. The peer passes inbound status connections to it.
    pub fleet: Option<Fleet>,
}

/// Passes an exporter's or a deployer's results to the peers that share it. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct ExportResults(Arc<Mutex<Subscribers>>);

#[derive(Debug, Default)]
struct Subscribers {
    trackers: Vec<Weak<Tracker>>,
    /// Detail of the `ExportDrift` condition, kept for peers that start later.
    drift: Option<String>,
}

impl ExportResults {
    pub(crate) fn publish(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.0.lock().trackers.iter().filter_map(Weak::upgrade).for_each(|tracker| tracker.exported(update, result));
    }

    pub(crate) fn publish_deployment(&self, update: &FileUpdate, result: Result<(), &str>) {
        self.0.lock().trackers.iter().filter_map(Weak::upgrade).for_each(|tracker| tracker.deployed(update, result));
    }

    pub(crate) fn set_drift(&self, detail: Option<String>) {
        let mut subscribers = self.0.lock();
        subscribers.trackers.iter().filter_map(Weak::upgrade).for_each(|tracker| tracker.set_drift(detail.clone()));
        subscribers.drift = detail;
    }

    fn subscribe(&self, tracker: &Arc<Tracker>) {
        let mut subscribers = self.0.lock();
        tracker.set_drift(subscribers.drift.clone());
        subscribers.trackers.retain(|known| known.strong_count() > 0);
        subscribers.trackers.push(Arc::downgrade(tracker));
    }
}

/// Starts reporting. The task ends after the peer has left and sent its goodbyes, or when `tasks` is cancelled.
pub(crate) fn start(
    tracker: Arc<Tracker>,
    config: StatusConfig,
    credentials: Credentials,
    faults: InjectedFaults,
    tasks: &Tasks,
) -> JoinHandle<()> {
    let (sender, token) = (Sender { tracker, credentials, faults }, tasks.token().clone());
    // Connect before returning, so that a started peer is always in its server's roster.
    let local = config.fleet.as_ref().map(|fleet| sender.clone().report_locally(fleet.clone()));
    let remote = servers::report(sender, config.servers, config.fleet.as_ref().map(Fleet::server));
    let both = futures_util::future::join(futures_util::future::OptionFuture::from(local), remote);
    tasks.spawn(async move {
        token.run_until_cancelled(Box::pin(both)).await;
    })
}
