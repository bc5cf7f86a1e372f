//! The callback interface for peer events, used for logging, the event hub, counters and export.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::transfer_policy::Follow;
use grapevine_deploy::deploy::destination::Destination;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::signatures::Verifier;
use shared::gossip::stats::Stats;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::seal::{Opening, Seal};
use shared::wire::signed::{Signature, SignedUpdate};
use shared::wire::update::FileUpdate;

use crate::peer::PeerError;
use crate::transfer::events::{ContentEvent, Stalled};

/// The ID and addresses of the local peer that emitted an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerEndpoint {
    pub peer: PeerId,
    /// Address at which to dial the peer. Loopback if it listens on all interfaces.
    pub addr: SocketAddr,
    pub bound: SocketAddr,
}

/// Who may read a confidential version.
#[derive(Debug)]
pub struct Restriction {
    pub seal: Seal,
    /// Why this machine may not, unless it may.
    pub exclusion: Option<String>,
}

/// Receives each peer's events in order. Callbacks run on the peer's event loop and must not block.
pub trait Observer: Debug + Send + Sync {
    /// Called when a peer starts, with the catalogue it loaded.
    fn started(&self, at: PeerEndpoint, kept: &Catalogue);
    /// Called for each gossip protocol event.
    fn observe(&self, at: PeerEndpoint, event: &NodeEvent);
    /// Called when a peer has stopped, with its final statistics.
    fn stopped(&self, at: PeerEndpoint, state: PeerState, counted: &Stats);
    /// Called after a peer's corrupt state has been quarantined. The peer starts with an empty catalogue.
    fn state_was_damaged(&self, aside: &Path, why: &PeerError);
    /// Called for each blob transfer event, from the transfer threads.
    fn content(&self, _at: PeerEndpoint, _event: &ContentEvent) {}
    /// Called when the download of a version stalls.
    fn stalled(&self, at: PeerEndpoint, update: &Arc<FileUpdate>, stalled: &Stalled) {
        self.content(at, &ContentEvent::Waits { update: Arc::clone(update), reason: stalled.reason.clone() });
    }
    /// Called when the download of a candidate stalls.
    fn candidate_stalled(&self, _update: &Arc<FileUpdate>, _stalled: &Stalled) {}
    /// Like [`Self::content`], for the candidates of staged rollouts.
    fn candidate_content(&self, _event: &ContentEvent) {}
    /// Returns where a version or candidate that is about to be downloaded is deployed.
    fn destination(&self, _update: &FileUpdate) -> Option<Destination> {
        None
    }
    /// Called when the download of a version or candidate needs `bytes` that do not fit.
    /// `full_device` is the disk without whose space it cannot go on, if there is one.
    fn request_room(&self, _update: &FileUpdate, _bytes: u64, _full_device: Option<u64>) {}
    /// Called before a confidential version is reported, which has no content then, and when the machine's labels
    /// change. Called without a restriction for the update that ends the file's confidential versions.
    fn confidential(&self, _update: &Arc<FileUpdate>, _restriction: Option<&Restriction>) {}
    /// Called with the content of a confidential version, and again for each later signature.
    fn opened(&self, _update: &Arc<FileUpdate>, _seal: (&Seal, Opening), _signature: Option<&Signature>) {}
    /// Called with a new download filter, and the entries that it or the former one deploys, or that only one of them
    /// wants.
    fn selected(&self, _follow: &Follow, _entries: &[(Arc<FileUpdate>, Option<Signature>)]) {}
    /// Called after the peer has refused a link, because the peer at `addr` belongs to another fleet.
    fn refused_fleet(&self, _addr: SocketAddr) {}
    /// Called while signatures are required: before [`Self::started`], and after each revocation or CA key rotation.
    fn trust_changed(&self, _verifier: &Arc<dyn Verifier>) {}
    /// Called with the signature of a catalogue entry, after the entry itself was reported. A signature loaded at
    /// startup may be from a publisher that is no longer trusted.
    fn signed(&self, _signed: &SignedUpdate) {}
}

/// Forwards every event to a list of observers, in order.
#[derive(Debug, Clone, Default)]
pub struct Observers(Vec<Arc<dyn Observer>>);

impl Observers {
    #[must_use]
    pub fn and(mut self, observer: Arc<dyn Observer>) -> Self {
        self.0.push(observer);
        self
    }
}

impl Observer for Observers {
    fn started(&self, at: PeerEndpoint, catalogue: &Catalogue) {
        self.0.iter().for_each(|observer| observer.started(at, catalogue));
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        self.0.iter().for_each(|observer| observer.observe(at, event));
    }

    fn stopped(&self, at: PeerEndpoint, state: PeerState, counters: &Stats) {
        self.0.iter().for_each(|observer| observer.stopped(at, state, counters));
    }

    fn state_was_damaged(&self, quarantined: &Path, cause: &PeerError) {
        self.0.iter().for_each(|observer| observer.state_was_damaged(quarantined, cause));
    }

    fn content(&self, at: PeerEndpoint, event: &ContentEvent) {
        self.0.iter().for_each(|observer| observer.content(at, event));
    }

    fn stalled(&self, at: PeerEndpoint, update: &Arc<FileUpdate>, stalled: &Stalled) {
        self.0.iter().for_each(|observer| observer.stalled(at, update, stalled));
    }

    fn candidate_stalled(&self, update: &Arc<FileUpdate>, stalled: &Stalled) {
        self.0.iter().for_each(|observer| observer.candidate_stalled(update, stalled));
    }

    fn candidate_content(&self, event: &ContentEvent) {
        self.0.iter().for_each(|observer| observer.candidate_content(event));
    }

    fn destination(&self, update: &FileUpdate) -> Option<Destination> {
        self.0.iter().find_map(|observer| observer.destination(update))
    }

    fn request_room(&self, update: &FileUpdate, bytes: u64, full_device: Option<u64>) {
        self.0.iter().for_each(|observer| observer.request_room(update, bytes, full_device));
    }

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        self.0.iter().for_each(|observer| observer.confidential(update, restriction));
    }

    fn opened(&self, update: &Arc<FileUpdate>, seal: (&Seal, Opening), signature: Option<&Signature>) {
        self.0.iter().for_each(|observer| observer.opened(update, seal, signature));
    }

    fn selected(&self, follow: &Follow, entries: &[(Arc<FileUpdate>, Option<Signature>)]) {
        self.0.iter().for_each(|observer| observer.selected(follow, entries));
    }

    fn refused_fleet(&self, addr: SocketAddr) {
        self.0.iter().for_each(|observer| observer.refused_fleet(addr));
    }

    fn trust_changed(&self, verifier: &Arc<dyn Verifier>) {
        self.0.iter().for_each(|observer| observer.trust_changed(verifier));
    }

    fn signed(&self, signed: &SignedUpdate) {
        self.0.iter().for_each(|observer| observer.signed(signed));
    }
}
