//! The Grapevine node under test: a peer as `grapevine peer` runs it, plus an observer that records delivery times.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::clock;
use grapevine_base::shutdown::Tasks;
use grapevine_p2p::peer::conn::Traffic;
use grapevine_p2p::peer::interner::Interner;
use grapevine_p2p::peer::log::PeerLoggers;
use grapevine_p2p::peer::metrics::EventCounters;
use grapevine_p2p::peer::observer::{Observer, Observers, PeerEndpoint};
use grapevine_p2p::peer::state::{self, Identity};
use grapevine_p2p::peer::{self, PeerConfig, PeerError, PeerHandle};
use parking_lot::Mutex;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::hybrid_clock::{Clock, Stamp};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::event::PeerState;
use shared::wire::update::FileUpdate;
use tokio::net::TcpListener;

use crate::BenchError;
use crate::arrivals::Arrivals;
use crate::control::Status;
use crate::procfs::now_ns;
use crate::update_ids::{self, Arrival, FilePattern};

/// Encoded size of an update with an empty name.
const UPDATE_OVERHEAD_BYTES: usize = 56;

/// Resources shared by the peers of one process.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) traffic: Arc<Traffic>,
    /// Set if the process hosts more than one peer.
    pub(crate) interner: Option<Interner>,
    pub(crate) logs: PeerLoggers,
}

#[derive(Debug)]
pub(crate) struct Node {
    listener: Option<TcpListener>,
    preloaded: Catalogue,
    handle: Option<PeerHandle>,
    observer: Arc<TimingObserver>,
    shared: Shared,
    tasks: Tasks,
    clock: Clock,
}

#[derive(Debug)]
struct TimingObserver {
    arrivals: Arc<Arrivals>,
    statistics: Mutex<Status>,
}

impl Observer for TimingObserver {
    fn started(&self, _at: PeerEndpoint, _catalogue: &Catalogue) {}

    fn observe(&self, _at: PeerEndpoint, event: &NodeEvent) {
        match event {
            NodeEvent::Applied { update, .. } => {
                let Some(arrival) = update_ids::arrival(&update.file, update.version) else { return };
                self.arrivals.arrived(&arrival);
                if arrival == Arrival::Preloaded {
                    let mut status = self.statistics.lock();
                    status.files += 1;
                    status.files_at_ns = now_ns();
                }
            }
            NodeEvent::NeighbourUp { .. } => self.statistics.lock().neighbours += 1,
            NodeEvent::NeighbourDown { reason, .. } => {
                let mut status = self.statistics.lock();
                status.neighbours -= 1;
                *status.lost.entry(reason.to_string()).or_default() += 1;
            }
            NodeEvent::Suspected { .. } => {
                let mut status = self.statistics.lock();
                status.suspected += 1;
                status.suspected_at_ns = now_ns();
            }
            _ => {}
        }
    }

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _error: &PeerError) {}
}

impl Node {
    /// Prepares a peer with a preloaded catalogue, without starting it.
    pub(crate) fn new(
        listener: TcpListener,
        initial: Catalogue,
        arrivals: Arc<Arrivals>,
        shared: Shared,
        tasks: &Tasks,
    ) -> Self {
        let statistics = Mutex::new(Status { neighbours: 0, files: 0, ..Status::empty() });
        let (observer, tasks) = (Arc::new(TimingObserver { arrivals, statistics }), tasks.clone());
        Self {
            listener: Some(listener),
            preloaded: initial,
            handle: None,
            observer,
            shared,
            tasks,
            clock: Clock::default(),
        }
    }

    /// Starts the peer and joins the overlay through `contact`.
    pub(crate) async fn join(&mut self, contact: Option<SocketAddr>) -> Result<(), BenchError> {
        let Some(listener) = self.listener.take() else { return Ok(()) };
        let config = PeerConfig {
            contacts: contact.into_iter().map(Into::into).collect(),
            traffic: self.shared.traffic.clone(),
            pool: self.shared.interner.clone(),
            ..PeerConfig::default()
        };
        let mut initial = state::load(None, Identity::Kept, &self.tasks).await?;
        initial.catalogue = std::mem::take(&mut self.preloaded);
        self.handle = Some(peer::start(listener, config, initial, self.observers(), self.tasks.child())?);
        Ok(())
    }

    /// Returns the peer's observers, with the timing observer first so that logging does not delay its timestamps.
    fn observers(&self) -> Observers {
        let observer = Observers::default().and(self.observer.clone());
        observer.and(self.shared.logs.of_a_peer()).and(Arc::new(EventCounters::default()))
    }

    pub(crate) fn status(&self) -> Status {
        self.observer.statistics.lock().clone()
    }

    /// Publishes one update, of about `payload` bytes, from the stream that starts at update `first`.
    pub(crate) async fn publish(
        &mut self,
        files: FilePattern,
        first: usize,
        index: usize,
        payload: usize,
    ) -> Result<(), BenchError> {
        let handle = self.handle.as_ref().ok_or(io::Error::from(io::ErrorKind::NotConnected))?;
        let (file, version) = files.name(first, index).map_err(io::Error::other)?;
        if let Some(arrival) = update_ids::arrival(&file, version) {
            self.observer.arrivals.arrived(&arrival);
        }
        handle.publish(padded_update(file, version, self.clock.tick(clock::now_ms()), handle.id(), payload)).await;
        Ok(())
    }
}

/// Builds the preloaded catalogue, which is identical on every peer.
pub(crate) fn preloaded(files: usize, payload: usize) -> Result<Catalogue, BenchError> {
    let change = |number| {
        Ok(Arc::new(padded_update(update_ids::preloaded_id(number)?, Version(1), Stamp(0), PeerId([1; 32]), payload)))
    };
    let initial: Result<Catalogue, _> = (0..files).map(change).collect();
    Ok(initial.map_err(|error: shared::ids::IdError| io::Error::other(error))?)
}

fn padded_update(file: FileId, version: Version, stamp: Stamp, origin: PeerId, payload: usize) -> FileUpdate {
    let name = "x".repeat(payload.saturating_sub(UPDATE_OVERHEAD_BYTES).max(1));
    FileUpdate { name, ..FileUpdate::injected(file, version, stamp, origin) }
}
