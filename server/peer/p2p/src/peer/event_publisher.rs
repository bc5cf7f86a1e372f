//! Publishes the events and health conditions of local peers to the event hub.

use std::path::Path;
use std::sync::Arc;

use grapevine_base::events::Hub;
use grapevine_storage::store::Store;
use parking_lot::Mutex;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::event_mapping::{self, EventMapper};
use shared::gossip::io::NodeEvent;
use shared::gossip::signatures::Verifier;
use shared::gossip::stats::Stats;
use shared::wire::condition::Condition;
use shared::wire::event::{Event, PeerState};
use shared::wire::file_view::FileView;
use shared::wire::overview::RestoredFiles;
use shared::wire::seal::{Opening, Seal};
use shared::wire::signed::Signature;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;

use crate::peer::PeerError;
use crate::peer::conditions::{self, ConditionChange, PeerConditions};
use crate::peer::observer::{Observer, PeerEndpoint, Restriction};
use crate::transfer::events::ContentEvent;

/// Maximum already stored blobs reported as individual events. Above this, subscribers get a new snapshot.
const MAX_INDIVIDUAL_EVENTS: usize = 64;

/// An observer that publishes peer events to the hub. Shared by all peers of a process.
#[derive(Debug)]
pub struct EventPublisher {
    hub: Hub,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    mapper: EventMapper,
    conditions: PeerConditions,
}

impl EventPublisher {
    pub fn new(hub: Hub) -> Self {
        Self { hub, inner: Mutex::default() }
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

/// Observer for the origin peer. Publishes link events only, since its catalogue is the server's. Reports received
/// updates and corrupt blobs to the store.
#[derive(Debug)]
pub struct OriginEventPublisher(pub Arc<EventPublisher>, pub Store);

impl Observer for OriginEventPublisher {
    fn started(&self, at: PeerEndpoint, _catalogue: &Catalogue) {
        let mut inner = self.0.inner.lock();
        self.0.hub.emit(inner.mapper.origin_started(at.peer, at.addr));
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        match event {
            NodeEvent::Applied { update, .. } => self.1.heard(update),
            NodeEvent::Received { .. } => {}
            event => self.0.observe(at, event),
        }
    }

    fn stopped(&self, at: PeerEndpoint, state: PeerState, counters: &Stats) {
        self.0.stopped(at, state, counters);
    }

    fn state_was_damaged(&self, quarantined: &Path, cause: &PeerError) {
        self.0.state_was_damaged(quarantined, cause);
    }

    fn trust_changed(&self, _verifier: &Arc<dyn Verifier>) {
        self.1.note_signatures_required();
    }

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        if let Some(seal) = restriction.map(|it| it.seal.clone()).or_else(|| Seal::of_deletion(update)) {
            self.1.heard_seal(update, &seal, None);
        }
    }

    fn opened(&self, update: &Arc<FileUpdate>, (seal, opening): (&Seal, Opening), _signature: Option<&Signature>) {
        self.1.heard_seal(update, seal, Some(opening));
    }

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
        if let ContentEvent::Damaged { updates, read } = event {
            for update in updates {
                self.1.report_damage(update, *read);
            }
        }
    }
}
