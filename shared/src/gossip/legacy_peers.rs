//! Tracks legacy JSON-lines peers ([`crate::wire::json_lines`]) and keeps them up to date.
//!
//! A legacy peer writes to the connections it dials and reads from those it accepts, so each side dials the other:
//!
//! ```text
//!   legacy peer                                       this node
//!   │ ── hello {from} ───────────────────────────────▶ │   inbound connection; no responses are sent
//!   │ ── state {files, peers}, every 2 s ────────────▶ │
//!   │ ◀───────────────────────────── (connection) ──── │   this node dials back and waits
//!   │ ── hello {from} ───────────────────────────────▶ │   confirms that the peer is a legacy peer
//!   │ ◀────────────── hello, state in several lines ── │
//!   │ ◀────────────────────────────────────── event ── │   one for each applied update
//!
//!   bridge ── event ──▶ this node                             connect, one line, close
//! ```
//!
//! Nothing is sent to an address until it has sent a JSON line itself. An address is either here or in the [address
//! book](crate::gossip::membership::address_book), never both, so legacy peers are never advertised as overlay members.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::gossip::catalogue::Catalogue;
use crate::gossip::fingerprint_tree::FULL_RANGE;
use crate::gossip::io::{LinkId, NodeEvent, Output};
use crate::gossip::reconcile;
use crate::gossip::runtime::Runtime;
use crate::ids::{FileId, Version};
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::json_lines::{self, Line, LineMessage};
use crate::wire::peer::{Key, Wanted};

/// Maximum legacy peers that a node dials. Each costs a link, and legacy peers form a full mesh among themselves
/// anyway.
const MAX_LEGACY_PEERS: usize = 16;
/// Consecutive failures tolerated before a legacy peer is removed: one to two minutes with `Views::redial_lost`. A peer
/// that recovers dials in again.
const MAX_FAILURES: u32 = 9;
/// A link that stays up this long resets the failure count. Covers several redial cycles of a legacy peer.
const STABLE_LINK_AGE: Duration = Duration::from_secs(10);
/// Minimum interval between any two legacy dials, so that forged hellos cannot make this node flood other hosts. All 16
/// peers can still be dialled within one 2 s state interval.
const DIAL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum redial delay after a legacy peer shows that it is alive. Roughly the legacy implementation's own delay.
const LIVE_REDIAL_DELAY: Duration = Duration::from_secs(1);
/// How often to check for peer list changes to send. Equal to the legacy protocol's state interval.
const PEER_LIST_INTERVAL: Duration = Duration::from_secs(2);

/// The known legacy peers and the data still to be sent to them.
#[derive(Debug)]
pub(crate) struct LegacyPeers {
    redial: Backoff,
    known: BTreeMap<SocketAddr, LegacyPeer>,
    /// Earliest time of the next dial.
    dial_at: Instant,
    /// The legacy protocol's Lamport clock.
    clock: u64,
    /// Applied updates not yet sent to legacy peers.
    changes: Vec<(FileId, Version)>,
    /// The address list last sent to legacy peers. It is checked for changes at `peers_at`.
    peers: Vec<SocketAddr>,
    peers_at: Instant,
    /// When the next page of the catalogue may be sent to a legacy peer.
    state_at: Instant,
    not_understood: u64,
}

#[derive(Debug)]
struct LegacyPeer {
    state: DialState,
    /// Whether the operator configured this peer as a seed. Seeds are never evicted.
    is_seed: bool,
    failures: u32,
    not_before: Instant,
}

#[derive(Debug)]
enum DialState {
    Idle,
    Dialling,
    Linked(Session),
}

/// Progress of sending the catalogue to one connected legacy peer.
#[derive(Debug)]
struct Session {
    link: LinkId,
    since: Instant,
    /// First key of the next catalogue page, or `None` once all pages are sent.
    next: Option<Key>,
    congested: bool,
    /// Whether a change was skipped during congestion, so that the full state must be resent.
    missed: bool,
}

impl LegacyPeers {
    pub(crate) fn new(redial: Backoff) -> Self {
        Self {
            redial,
            known: BTreeMap::new(),
            dial_at: Instant::START,
            clock: 0,
            changes: Vec::new(),
            peers: Vec::new(),
            peers_at: Instant::START,
            state_at: Instant::START,
            not_understood: 0,
        }
    }

    /// Adds a presumed legacy peer and returns whether it was accepted. A full table must evict a failing peer first,
    /// but configured seeds (`is_seed`) are always accepted.
    pub(crate) fn learn(&mut self, addr: SocketAddr, is_seed: bool, now: Instant) -> bool {
        if let Some(known) = self.known.get_mut(&addr) {
            known.is_seed |= is_seed;
            known.not_before = known.not_before.min(now + LIVE_REDIAL_DELAY);
            return true;
        }
        if self.known.len() >= MAX_LEGACY_PEERS && !self.evict_failing() && !is_seed {
            return false;
        }
        self.known.insert(addr, LegacyPeer { state: DialState::Idle, is_seed, failures: 0, not_before: now });
        true
    }

    /// Evicts the non-seed peer with the most failures. Returns false if none has failed.
    fn evict_failing(&mut self) -> bool {
        let failing = self.known.iter().filter(|(_, known)| known.failures > 0 && !known.is_seed);
        let evicted = failing.max_by_key(|(_, known)| known.failures).map(|(addr, _)| *addr);
        evicted.is_some_and(|evicted| self.known.remove(&evicted).is_some())
    }

    pub(crate) fn knows(&self, addr: &SocketAddr) -> bool {
        self.known.contains_key(addr)
    }

    /// Removes an address that is not a legacy peer after all. Returns whether it was a configured seed.
    pub(crate) fn forget(&mut self, addr: &SocketAddr) -> bool {
        self.known.remove(addr).is_some_and(|known| known.is_seed)
    }

    /// Returns the next address that is due and marks it as being dialled.
    fn poll_dial(&mut self, now: Instant) -> Option<SocketAddr> {
        if now < self.dial_at {
            return None;
        }
        let due = |known: &LegacyPeer| matches!(known.state, DialState::Idle) && known.not_before <= now;
        let (addr, known) = self.known.iter_mut().find(|(_, known)| due(known))?;
        known.state = DialState::Dialling;
        self.dial_at = now + DIAL_INTERVAL;
        Some(*addr)
    }

    pub(crate) fn is_dialling(&self, addr: &SocketAddr) -> bool {
        self.known.get(addr).is_some_and(|known| matches!(known.state, DialState::Dialling))
    }

    /// Confirms a dialled address as a legacy peer and schedules sending it the full state.
    pub(crate) fn linked(&mut self, addr: SocketAddr, link: LinkId, now: Instant) {
        let Some(known) = self.known.get_mut(&addr) else { return };
        let session = Session { link, since: now, next: Some(Key(0)), congested: false, missed: false };
        known.state = DialState::Linked(session);
        self.state_at = now;
    }

    /// Handles a closed outbound link, or a failed dial if `link` is `None`. Schedules a redial, or removes the peer
    /// after too many failures.
    pub(crate) fn lost(&mut self, addr: SocketAddr, link: Option<LinkId>, now: Instant, rng: &mut Rng) {
        let Some(known) = self.known.get_mut(&addr) else { return };
        match &known.state {
            DialState::Linked(session) if Some(session.link) != link => return,
            DialState::Linked(session) if now - session.since >= STABLE_LINK_AGE => known.failures = 0,
            DialState::Linked(_) | DialState::Dialling | DialState::Idle => {}
        }
        known.state = DialState::Idle;
        known.not_before = now + self.redial.delay(known.failures, rng);
        known.failures = known.failures.saturating_add(1);
        if known.failures > MAX_FAILURES && !known.is_seed {
            self.known.remove(&addr);
        }
    }

    /// Returns when the next dial, peer list check or catalogue page is due.
    pub(crate) fn next_wake(&self) -> Option<Instant> {
        let idle = self.known.values().filter(|known| matches!(known.state, DialState::Idle));
        let dial_at = idle.map(|known| known.not_before.max(self.dial_at)).min();
        let peers_at = self.sessions().next().map(|_| self.peers_at);
        let state_at = self.sessions().any(Session::has_more).then_some(self.state_at);
        [dial_at, peers_at, state_at].into_iter().flatten().min()
    }

    /// Advances the Lamport clock past a received timestamp.
    pub(crate) fn heard(&mut self, ts: u64) {
        self.clock = self.clock.max(ts).saturating_add(1);
    }

    /// Advances the Lamport clock and returns the timestamp for an outgoing line.
    pub(crate) fn stamp(&mut self) -> u64 {
        self.clock = self.clock.saturating_add(1);
        self.clock
    }

    /// Queues an applied update for the connected legacy peers.
    pub(crate) fn changed(&mut self, file: &FileId, version: Version) {
        if self.sessions().next().is_some() {
            self.changes.push((file.clone(), version));
        }
    }

    /// Takes the queued updates and returns them with the links to send them on, skipping the peer at `except`.
    fn poll_changes(&mut self, except: Option<SocketAddr>) -> (Vec<LinkId>, Vec<(FileId, Version)>) {
        let changes = std::mem::take(&mut self.changes);
        let links = if changes.is_empty() { Vec::new() } else { self.poll_ready(except) };
        (links, changes)
    }

    /// Returns a link that is ready for a catalogue page, and the page's first key.
    fn poll_state(&self) -> Option<(LinkId, Key)> {
        self.sessions().filter(|session| session.has_more()).find_map(|session| Some((session.link, session.next?)))
    }

    /// Records that a catalogue page was sent on `link`. The page that starts at `next` follows once the driver has
    /// written this one.
    fn told_state(&mut self, link: LinkId, next: Option<Key>, now: Instant) {
        self.state_at = now;
        if let Some(session) = self.session_mut(link) {
            session.next = next;
        }
    }

    fn are_peers_due(&self, now: Instant) -> bool {
        now >= self.peers_at && self.sessions().next().is_some()
    }

    /// Returns the links on which to send `peers`, or none if the list is unchanged.
    fn poll_peers(&mut self, now: Instant, peers: &[SocketAddr]) -> Vec<LinkId> {
        self.peers_at = now + PEER_LIST_INTERVAL;
        if self.peers == peers {
            return Vec::new();
        }
        self.peers = peers.to_vec();
        self.poll_ready(None)
    }

    /// Returns the links ready for an incremental update, skipping the peer at `except`. Marks congested links for a
    /// full resend.
    fn poll_ready(&mut self, except: Option<SocketAddr>) -> Vec<LinkId> {
        let mut ready = Vec::new();
        for (addr, known) in &mut self.known {
            let DialState::Linked(session) = &mut known.state else { continue };
            if session.next == Some(Key(0)) {
                // This peer is about to receive the full state.
                continue;
            }
            session.missed |= session.congested;
            if !session.congested && Some(*addr) != except {
                ready.push(session.link);
            }
        }
        ready
    }

    /// Suspends sending on a link whose send queue is full.
    pub(crate) fn congested(&mut self, link: LinkId) {
        if let Some(session) = self.session_mut(link) {
            session.congested = true;
        }
    }

    /// Resumes sending after congestion. Restarts the full state transfer if a change was skipped.
    pub(crate) fn drained(&mut self, link: LinkId, now: Instant) {
        self.state_at = now;
        if let Some(session) = self.session_mut(link) {
            session.congested = false;
            if std::mem::take(&mut session.missed) {
                session.next = Some(Key(0));
            }
        }
    }

    /// Dials the legacy peers that are due, and sends pending updates, peer lists and catalogue pages. `known` supplies
    /// the peer addresses to advertise.
    pub(crate) fn tend(
        &mut self,
        known: impl Fn(&Runtime) -> Vec<SocketAddr>,
        catalogue: &Catalogue,
        rt: &mut Runtime,
    ) {
        if rt.leaving {
            return;
        }
        while let Some(addr) = self.poll_dial(rt.now) {
            rt.push(Output::Dial { addr });
        }
        self.tell_changes(None, rt);
        if self.are_peers_due(rt.now) {
            let peers = advertised_peers(&known, rt);
            let links = self.poll_peers(rt.now, &peers);
            self.send(links, json_lines::state(own_addr(rt), [], &peers), rt);
        }
        if let Some((link, from)) = self.poll_state() {
            self.send_state_page(link, from, known, catalogue, rt);
        }
    }

    /// Sends the queued updates to all legacy peers other than `except`.
    pub(crate) fn tell_changes(&mut self, except: Option<SocketAddr>, rt: &mut Runtime) {
        let (links, changes) = self.poll_changes(except);
        let events = changes.into_iter().map(|(file, version)| LineMessage::Event { file, version });
        self.send(links, events, rt);
    }

    /// Sends the catalogue page that starts at `from`. The driver applies backpressure by reporting congestion.
    fn send_state_page(
        &mut self,
        link: LinkId,
        from: Key,
        known: impl Fn(&Runtime) -> Vec<SocketAddr>,
        catalogue: &Catalogue,
        rt: &mut Runtime,
    ) {
        let (page, rest) = reconcile::page(catalogue, &Wanted::Range(FULL_RANGE, from));
        let files = page.iter().map(|update| (update.file.clone(), update.version));
        let peers = if from == Key(0) { advertised_peers(known, rt) } else { Vec::new() };
        let state = json_lines::state(own_addr(rt), files, &peers);
        self.send(vec![link], state, rt);
        self.told_state(link, rest.map(|(_, key)| key), rt.now);
    }

    /// Sends a legacy hello that advertises `own`, if legacy peers can dial that address.
    pub(crate) fn introduce_myself(&mut self, link: LinkId, own: Option<SocketAddr>, rt: &mut Runtime) {
        self.send(vec![link], own.filter(is_legacy_dialable).map(|from| LineMessage::Hello { from }), rt);
    }

    fn send(&mut self, to: Vec<LinkId>, messages: impl IntoIterator<Item = LineMessage>, rt: &mut Runtime) {
        if to.is_empty() {
            return;
        }
        let lines: Vec<Line> = messages.into_iter().map(|message| Line { message, ts: self.stamp() }).collect();
        if !lines.is_empty() {
            rt.push(Output::SendLines { to, lines });
        }
    }

    /// Returns the number of lines that have failed to parse.
    pub(crate) fn lines_not_understood(&self) -> u64 {
        self.not_understood
    }

    /// Counts and reports a line from `remote` that failed to parse.
    pub(crate) fn not_understood(&mut self, remote: SocketAddr, reason: String, rt: &mut Runtime) {
        self.not_understood += 1;
        rt.event(NodeEvent::NotUnderstood { remote, reason, lines: self.not_understood });
    }

    fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.known.values().filter_map(|known| match &known.state {
            DialState::Linked(session) => Some(session),
            DialState::Idle | DialState::Dialling => None,
        })
    }

    fn session_mut(&mut self, link: LinkId) -> Option<&mut Session> {
        self.known.values_mut().find_map(|known| match &mut known.state {
            DialState::Linked(session) if session.link == link => Some(session),
            DialState::Linked(_) | DialState::Idle | DialState::Dialling => None,
        })
    }
}

/// Returns this node's address and those of known peers, omitting any that legacy peers cannot dial.
fn advertised_peers(known: impl Fn(&Runtime) -> Vec<SocketAddr>, rt: &Runtime) -> Vec<SocketAddr> {
    std::iter::once(rt.me.listen).chain(known(rt)).filter(is_legacy_dialable).collect()
}

/// Returns this node's listen address, unless it is a wildcard.
fn own_addr(rt: &Runtime) -> Option<SocketAddr> {
    Some(rt.me.listen).filter(|addr| !addr.ip().is_unspecified())
}

/// Whether legacy peers can dial `addr`. They cannot parse IPv6 addresses, and a wildcard would connect them to their
/// own host.
fn is_legacy_dialable(addr: &SocketAddr) -> bool {
    addr.is_ipv4() && !addr.ip().is_unspecified()
}

impl Session {
    fn has_more(&self) -> bool {
        self.next.is_some() && !self.congested
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_mins(2) };

    fn addr(number: usize) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], u16::try_from(1000 + number).unwrap()))
    }

    /// Fails every dial and returns the number of attempts until the peer is removed, up to 100.
    fn dials(legacy_peers: &mut LegacyPeers) -> usize {
        let mut rng = Rng::from_seed(1);
        let mut count = 0;
        while let Some(at) = legacy_peers.next_wake().filter(|_| count < 100) {
            let addr = legacy_peers.poll_dial(at).unwrap();
            legacy_peers.lost(addr, None, at, &mut rng);
            count += 1;
        }
        count
    }

    #[test]
    fn unreachable_peer_is_removed_unless_seed() {
        let mut legacy_peers = LegacyPeers::new(BACKOFF);
        legacy_peers.learn(addr(1), false, Instant::START);
        assert_eq!(dials(&mut legacy_peers), 10);
        legacy_peers.learn(addr(1), true, Instant::START);
        assert_eq!(dials(&mut legacy_peers), 100);
    }

    #[test]
    fn bounded_memory_only_failing_peers_are_evicted() {
        let (mut legacy_peers, now) = (LegacyPeers::new(BACKOFF), Instant::START);
        for number in 0..100 {
            assert_eq!(legacy_peers.learn(addr(number), false, now), number < MAX_LEGACY_PEERS);
        }
        let failing = legacy_peers.poll_dial(now).unwrap();
        legacy_peers.lost(failing, None, now, &mut Rng::from_seed(1));
        assert!(legacy_peers.learn(addr(200), false, now) && !legacy_peers.knows(&failing));
    }

    #[test]
    fn lamport_clock_is_monotonic() {
        let mut legacy_peers = LegacyPeers::new(BACKOFF);
        legacy_peers.heard(102);
        assert_eq!(legacy_peers.stamp(), 104);
        legacy_peers.heard(0);
        assert_eq!(legacy_peers.stamp(), 106);
        legacy_peers.heard(u64::MAX);
        assert_eq!(legacy_peers.stamp(), u64::MAX);
    }

    #[test]
    fn update_missed_during_congestion_triggers_full_resend() {
        let (mut legacy_peers, now, link) = (LegacyPeers::new(BACKOFF), Instant::START, LinkId(1));
        legacy_peers.learn(addr(1), false, now);
        legacy_peers.linked(addr(1), link, now);
        legacy_peers.told_state(link, None, now);
        legacy_peers.congested(link);
        legacy_peers.changed(&"a".parse().unwrap(), Version(1));
        assert_eq!(legacy_peers.poll_changes(None).0, []);
        assert_eq!(legacy_peers.poll_state(), None);
        legacy_peers.drained(link, now);
        assert_eq!(legacy_peers.poll_state(), Some((link, Key(0))));
    }
}
