//! Starts and controls a gossip peer over TCP. [`actor`] drives the protocol core.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::identity::{Key, KeyError};
use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy::Follow;
use grapevine_deploy::results::ExportResults;
use grapevine_net::dial::{HostPort, Resolver};
use grapevine_net::pki::Cluster;
use grapevine_net::pki::credentials::CredentialsError;
use grapevine_sqlite::DbError;
use shared::gossip::config::Config;
use shared::gossip::io::JournalSeq;
use shared::ids::{FileId, PeerId, Version};
use shared::wire::rest::PeerSaysOut;
use shared::wire::update::FileUpdate;
use tokio::net::TcpListener;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::fault_injection::InjectedFaults;
use crate::host::HostRoster;
use crate::peer::actor::{Actor, Command};
use crate::peer::conn::Traffic;
use crate::peer::downloads::Downloads;
use crate::peer::interner::Interner;
use crate::peer::observer::{Observer as _, Observers, PeerEndpoint};
use crate::peer::state::{Identity, PersistedState};
use crate::peer::status::StatusConfig;
use crate::peer::status::tracker::Tracker;
use crate::transfer::TransferConfig;

pub mod actor;
mod conditions;
mod confidential;
pub mod conn;
mod delivery;
mod dialling;
mod downloads;
pub mod event_publisher;
pub mod interner;
pub mod known_files;
pub mod listener;
pub mod log;
pub mod metrics;
pub mod observer;
mod send_buffers;
pub mod settling;
pub mod state;
pub mod status;
pub mod totals;

/// Time allowed for a graceful shutdown: notifying neighbours and flushing the journal.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Capacity of the command queue. A full queue applies backpressure to publishers.
const COMMAND_QUEUE: usize = 256;

#[derive(Debug, Clone, Default)]
pub struct PeerConfig {
    /// Address that other peers should dial, if it differs from the bound address.
    pub advertise: Option<SocketAddr>,
    /// Bootstrap peers used to join the overlay.
    pub contacts: Vec<HostPort>,
    pub resolver: Resolver,
    /// File versions to announce at startup, without content.
    pub inject: Vec<(FileId, Version)>,
    /// Directory for the peer's key and catalogue. With `None`, nothing is persisted.
    pub data_dir: Option<PathBuf>,
    /// Generates a new peer ID even if `data_dir` already contains a key.
    pub new_identity: bool,
    pub gossip: Config,
    /// Counters for outgoing traffic.
    pub traffic: Arc<Traffic>,
    /// Deduplicates updates and census records in memory across the peers of this process.
    pub pool: Option<Interner>,
    /// Blob transfer settings. With `None`, the peer replicates metadata only.
    pub transfer: Option<TransferConfig>,
    /// Identity key to use instead of loading or generating one.
    pub key: Option<Key>,
    pub cluster: Cluster,
    /// Injected faults that apply to this peer and its links.
    pub faults: InjectedFaults,
}

#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("failed to get the peer's listening address")]
    Listen(#[source] std::io::Error),
    #[error("failed to create the data directory {path}")]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("failed to read the peer's state")]
    State(#[from] DbError),
    #[error("the peer's state is damaged: {0}")]
    Damaged(String),
    #[error("failed to get random numbers from the operating system")]
    Random(#[from] getrandom::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
}

impl PeerError {
    /// Whether the error indicates corrupt peer state on disk.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::State(error) => error.is_damaged(),
            Self::Damaged(_) => true,
            Self::Listen(_) | Self::Directory { .. } | Self::Random(_) | Self::Key(_) | Self::Credentials(_) => false,
        }
    }

    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::State(error) => error.is_disk_full(),
            Self::Directory { source, .. } | Self::Key(KeyError::File { source, .. }) => {
                source.kind() == std::io::ErrorKind::StorageFull
            }
            Self::Listen(_) | Self::Damaged(_) | Self::Random(_) | Self::Key(_) | Self::Credentials(_) => false,
        }
    }
}

#[derive(Debug)]
pub struct PeerHandle {
    id: PeerId,
    pub addr: SocketAddr,
    commands: mpsc::Sender<Command>,
    tasks: Tasks,
    actor: JoinHandle<()>,
    /// The blob transfer task. Completes after its last disk write.
    transfer: Option<JoinHandle<()>>,
    /// The status reporting task. Completes after its goodbyes.
    reporter: Option<JoinHandle<()>>,
    tracker: Option<Arc<Tracker>>,
    /// Last persisted journal sequence number. The channel closes with the journal.
    stored: Option<watch::Receiver<JournalSeq>>,
}

impl PeerHandle {
    pub fn id(&self) -> PeerId {
        self.id
    }

    /// Broadcasts a file update. Does nothing if the peer has stopped.
    pub async fn publish(&self, update: FileUpdate) {
        drop(self.commands.send(Command::Publish(update.into())).await);
    }

    pub fn commands(&self) -> mpsc::Sender<Command> {
        self.commands.clone()
    }

    /// Requests the peer's links and counters. Returns `None` if its command queue is full or closed.
    pub fn describe(&self) -> Option<oneshot::Receiver<PeerSaysOut>> {
        self.request(Command::Describe)
    }

    /// Requests the peer's catalogue, including tombstones. Returns `None` if its command queue is full or closed.
    pub fn known(&self) -> Option<oneshot::Receiver<Vec<Arc<FileUpdate>>>> {
        self.request(Command::Known)
    }

    fn request<T>(&self, command: fn(oneshot::Sender<T>) -> Command) -> Option<oneshot::Receiver<T>> {
        let (reply, response) = oneshot::channel();
        self.commands.try_send(command(reply)).ok().map(|()| response)
    }

    /// Shuts the peer down gracefully. Kills it if that takes longer than [`LEAVE_TIMEOUT`].
    pub async fn leave(mut self) {
        // The actor has already stopped.
        if let Err(SendError(_)) = self.commands.send(Command::Leave).await {
            return self.kill().await;
        }
        let ended = tokio::time::timeout(LEAVE_TIMEOUT, &mut self.actor).await;
        if ended.is_err() {
            return self.kill().await;
        }
        join(self.reporter).await;
        self.tasks.cancel();
        join(self.transfer).await;
    }

    /// Stops the peer without notifying neighbours. Unwritten changes are lost.
    ///
    /// Waits up to [`LEAVE_TIMEOUT`] for the journal to close, so that it can be reopened.
    pub async fn kill(self) {
        self.tasks.cancel();
        // The runtime has already reported any panic.
        drop(self.actor.await);
        join(self.reporter).await;
        join(self.transfer).await;
        if let Some(stored) = self.stored {
            drop(tokio::time::timeout(LEAVE_TIMEOUT, actor::flushed(stored)).await);
        }
    }
}

async fn join(task: Option<JoinHandle<()>>) {
    if let Some(task) = task {
        drop(tokio::time::timeout(LEAVE_TIMEOUT, task).await);
    }
}

/// Loads the persisted state and starts a peer on `listener`. Corrupt state is quarantined. The peer dials the
/// `recalled` addresses like those that it has saved.
///
/// # Errors
/// Fails if the state cannot be read or [`start`] fails.
pub async fn spawn(
    listener: TcpListener,
    config: PeerConfig,
    status: StatusConfig,
    mut observers: Observers,
    recalled: &[SocketAddr],
    tasks: &Tasks,
) -> Result<PeerHandle, PeerError> {
    let bound = listener.local_addr().map_err(PeerError::Listen)?;
    let tracker = status.name.as_ref().map(|name| Tracker::new(name, bound, &config, &status)).transpose()?;
    if let Some(tracker) = &tracker {
        observers = observers.and(tracker.clone());
    }
    let tasks = tasks.child();
    let identity = match config.key.clone() {
        Some(key) => Identity::Given(key),
        None if config.new_identity => Identity::New,
        None => Identity::Kept,
    };
    let mut persisted = state::load(config.data_dir.as_deref(), identity, &tasks).await?;
    persisted.known.extend(recalled);
    if let Some((quarantined, error)) = &persisted.set_aside {
        observers.state_was_damaged(quarantined, error);
    }
    let faults = config.faults.clone();
    let is_origin = config.transfer.as_ref().is_some_and(|transfer| transfer.rules.follow == Follow::Origin);
    let own_fleet = if is_origin { status.fleet.as_deref() } else { None };
    let candidates =
        own_fleet.map(HostRoster::candidates).or_else(|| status.deployments.as_ref().map(ExportResults::candidates));
    let mut actor = Actor::new(listener, config, persisted, observers, tasks.clone(), status.fleet.clone())?;
    if let Some(deployments) = &status.deployments {
        actor.follow_selection(deployments.selection());
    }
    let credentials = actor.credentials();
    let (handle, downloads) = run(Box::new(actor), tasks.clone())?;
    if let Some(Downloads { transfer, .. }) = &downloads {
        if let Some(candidates) = candidates {
            transfer.follow_candidates(candidates, &tasks);
        }
        if let Some(fleet) = own_fleet {
            transfer.serve_uploads(fleet, &tasks);
        }
    }
    let reporter =
        tracker.clone().map(|tracker| status::start(tracker, status, credentials, faults, downloads, &tasks));
    Ok(PeerHandle { reporter, tracker, ..handle })
}

/// Starts a peer from already loaded state. It runs until `tasks` is cancelled.
///
/// # Errors
/// Fails if the listener's address, credentials or system randomness are unavailable.
pub fn start(
    listener: TcpListener,
    config: PeerConfig,
    persisted: PersistedState,
    observers: Observers,
    tasks: Tasks,
) -> Result<PeerHandle, PeerError> {
    run(Box::new(Actor::new(listener, config, persisted, observers, tasks.clone(), None)?), tasks)
        .map(|(handle, _)| handle)
}

/// Takes a box because a future reserves space for every move of the actor: four times 4 KiB.
fn run(mut actor: Box<Actor>, tasks: Tasks) -> Result<(PeerHandle, Option<Downloads>), PeerError> {
    let (commands, inbox) = mpsc::channel(COMMAND_QUEUE);
    let stored = actor.watch_journal();
    let transfer = actor.begin_transfers()?;
    let downloads = actor.downloads();
    let PeerEndpoint { peer: id, addr, bound: _ } = actor.place();
    let actor = tasks.spawn(actor.run(inbox));
    Ok((PeerHandle { id, addr, commands, tasks, actor, transfer, reporter: None, tracker: None, stored }, downloads))
}
