//! Publishes the events and health conditions of local peers to the event hub.

use std::path::Path;
use std::sync::Arc;

use grapevine_base::events::Hub;
use parking_lot::Mutex;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::event_mapping::{self, EventMapper};
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::wire::condition::Condition;
use shared::wire::event::{Event, PeerState};
use shared::wire::file_view::FileView;
use shared::wire::overview::RestoredFiles;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;

use crate::host::HostRoster;
use crate::peer::PeerError;
use crate::peer::conditions::{self, ConditionChange, PeerConditions};
use crate::peer::observer::{Observer, PeerEndpoint};
use crate::transfer::events::ContentEvent;

/// Maximum already stored blobs reported as individual events. Above this, subscribers get a new snapshot.
const MAX_INDIVIDUAL_EVENTS: usize = 64;

/// An observer that publishes peer events to the hub. Shared by all peers of a process.
#[derive(Debug)]
pub struct EventPublisher {
    hub: Hub,
    /// `None` on a standalone peer.
    roster: Option<Arc<dyn HostRoster>>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    mapper: EventMapper,
    conditions: PeerConditions,
}

impl EventPublisher {
    pub fn new(hub: Hub, roster: Option<Arc<dyn HostRoster>>) -> Self {
        Self { hub, roster, inner: Mutex::default() }
    }

    /// Announces a server's origin peer, whose catalogue is that of the server.
    pub fn origin_started(&self, at: PeerEndpoint) {
        let mut inner = self.inner.lock();
        self.hub.emit(inner.mapper.origin_started(at.peer, at.addr));
    }

    fn update_conditions(&self, at: PeerEndpoint, change: ConditionChange) {
        let mut inner = self.inner.lock();
        for (condition, message) in inner.conditions.apply(at.peer, change) {
            // Each peer's logger already logs the condition.
            match message {
                Some(message) => drop(self.hub.begin(condition, message)),
                None => drop(self.hub.end(condition)),
            }
        }
    }
}

impl Observer for EventPublisher {
    fn started(&self, at: PeerEndpoint, catalogue: &Catalogue) {
        self.hub.load(event_mapping::restored_state(at.peer, catalogue));
        let mut inner = self.inner.lock();
        self.hub.emit(inner.mapper.started(at.peer, at.addr, catalogue.files()));
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        if let Some(change) = conditions::change(at, event) {
            self.update_conditions(at, change);
        }
        if let NodeEvent::Recorded { record } = event
            && self.roster.as_ref().is_some_and(|roster| roster.is_gone(record))
        {
            return;
        }
        // Emit under the lock to preserve causal order between peers.
        let mut inner = self.inner.lock();
        if let Some(event) = inner.mapper.heard(at.peer, event) {
            self.hub.emit(event);
        }
    }

    fn stopped(&self, at: PeerEndpoint, state: PeerState, _stats: &Stats) {
        self.update_conditions(at, conditions::CLEAR_ON_STOP);
        let mut inner = self.inner.lock();
        for event in inner.mapper.stopped(at.peer, state) {
            self.hub.emit(event);
        }
    }

    fn state_was_damaged(&self, quarantined: &Path, _cause: &PeerError) {
        self.hub.begin(Condition::DamagedPeerState, conditions::damaged_state_message(quarantined));
    }

    /// Drops a higher version from the overview once no peer has it. The roster does so for the rollouts it follows.
    fn signed(&self, SignedUpdate { update, .. }: &SignedUpdate) {
        let is_replaced = |view: &FileView| {
            let is_in_transit = view.rollout.is_some() || view.published_ms.is_some();
            view.is_foreign(update.version)
                && !is_in_transit
                && view.holders.values().all(|held| held.version <= update.version)
        };
        if self.hub.read(|overview| overview.files.get(&update.file).is_some_and(is_replaced)) {
            self.hub.roll_back(update);
        }
    }

    fn content(&self, at: PeerEndpoint, event: &ContentEvent) {
        let peer = at.peer;
        let of = |update: &FileUpdate| (update.file.clone(), update.version, update.owner.clone());
        self.hub.emit(match event {
            ContentEvent::Came { update, held_bytes, bytes_per_second, from } => {
                let ((file, version, owner), from) = (of(update), from.iter().copied().collect());
                let (held_bytes, bytes_per_second) = (*held_bytes, *bytes_per_second);
                Event::ContentCame { peer, file, version, held_bytes, bytes_per_second, from, owner }
            }
            ContentEvent::Held { update, took, fetched_bytes: _ } => {
                let (file, version, owner) = of(update);
                let took_ms = Some(u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
                Event::ContentHeld { peer, file, version, took_ms, owner }
            }
            ContentEvent::Waits { update, reason } | ContentEvent::Failed { update, reason } => {
                let ((file, version, owner), reason) = (of(update), reason.clone());
                Event::ContentWaits { peer, file, version, reason, owner }
            }
            ContentEvent::Kept(files, _) if files.len() > MAX_INDIVIDUAL_EVENTS => {
                let versions =
                    files.iter().map(|update| (update.file.clone(), update.version, update.deleted)).collect();
                return self.hub.load(RestoredFiles { peer, versions, contents: true });
            }
            ContentEvent::Kept(files, _) => {
                for (file, version, owner) in files.iter().map(|update| of(update)) {
                    self.hub.emit(Event::ContentHeld { peer, file, version, took_ms: None, owner });
                }
                return;
            }
            // The roster raises `SourceUnreachable` for local and remote peers together.
            _ => return,
        });
    }
}
