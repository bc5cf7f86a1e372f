//! Owns a server's view of its fleet: which machines exist, how far each has got with every file, and who may update
//! next.
//!
//! 1. A [`session`] receives one machine's reports, unless `legacy` finds its peer too old.
//! 2. `roster` applies them. [`store`] saves it, or `shared_roster` where hosts share a database.
//! 3. `rollout_driver` steps the rollouts with the reports and the operators' [`holds`] and [`orders`]. It commits each
//!    step to the catalogue, and only then tells the machines.
//! 4. `standing` combines all of this into one machine's state for one version, which `delivery` describes for the API.
//! 5. `referee` gives each operation its outcome, from the machines' parts in it.

mod background;
pub mod companions;
mod configurations;
mod delivery;
mod deployers;
mod deployments;
mod file_states;
pub mod followers;
pub mod holds;
mod instance;
mod legacy;
mod machine;
mod names;
pub mod orders;
mod referee;
mod rollout_driver;
mod roster;
pub mod session;
mod shared_roster;
mod slot_index;
mod standing;
pub mod store;
pub mod uploads;
mod verdict;
mod versions;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use grapevine_net::connection::Connection;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::metadata::FileRecord;
use parking_lot::Mutex;
use shared::format::natural;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::trust::Trust;
use shared::ids::{PeerId, Version};
use shared::wire::census::Record;
use shared::wire::fleet::{MachineCounts, RolloutCounts};
use shared::wire::labels::Labels;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep};

use crate::deployments::Recorder;
use crate::referee::Referee;
pub use crate::rollout_driver::Audience;
pub use crate::roster::releases::{Listed, Listing};
pub use crate::roster::service_status::{Detail as ServiceDetail, Part as ServicePart};
pub use crate::roster::summary::FleetSummary;
use crate::roster::{MAX_MACHINES, Roster};
use crate::store::{Loaded, Store, StoreError};
use crate::uploads::Arriving;

const RECONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone)]
pub struct FleetConfig {
    /// The ID of the server's origin peer.
    pub server: PeerId,
    pub cluster: Cluster,
    /// How long an ephemeral machine stays listed after it disappears.
    pub expiry: Duration,
    /// Maximum number of status connections.
    pub max_connections: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum ForgetError {
    #[error("the machine is not in the roster")]
    NotFound,
    #[error("the machine is online; stop or revoke it first")]
    Online,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The roster of a server. Clones share state. Do not call it from inside [`Hub::read`]: it locks the hub itself.
#[derive(Debug, Clone)]
pub struct Fleet(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: FleetConfig,
    roster: Mutex<Roster>,
    /// Locked before `roster`, so that changes are committed in order.
    store: Mutex<Store>,
    /// Locked before `roster`. `None` if the results of deployments are not stored.
    recorder: tokio::sync::Mutex<Option<Recorder>>,
    /// Wakes the publishing task.
    changed: Notify,
    changes: watch::Sender<()>,
    /// Wakes the task that drives staged rollouts.
    rollouts_changed: Notify,
    /// Locked before `roster`.
    referee: tokio::sync::Mutex<Referee>,
    /// Wakes the task that decides the operations.
    operation_begun: Notify,
    decisions: watch::Sender<()>,
    candidates: watch::Sender<Vec<Arc<FileUpdate>>>,
    uploads: watch::Sender<Arriving>,
    last_upload: AtomicU64,
    connections: Semaphore,
    refused_reports: AtomicU64,
    started: Instant,
    tasks: Tasks,
}

impl Fleet {
    /// Loads the roster stored in `data_dir` and maintains it until `tasks` is cancelled.
    ///
    /// # Errors
    /// Fails if the database is unreadable or from a newer version. A damaged one is quarantined instead.
    pub async fn open(config: FleetConfig, data_dir: PathBuf, hub: Hub, tasks: &Tasks) -> Result<Self, StoreError> {
        let (store, loaded) = spawn_blocking(move || Store::open(&data_dir)).await.map_err(io::Error::other)??;
        let fleet = Self::start(config, store, loaded, hub, tasks);
        background::read_registry(&fleet, &mut None).await;
        tasks.spawn(background::save(fleet.clone()));
        Ok(fleet)
    }

    fn start(config: FleetConfig, store: Store, loaded: Loaded, hub: Hub, tasks: &Tasks) -> Self {
        let fleet = Self(Arc::new(Inner {
            roster: Mutex::new(Roster::new(hub, config.server, loaded)),
            store: Mutex::new(store),
            recorder: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            changes: watch::Sender::new(()),
            rollouts_changed: Notify::new(),
            referee: tokio::sync::Mutex::default(),
            operation_begun: Notify::new(),
            decisions: watch::Sender::new(()),
            candidates: watch::Sender::default(),
            uploads: watch::Sender::default(),
            last_upload: AtomicU64::new(0),
            connections: Semaphore::new(config.max_connections.min(MAX_MACHINES)),
            refused_reports: AtomicU64::new(0),
            started: Instant::now(),
            tasks: tasks.clone(),
            config,
        }));
        fleet.spawn(background::publish(fleet.clone()));
        fleet.spawn(background::maintain(fleet.clone()));
        fleet
    }

    /// Returns the ID of the server's origin peer.
    pub fn server(&self) -> PeerId {
        self.0.config.server
    }

    pub fn cluster(&self) -> &Cluster {
        &self.0.config.cluster
    }

    /// Returns all machines, sorted by their unique names.
    pub fn roster(&self) -> Vec<MachineOut> {
        let mut machines = self.0.roster.lock().list();
        machines.sort_by_cached_key(|machine| natural(&machine.name));
        machines
    }

    pub fn machine_counts(&self) -> MachineCounts {
        self.0.roster.lock().machines().values().map(|machine| machine.state).collect()
    }

    pub fn summary(&self) -> FleetSummary {
        self.0.roster.lock().summary()
    }

    /// Returns whether a remote machine is reporting, and `entries` has every version that online machines reported.
    pub fn is_covered_by(&self, entries: &[Arc<FileUpdate>]) -> bool {
        self.0.roster.lock().is_covered_by(entries)
    }

    /// Returns the number of malformed, oversized, impersonating or excess reports since the server started.
    pub fn refused_reports(&self) -> u64 {
        self.0.refused_reports.load(Ordering::Relaxed)
    }

    /// Removes a machine durably. It is listed again if it reports.
    ///
    /// # Errors
    /// Fails if the machine is unknown or online, or the roster cannot be saved.
    pub async fn forget(&self, id: PeerId) -> Result<(), ForgetError> {
        self.update(|roster| {
            if roster.listed_machine(id).ok_or(ForgetError::NotFound)?.is_online() {
                return Err(ForgetError::Online);
            }
            roster.forget(id);
            Ok(())
        })?;
        self.wake_rollouts();
        Ok(self.save().await?)
    }

    /// Counts the machines by their progress with a file's latest version.
    pub fn counts(&self, file: &FileRecord) -> RolloutCounts {
        self.0.roster.lock().counts(file)
    }

    /// Returns a cheap test that recognises complete deliveries, for skipping them when scanning many files.
    pub fn known_complete(&self) -> impl Fn(&FileRecord) -> bool {
        let complete = self.0.roster.lock().complete_positions();
        move |file| self.0.roster.lock().position(file).is_some_and(|position| complete.contains(position))
    }

    /// Returns a test for the files whose delivery can have failed, which is cheaper than describing it.
    pub fn may_have_failed(&self) -> impl Fn(&FileRecord) -> bool {
        let failed = self.0.roster.lock().failed_positions();
        move |file| self.0.roster.lock().position(file).is_none_or(|position| failed.contains(position))
    }

    /// Returns every machine's progress with a version of a file whose newest version is `latest`.
    pub fn delivery(&self, file: &FileRecord, latest: Version) -> DeliveryOut {
        let mut delivery = self.0.roster.lock().delivery(file, latest);
        delivery.machines.sort_by_cached_key(|machine| (machine.state, natural(&machine.name)));
        delivery
    }

    /// Describes the delivery of a file's latest version, without its machines.
    pub fn delivery_summary(&self, latest: &FileRecord) -> DeliveryOut {
        let roster = self.0.roster.lock();
        roster.summarise(latest, roster.counts(latest))
    }

    /// Returns a receiver that is notified after each batch of changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Waits until the server has learnt what the reconnecting machines know, but only until `window` after its start.
    pub async fn wait_for_reconnection(&self, window: Duration) {
        while self.0.started.elapsed() < window && !self.0.roster.lock().has_caught_up() {
            sleep(RECONNECTION_POLL_INTERVAL).await;
        }
    }

    /// Indexes the catalogue with which a peer in this process started.
    pub fn load_catalogue(&self, catalogue: &Catalogue) {
        self.update(|roster| catalogue.iter().for_each(|update| roster.register(update, false)));
    }

    /// Learns of file versions from any peer in this process, and of other peers and rejections from the origin peer.
    pub fn learn(&self, local_peer: PeerId, event: &NodeEvent) {
        match event {
            NodeEvent::Applied { update, .. } => self.update(|roster| roster.register(update, true)),
            _ if local_peer != self.server() => {}
            NodeEvent::Recorded { record } => self.update(|roster| roster.recorded(record)),
            NodeEvent::Unverified { sender, reason, .. } => self.0.roster.lock().origin_rejected(*sender, *reason),
            NodeEvent::Unrecorded { peer } => self.0.roster.lock().unrecorded(*peer),
            NodeEvent::NeighbourUp { peer, addr, .. } => self.0.roster.lock().set_neighbour(*peer, Some(*addr)),
            NodeEvent::NeighbourDown { peer, .. } => self.0.roster.lock().set_neighbour(*peer, None),
            _ => {}
        }
    }

    /// Returns whether a census record may have outlived its machine. No view shows such a machine until it reports.
    pub fn is_gone(&self, record: &Record) -> bool {
        self.0.roster.lock().is_gone(record)
    }

    /// Learns who may read a confidential version, before the version itself. `None` for an update that ends such
    /// versions.
    pub fn learn_readers(&self, update: &FileUpdate, readers: Option<Labels>) {
        self.0.roster.lock().set_readers(update, readers);
    }

    /// Sets the publishers whose versions replace all others.
    pub fn set_trust(&self, trust: Trust) {
        self.0.roster.lock().set_trust(trust);
    }

    /// Indexes a version that a peer in this process has verified.
    pub fn learn_signed(&self, SignedUpdate { update, signature }: &SignedUpdate) {
        self.update(|roster| roster.register_from(update, Some(Arc::clone(&signature.certificate)), true));
    }

    /// Serves an inbound status connection.
    pub fn accept(&self, connection: Connection) {
        self.spawn(session::serve(self.clone(), connection));
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.tasks.spawn(self.0.tasks.token().clone().run_until_cancelled_owned(Box::pin(task)));
    }

    async fn save(&self) -> Result<(), StoreError> {
        let fleet = self.clone();
        let commit = move || {
            let mut store = fleet.0.store.lock();
            fleet.0.roster.lock().take_changes(&mut store.pending);
            store.commit()
        };
        spawn_blocking(commit).await.map_err(io::Error::other)?
    }

    /// Changes the roster and schedules publication.
    fn update<T>(&self, change: impl FnOnce(&mut Roster) -> T) -> T {
        let result = change(&mut self.0.roster.lock());
        self.0.changed.notify_one();
        result
    }
}
