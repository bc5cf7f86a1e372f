//! Publishes the events and health conditions of local peers to the event hub.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::gossip::story::{self, Story};
use shared::wire::condition::Condition;
use shared::wire::event::{Event, PeerState};
use shared::wire::overview::Kept;
use shared::wire::update::FileUpdate;

use crate::hub::Hub;
use crate::peer::PeerError;
use crate::peer::fault::{self, Change, Faults};
use crate::peer::observer::{Observer, Place};
use crate::store::Store;
use crate::transfer::news::ContentEvent;

/// Maximum already stored blobs reported as individual events. Above this, subscribers get a new snapshot.
const FEW: usize = 64;

/// An observer that publishes peer events to the hub. Shared by all peers of a process.
#[derive(Debug)]
pub struct Teller {
    hub: Hub,
    told: Mutex<Told>,
}

#[derive(Debug, Default)]
struct Told {
    story: Story,
    faults: Faults,
}

impl Teller {
    pub fn new(hub: Hub) -> Self {
        Self { hub, told: Mutex::default() }
    }

    fn set(&self, at: Place, change: Change) {
        let mut told = self.lock();
        for (condition, fault) in told.faults.take(at.peer, change) {
            // Each peer's logger already logs the condition.
            match fault {
                Some(fault) => drop(self.hub.begin(condition, fault)),
                None => drop(self.hub.end(condition)),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Teller {
    fn started(&self, at: Place, kept: &Catalogue) {
        self.hub.load(story::kept(at.peer, kept));
        let mut told = self.lock();
        self.hub.emit(told.story.started(at.peer, at.addr, kept.files()));
    }

    fn observe(&self, at: Place, event: &NodeEvent) {
        if let Some(change) = fault::change(at, event) {
            self.set(at, change);
        }
        // Emit under the lock to preserve causal order between peers.
        let mut told = self.lock();
        if let Some(event) = told.story.heard(at.peer, event) {
            self.hub.emit(event);
        }
    }

    fn stopped(&self, at: Place, state: PeerState, _stats: &Stats) {
        self.set(at, fault::ENDS_WITH_THE_PEER);
        let mut told = self.lock();
        for event in told.story.stopped(at.peer, state) {
            self.hub.emit(event);
        }
    }

    fn state_was_damaged(&self, aside: &Path, _why: &PeerError) {
        self.hub.begin(Condition::DamagedPeerState, fault::damaged(aside));
    }

    fn content(&self, at: Place, event: &ContentEvent) {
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
            ContentEvent::Kept(files, _) if files.len() > FEW => {
                let versions =
                    files.iter().map(|update| (update.file.clone(), update.version, update.deleted)).collect();
                return self.hub.load(Kept { peer, versions, contents: true });
            }
            ContentEvent::Kept(files, _) => {
                for (file, version, owner) in files.iter().map(|update| of(update)) {
                    self.hub.emit(Event::ContentHeld { peer, file, version, took_ms: None, owner });
                }
                return;
            }
            ContentEvent::Left { .. }
            | ContentEvent::Stored(..)
            | ContentEvent::Gone(_)
            | ContentEvent::Damaged { .. } => return,
        });
    }
}

/// Observer for the origin peer. Publishes link events only, since its catalogue is the server's. Reports received
/// updates and corrupt blobs to the store.
#[derive(Debug)]
pub struct OriginTeller(pub Arc<Teller>, pub Store);

impl Observer for OriginTeller {
    fn started(&self, at: Place, _kept: &Catalogue) {
        let mut told = self.0.lock();
        self.0.hub.emit(told.story.origin_started(at.peer, at.addr));
    }

    fn observe(&self, at: Place, event: &NodeEvent) {
        match event {
            NodeEvent::Applied { update, .. } => self.1.heard(update),
            NodeEvent::Received { .. } => {}
            event => self.0.observe(at, event),
        }
    }

    fn stopped(&self, at: Place, state: PeerState, counted: &Stats) {
        self.0.stopped(at, state, counted);
    }

    fn state_was_damaged(&self, aside: &Path, why: &PeerError) {
        self.0.state_was_damaged(aside, why);
    }

    fn content(&self, _at: Place, event: &ContentEvent) {
        if let ContentEvent::Damaged { updates, read } = event {
            for update in updates {
                self.1.report_damage(update, *read);
            }
        }
    }
}
