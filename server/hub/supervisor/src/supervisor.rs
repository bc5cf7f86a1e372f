//! Supervises the local peers of `serve` and the origin peer, which serves uploaded files to other peers. One actor
//! owns them and handles commands in order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use grapevine_deploy::deploy::Deployer;
use grapevine_deploy::export::Exporter;
use grapevine_fleet::{Fleet, ForgetError};
use grapevine_net::dial::{HostPort, hairpin, wildcard_to_loopback};
use grapevine_net::pki::Cluster;
use grapevine_p2p::fault_injection::FaultInjection;
use grapevine_p2p::peer::event_publisher::EventPublisher;
use grapevine_p2p::peer::interner::Interner;
use grapevine_p2p::peer::log::PeerLoggers;
use grapevine_p2p::peer::metrics::EventCounters;
use grapevine_p2p::peer::observer::{Observer, Observers};
use grapevine_p2p::peer::status::StatusConfig;
use grapevine_p2p::peer::totals::PeerTotals;
use grapevine_p2p::peer::{self, PeerConfig, PeerError, PeerHandle, listener};
use grapevine_p2p::transfer::TransferConfig;
use grapevine_p2p::transfer::shared_blobs::SharedBlobs;
use grapevine_storage::store::Store;
use grapevine_tree::remove::remove_tree;
use shared::gossip::config::Config;
use shared::ids::PeerId;
use shared::wire::event::Event;
use shared::wire::rest::PeerSaysOut;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tracing::warn;

use crate::fleet_feed::FleetFeed;
use crate::store_feed::{OriginObserver, StoreFeed};
use crate::supervisor::workload::Workload;

pub(crate) mod origin;
mod startup;
pub mod workload;

/// Capacity of the command queue. Each sender waits for its reply.
const COMMAND_QUEUE: usize = 16;
/// Number of ports to try before giving up on starting a peer.
const MAX_PORT_ATTEMPTS: u16 = 100;

/// Timeout for a peer's status reply. A frozen peer never replies.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of stopped peers retained for a restart.
const MAX_STOPPED: usize = 1000;
/// How long a stopped peer's deployer may take to leave its directory to the next one.
const WORKLOAD_STOP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    #[error("there is no local peer {0}")]
    NotFound(PeerId),
    /// The operation is not valid in the peer's current state.
    #[error("the peer {0}")]
    WrongState(&'static str),
    #[error("the limit of {0} running peers has been reached (--max-peers)")]
    Full(u32),
    #[error("the limit of {0} stopped peers has been reached; remove some with DELETE /peers/ID?forget=true")]
    Crowded(usize),
    /// The peer's data directory could not be removed, so the peer stays registered.
    #[error("failed to remove the peer's data directory {dir}")]
    Forget { dir: PathBuf, source: io::Error },
    #[error("failed to listen on {addr}")]
    Bind { addr: SocketAddr, source: io::Error },
    #[error("failed to start the peer")]
    Start(#[from] PeerError),
    #[error("the server is shutting down")]
    ShuttingDown,
}

#[derive(Debug, Clone)]
pub struct SupervisorConfig {
    /// IP address on which the peers listen.
    pub host: IpAddr,
    /// Port of the first peer; later peers use the following ports. 0 selects any free port.
    pub first_port: u16,
    /// Maximum number of running peers.
    pub limit: u32,
    /// Parent of the per-peer data directories. With `None`, nothing is persisted.
    pub data_dir: Option<PathBuf>,
    /// Gives newly started peers a new ID, ignoring stored keys. Rejoining peers keep their ID.
    pub new_identity: bool,
    /// Bootstrap peers on other machines.
    pub contacts: Vec<HostPort>,
    pub cluster: Cluster,
    pub gossip: Config,
    /// Blob storage settings. With `None`, peers replicate metadata only and there is no origin peer.
    pub contents: Option<LocalBlobConfig>,
}

#[derive(Debug, Clone)]
pub struct LocalBlobConfig {
    pub store: Store,
    /// Stores a separate copy of each blob per peer instead of hard-linking.
    pub own_copies: bool,
    /// Download filter, bandwidth limits and quota.
    pub rules: TransferPolicy,
    pub runtime: Handle,
}

/// Handle to the supervisor of the local peers. Clones share state.
#[derive(Debug, Clone)]
pub struct Supervisor {
    commands: mpsc::Sender<Command>,
    entries: watch::Receiver<Vec<HostPort>>,
    content_at: watch::Receiver<Option<SocketAddr>>,
    cluster: Cluster,
    faults: FaultInjection,
    fleet: Fleet,
    shared_blobs: SharedBlobs,
    totals: Arc<PeerTotals>,
    policy: TransferPolicy,
    workload: Arc<OnceLock<Arc<dyn Workload>>>,
}

type Reply<T> = oneshot::Sender<Result<T, SupervisorError>>;

#[derive(Debug)]
enum Command {
    Start(Reply<PeerId>),
    StartOrigin(Reply<()>),
    Leave(PeerId, Reply<()>),
    Forget(PeerId, Reply<()>),
    Vacate(PeerId, Reply<()>),
    Kill(PeerId, Reply<()>),
    Rejoin(PeerId, Reply<PeerId>),
    Describe(PeerId, Reply<Option<oneshot::Receiver<PeerSaysOut>>>),
    /// Returns the origin peer's command queue.
    Origin(Reply<Option<mpsc::Sender<peer::actor::Command>>>),
    Recall(Vec<SocketAddr>, Reply<()>),
    Close(Reply<()>),
}

impl Supervisor {
    /// Starts a supervisor with no peers. They report to `fleet` under `machine_name`, and notify `exporter` of the files
    /// that they store. `advertise` is the external address of the first port; the following ports map to the following
    /// external ports.
    pub fn start(
        config: SupervisorConfig,
        exporter: Option<Arc<Exporter>>,
        hub: Hub,
        fleet: Fleet,
        machine_name: String,
        advertise: Option<SocketAddr>,
        tasks: &Tasks,
    ) -> Self {
        let (commands, inbox) = mpsc::channel(COMMAND_QUEUE);
        let (running, entries) = watch::channel(Vec::new());
        let (origin_at, content_at) = watch::channel(None);
        let (next_port, cluster) = (config.first_port, config.cluster.clone());
        let (peers, interner) = (BTreeMap::new(), Interner::default());
        let feed = Arc::new(FleetFeed(fleet.clone()));
        let publisher = Arc::new(EventPublisher::new(hub.clone(), Some(feed.clone())));
        let faults = FaultInjection::new(hub.clone());
        let (shared_blobs, origin, tasks_of_peers) = (SharedBlobs::default(), None, tasks.clone());
        if let Some(contents) = &config.contents {
            shared_blobs.add(contents.store.contents_dir());
        }
        let policy = config.contents.as_ref().map_or_default(|contents| contents.rules.clone());
        let totals = Arc::<PeerTotals>::default();
        let workload = Arc::default();
        let actor = Actor {
            workload: Arc::clone(&workload),
            totals: Arc::clone(&totals),
            config,
            exporter,
            faults: faults.clone(),
            fleet: feed,
            machine_name,
            advertise,
            hub,
            logs: PeerLoggers::default(),
            publisher,
            tasks: tasks_of_peers,
            peers,
            origin,
            running,
            origin_at,
            next_port,
            recalled: Vec::new(),
            interner,
            shared_blobs: shared_blobs.clone(),
        };
        tasks.spawn(actor.run(inbox));
        Self { commands, entries, content_at, cluster, faults, fleet, shared_blobs, totals, policy, workload }
    }

    /// Holds what each local peer runs. Set it before the first one starts.
    pub fn workload(&self) -> &OnceLock<Arc<dyn Workload>> {
        &self.workload
    }

    /// Returns the event counts of the local peers and the origin peer, and the limiters that count their bytes.
    pub fn totals(&self) -> (&PeerTotals, &TransferPolicy) {
        (&self.totals, &self.policy)
    }

    /// Returns the blob directories of the store and the local peers.
    pub fn shared_blobs(&self) -> &SharedBlobs {
        &self.shared_blobs
    }

    pub fn fleet(&self) -> &Fleet {
        &self.fleet
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn faults(&self) -> &FaultInjection {
        &self.faults
    }

    /// Watches the addresses of all running peers, origin peer first.
    pub fn entries(&self) -> watch::Receiver<Vec<HostPort>> {
        self.entries.clone()
    }

    /// Watches the origin peer's address. `None` while it is not running or advertises a wildcard address.
    pub fn content_at(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.content_at.clone()
    }

    /// Makes the peers that start from now on dial `addrs`. Unlike seeds, these never lead them into another fleet.
    pub async fn recall(&self, addrs: Vec<SocketAddr>) -> Result<(), SupervisorError> {
        self.request(|reply| Command::Recall(addrs, reply)).await
    }

    /// Starts another local peer, which joins through a running one.
    ///
    /// # Errors
    /// Fails if a peer limit is reached or the peer cannot start.
    pub async fn start_peer(&self) -> Result<PeerId, SupervisorError> {
        self.request(Command::Start).await
    }

    /// Starts the origin peer, which serves uploaded files. It cannot be stopped individually and does not count as a
    /// local peer. Does nothing if blob storage is disabled.
    ///
    /// # Errors
    /// Fails if the peer cannot start.
    async fn start_origin(&self) -> Result<(), SupervisorError> {
        self.request(Command::StartOrigin).await
    }

    /// Shuts a peer down gracefully.
    ///
    /// # Errors
    /// Fails if the peer is unknown, stopped or frozen.
    pub async fn leave(&self, peer: PeerId) -> Result<(), SupervisorError> {
        self.request(|reply| Command::Leave(peer, reply)).await
    }

    /// Removes a stopped peer and deletes its data directory.
    ///
    /// # Errors
    /// Fails if the peer is unknown or running, or the directory cannot be removed.
    pub async fn forget(&self, peer: PeerId) -> Result<(), SupervisorError> {
        self.request(|reply| Command::Forget(peer, reply)).await
    }

    /// Removes a machine from the roster and, if it is a stopped local peer, from this server. The next peer that starts
    /// then takes over its data directory.
    ///
    /// # Errors
    /// Fails if the machine is unknown or online, or the roster cannot be saved.
    pub async fn forget_machine(&self, machine: PeerId) -> Result<(), ForgetError> {
        let forgotten = self.fleet.forget(machine).await;
        // A failed save is retried, and a supervisor that has stopped has no peers.
        if matches!(forgotten, Ok(()) | Err(ForgetError::Store(_))) {
            drop(self.request(|reply| Command::Vacate(machine, reply)).await);
        }
        forgotten
    }

    /// Stops a peer without notifying its neighbours or flushing its state.
    ///
    /// # Errors
    /// Fails if the peer is unknown or stopped.
    pub async fn kill(&self, peer: PeerId) -> Result<(), SupervisorError> {
        self.request(|reply| Command::Kill(peer, reply)).await
    }

    /// Restarts a stopped peer with its previous address and state. Returns its ID, which changes if its key was
    /// corrupt.
    ///
    /// # Errors
    /// Fails if the peer is unknown, is running or cannot start.
    pub async fn rejoin(&self, peer: PeerId) -> Result<PeerId, SupervisorError> {
        self.request(|reply| Command::Rejoin(peer, reply)).await
    }

    /// Returns a peer's links and counters, or `None` if it is not running here or does not reply.
    ///
    /// # Errors
    /// Fails if the server is shutting down.
    pub async fn describe(&self, peer: PeerId) -> Result<Option<PeerSaysOut>, SupervisorError> {
        Ok(await_reply(self.request(|reply| Command::Describe(peer, reply)).await?, REPLY_TIMEOUT).await)
    }

    /// Shuts down all peers gracefully and stops the supervisor.
    pub async fn close(&self) {
        // An error means that the supervisor has already stopped.
        drop(self.request(Command::Close).await);
    }

    async fn request<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, SupervisorError> {
        let (reply, response) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_gone| SupervisorError::ShuttingDown)?;
        response.await.map_err(|_gone| SupervisorError::ShuttingDown)?
    }
}

async fn await_reply<T>(response: Option<oneshot::Receiver<T>>, limit: Duration) -> Option<T> {
    timeout(limit, response?).await.ok()?.ok()
}

#[derive(Debug)]
struct Actor {
    config: SupervisorConfig,
    exporter: Option<Arc<Exporter>>,
    faults: FaultInjection,
    fleet: Arc<FleetFeed>,
    machine_name: String,
    advertise: Option<SocketAddr>,
    hub: Hub,
    logs: PeerLoggers,
    publisher: Arc<EventPublisher>,
    totals: Arc<PeerTotals>,
    tasks: Tasks,
    /// Running and stopped peers. A stopped peer keeps its address and slot number.
    peers: BTreeMap<PeerId, Slot>,
    /// The origin peer and its listening address.
    origin: Option<(SocketAddr, PeerHandle)>,
    running: watch::Sender<Vec<HostPort>>,
    origin_at: watch::Sender<Option<SocketAddr>>,
    next_port: u16,
    /// See [`Supervisor::recall`].
    recalled: Vec<SocketAddr>,
    interner: Interner,
    shared_blobs: SharedBlobs,
    workload: Arc<OnceLock<Arc<dyn Workload>>>,
}

#[derive(Debug)]
struct Slot {
    number: usize,
    addr: SocketAddr,
    handle: Option<PeerHandle>,
    /// The tasks of the peer's [`Workload`].
    service: Tasks,
}

impl Actor {
    /// Handles commands until the supervisor is closed or all handles are dropped.
    async fn run(mut self, mut inbox: mpsc::Receiver<Command>) {
        while let Some(command) = inbox.recv().await {
            // Ignore send errors: the requester may have gone.
            match command {
                Command::Start(reply) => drop(reply.send(self.start().await)),
                Command::StartOrigin(reply) => drop(reply.send(self.start_origin().await)),
                Command::Leave(peer, reply) => drop(reply.send(self.leave(peer).await)),
                Command::Forget(peer, reply) => drop(reply.send(self.forget(peer).await)),
                Command::Vacate(peer, reply) => {
                    self.vacate(peer);
                    drop(reply.send(Ok(())));
                }
                Command::Kill(peer, reply) => drop(reply.send(self.kill(peer).await)),
                Command::Rejoin(peer, reply) => drop(reply.send(self.rejoin(peer).await)),
                Command::Describe(peer, reply) => drop(reply.send(Ok(self.describe(peer)))),
                Command::Origin(reply) => drop(reply.send(Ok(self.origin.as_ref().map(|(_, peer)| peer.commands())))),
                Command::Recall(addrs, reply) => {
                    self.recalled = addrs;
                    drop(reply.send(Ok(())));
                }
                Command::Close(reply) => {
                    self.close().await;
                    drop(reply.send(Ok(())));
                    return;
                }
            }
            self.publish_addrs();
        }
    }

    fn describe(&self, peer: PeerId) -> Option<oneshot::Receiver<PeerSaysOut>> {
        let running = self.peers.values().filter_map(|slot| slot.handle.as_ref());
        let mut running = running.chain(self.origin.as_ref().map(|(_, origin)| origin));
        running.find(|handle| handle.id() == peer)?.describe()
    }

    async fn start(&mut self) -> Result<PeerId, SupervisorError> {
        self.check_peer_limit()?;
        if self.peers.len() - self.running_count() >= MAX_STOPPED {
            return Err(SupervisorError::Crowded(MAX_STOPPED));
        }
        let (first, listener) = (self.next_port, self.bind_next()?);
        let taken: BTreeSet<usize> = self.peers.values().map(|slot| slot.number).collect();
        let number = (1..=self.peers.len()).find(|number| !taken.contains(number)).unwrap_or(self.peers.len() + 1);
        let started = self.spawn(number, listener, self.config.new_identity).await;
        if started.is_err() {
            // Reuse the port on the next attempt, since other peers may know it.
            self.next_port = first;
        }
        started
    }

    fn check_peer_limit(&self) -> Result<(), SupervisorError> {
        let limit = usize::try_from(self.config.limit).unwrap_or(usize::MAX);
        if self.running_count() >= limit { Err(SupervisorError::Full(self.config.limit)) } else { Ok(()) }
    }

    fn running_count(&self) -> usize {
        self.peers.values().filter(|slot| slot.handle.is_some()).count()
    }

    /// Binds the next port, skipping ports that are in use.
    fn bind_next(&mut self) -> Result<TcpListener, SupervisorError> {
        let mut tried = 0;
        loop {
            let addr = SocketAddr::new(self.config.host, self.next_port);
            let bound = listener::bind(addr);
            if self.next_port != 0 {
                self.next_port = self.next_port.checked_add(1).unwrap_or(self.config.first_port);
            }
            tried += 1;
            match bound {
                Ok(listener) => {
                    if let Some(external) = self.external(addr) {
                        hairpin::register(external, wildcard_to_loopback(addr));
                    }
                    return Ok(listener);
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && tried < MAX_PORT_ATTEMPTS => {
                    warn!("[P2P] {addr} is in use; trying the next port");
                }
                Err(source) => return Err(SupervisorError::Bind { addr, source }),
            }
        }
    }

    async fn start_origin(&mut self) -> Result<(), SupervisorError> {
        let Some(LocalBlobConfig { store, runtime, rules, .. }) = self.config.contents.clone() else { return Ok(()) };
        let (first, listener) = (self.next_port, self.bind_next()?);
        let addr = listener.local_addr().map_err(PeerError::Listen)?;
        let (shared_blobs, rules) = (
            self.shared_blobs.for_origin(Arc::new(StoreFeed(store.clone()))),
            TransferPolicy { follow: Follow::Origin, ..rules },
        );
        let config = PeerConfig {
            key: Some(store.key().clone()),
            transfer: Some(TransferConfig {
                dir: store.contents_dir().to_owned(),
                depot: shared_blobs,
                rules,
                runtime,
            }),
            ..self.peer_config("origin", addr)
        };
        let observers = self.observers(Arc::new(OriginObserver { events: self.publisher.clone(), store }));
        let status = StatusConfig { fleet: Some(self.fleet.clone()), ..StatusConfig::default() };
        let started = peer::spawn(listener, config, status, observers, &self.recalled, &self.tasks).await;
        if started.is_err() {
            self.next_port = first;
        }
        self.origin = Some((addr, started?));
        Ok(())
    }

    /// Returns the advertised address of the peer that listens on `bound`, if there is one.
    fn external(&self, bound: SocketAddr) -> Option<SocketAddr> {
        let (first, offset) = (self.advertise?, bound.port().checked_sub(self.config.first_port)?);
        Some(SocketAddr::new(first.ip(), first.port().checked_add(offset)?))
    }

    /// Builds the configuration of the peer whose data directory is `name`.
    fn peer_config(&self, name: &str, bound: SocketAddr) -> PeerConfig {
        let running = self.peers.values().filter(|slot| slot.handle.is_some()).map(|slot| slot.addr);
        let first_running = running.chain(self.origin.as_ref().map(|(addr, _)| *addr)).next();
        let first_running = first_running.map(|addr| self.external(addr).unwrap_or(wildcard_to_loopback(addr)).into());
        PeerConfig {
            advertise: self.external(bound),
            contacts: first_running.into_iter().chain(self.config.contacts.iter().cloned()).collect(),
            data_dir: self.config.data_dir.as_ref().map(|dir| dir.join(name)),
            gossip: self.config.gossip.clone(),
            cluster: self.config.cluster.clone(),
            pool: Some(self.interner.clone()),
            faults: self.faults.faults(),
            ..PeerConfig::default()
        }
    }

    /// Builds the transfer configuration of the peer whose data directory is `name`.
    fn transfer(&self, name: &str) -> Option<TransferConfig> {
        let (contents, dir) = (self.config.contents.as_ref()?, self.config.data_dir.as_ref()?);
        let shared_blobs = if contents.own_copies { self.shared_blobs.unlinked() } else { self.shared_blobs.clone() };
        let (rules, runtime) = (contents.rules.clone(), contents.runtime.clone());
        Some(TransferConfig { dir: dir.join(name).join("contents"), depot: shared_blobs, rules, runtime })
    }

    /// Starts the peer in slot `number`. The slot names its data directory, so its state survives a port change.
    async fn spawn(
        &mut self,
        number: usize,
        listener: TcpListener,
        new_identity: bool,
    ) -> Result<PeerId, SupervisorError> {
        let addr = listener.local_addr().map_err(PeerError::Listen)?;
        let name = number.to_string();
        let mut config = PeerConfig { new_identity, transfer: self.transfer(&name), ..self.peer_config(&name, addr) };
        let service = Tasks::default();
        let guard = service.token().clone().drop_guard();
        let started =
            self.workload.get().zip(config.data_dir.as_ref()).map(|(it, dir)| it.start(number, dir, &service));
        let (machine_name, deployer) =
            started.transpose().map_err(|source| SupervisorError::Bind { addr, source })?.unzip();
        let status = StatusConfig {
            name: Some(machine_name.unwrap_or_else(|| self.machine_name.clone())),
            exports: self.exporter.as_deref().map(Exporter::results),
            deployments: deployer.as_deref().map(Deployer::results),
            fleet: Some(self.fleet.clone()),
            ..StatusConfig::default()
        };
        let mut observers = self.observers(self.publisher.clone());
        if let Some((deployer, transfer)) = deployer.zip(config.transfer.as_mut()) {
            transfer.rules.follow = deployer.selection();
            observers = observers.and(deployer);
        }
        let handle = peer::spawn(listener, config, status, observers, &self.recalled, &self.tasks).await?;
        guard.disarm();
        let id = handle.id();
        self.peers.retain(|_, slot| slot.number != number);
        self.peers.insert(id, Slot { number, addr, handle: Some(handle), service });
        Ok(id)
    }

    fn observers(&self, publisher: Arc<dyn Observer>) -> Observers {
        let observers =
            Observers::default().and(self.logs.of_a_peer()).and(publisher).and(Arc::new(EventCounters::default()));
        let observers = observers.and(self.fleet.clone()).and(self.totals.clone());
        match &self.exporter {
            Some(exporter) => observers.and(exporter.clone()),
            None => observers,
        }
    }

    async fn leave(&mut self, peer: PeerId) -> Result<(), SupervisorError> {
        let slot = self.peers.get_mut(&peer).ok_or(SupervisorError::NotFound(peer))?;
        if slot.handle.is_some() && self.faults.faults().is_frozen(&peer) {
            return Err(SupervisorError::WrongState(
                "is frozen and cannot shut down gracefully; heal the fault first, or kill the peer",
            ));
        }
        let handle = slot
            .handle
            .take()
            .ok_or(SupervisorError::WrongState("is already stopped; add ?forget=true to remove it and its data"))?;
        handle.leave().await;
        slot.service.shut_down(WORKLOAD_STOP_TIMEOUT).await;
        Ok(())
    }

    async fn forget(&mut self, peer: PeerId) -> Result<(), SupervisorError> {
        let slot = self.peers.get(&peer).ok_or(SupervisorError::NotFound(peer))?;
        if slot.handle.is_some() {
            return Err(SupervisorError::WrongState("is running; stop it before removing it"));
        }
        if let Some(dir) = self.config.data_dir.as_deref().map(|peers| peers.join(slot.number.to_string())) {
            let removed = dir.clone();
            let gone = spawn_blocking(move || remove_dir_atomically(&removed)).await;
            gone.map_err(io::Error::other).flatten().map_err(|source| SupervisorError::Forget { dir, source })?;
        }
        // The machine may never have reported, and a failed save is retried.
        drop(self.fleet.0.forget(peer).await);
        self.vacate(peer);
        Ok(())
    }

    /// Frees the slot of `peer`, unless that is running or not local.
    fn vacate(&mut self, peer: PeerId) {
        if self.peers.get(&peer).is_some_and(|slot| slot.handle.is_none()) {
            self.peers.remove(&peer);
            self.hub.emit(Event::PeerForgotten { peer });
        }
    }

    async fn kill(&mut self, peer: PeerId) -> Result<(), SupervisorError> {
        let slot = self.peers.get_mut(&peer).ok_or(SupervisorError::NotFound(peer))?;
        slot.handle.take().ok_or(SupervisorError::WrongState("is not running"))?.kill().await;
        slot.service.shut_down(WORKLOAD_STOP_TIMEOUT).await;
        Ok(())
    }

    async fn rejoin(&mut self, peer: PeerId) -> Result<PeerId, SupervisorError> {
        let slot = self.peers.get(&peer).ok_or(SupervisorError::NotFound(peer))?;
        if slot.handle.is_some() {
            return Err(SupervisorError::WrongState("is already running"));
        }
        self.check_peer_limit()?;
        let (number, addr) = (slot.number, slot.addr);
        let listener = listener::bind(addr).map_err(|source| SupervisorError::Bind { addr, source })?;
        self.spawn(number, listener, false).await
    }

    async fn close(&mut self) {
        // Frozen peers cannot shut down gracefully.
        self.faults.heal_all();
        // Stop them concurrently, so that none tries to reconnect to the others.
        let origin = self.origin.take().map(|(_, handle)| handle);
        let handles: Vec<PeerHandle> =
            self.peers.values_mut().filter_map(|slot| slot.handle.take()).chain(origin).collect();
        let leaving: Vec<_> = handles.into_iter().map(|handle| self.tasks.spawn(handle.leave())).collect();
        for left in leaving {
            // The runtime has already reported any panic.
            drop(left.await);
        }
        self.peers.values().for_each(|slot| slot.service.cancel());
        for slot in self.peers.values() {
            slot.service.shut_down(WORKLOAD_STOP_TIMEOUT).await;
        }
    }

    fn publish_addrs(&self) {
        let running = self.peers.values().filter(|slot| slot.handle.is_some()).map(|slot| slot.addr);
        // Prefer the origin peer for publishing uploads: the others may be partitioned or killed.
        let origin = self.origin.iter().map(|(addr, _)| *addr);
        self.running.send_replace(origin.chain(running).map(|addr| wildcard_to_loopback(addr).into()).collect());
        let at = self.origin.as_ref().map(|(addr, _)| self.external(*addr).unwrap_or(*addr));
        let at = at.filter(|addr| !addr.ip().is_unspecified());
        self.origin_at.send_if_modified(|known| std::mem::replace(known, at) != at);
    }
}

/// Removes a directory atomically by renaming it before deleting its files.
fn remove_dir_atomically(dir: &Path) -> io::Result<()> {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".forgotten");
    let trash = dir.with_file_name(name);
    // Left over from an interrupted removal.
    remove_tree(&trash)?;
    match fs::rename(dir, &trash) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    if let Some(parent) = dir.parent() {
        fs::File::open(parent)?.sync_all()?;
    }
    remove_tree(&trash)
}
