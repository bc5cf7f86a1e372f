//! Tracks peers and links in the overview. Local peers report their own state. Remote peers are known from their links
//! to local peers and from their status broadcasts.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::ids::PeerId;
use crate::wire::event::PeerState;
use crate::wire::fault::Fault;
use crate::wire::overview::Overview;
use crate::wire::peer_view::PeerView;

impl Overview {
    /// Returns whether any peer other than the origin is known.
    pub fn has_peers(&self) -> bool {
        self.peers.values().any(|view| view.state != PeerState::Origin)
    }

    /// Returns whether there are local peers other than the origin, running or not.
    pub fn has_local_peers(&self) -> bool {
        self.peers.values().any(|view| view.state.is_ours() && view.state != PeerState::Origin)
    }

    /// Returns the number of running local replicas.
    pub fn running(&self) -> u32 {
        self.up
    }

    /// Returns the IDs and addresses of all running local peers and all remote peers.
    pub fn reachable(&self) -> impl Iterator<Item = (PeerId, SocketAddr)> {
        let is_reachable = |view: &PeerView| view.state.runs() || (!view.state.is_ours() && view.has_addr());
        self.peers.iter().filter(move |(_, view)| is_reachable(view)).map(|(peer, view)| (*peer, view.addr))
    }

    /// Returns each link that either end has reported, with the smaller peer ID first.
    pub fn links(&self) -> BTreeSet<(PeerId, PeerId)> {
        let ends = self.peers.iter().flat_map(|(peer, view)| view.neighbours.iter().map(move |other| (*peer, *other)));
        ends.map(|(a, b)| (a.min(b), a.max(b))).collect()
    }

    pub(super) fn is_running(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|view| view.state.takes_part())
    }

    pub(super) fn set_file_count(&mut self, peer: &PeerId, files: u32) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.files = Some(files);
        }
    }

    pub(super) fn started(&mut self, peer: PeerId, addr: SocketAddr, files: u32) {
        let replaced: Vec<PeerId> = self
            .peers
            .iter()
            .filter(|(id, view)| view.addr == addr && **id != peer && (view.state.is_ours() || view.machine.is_none()))
            .map(|(id, _)| *id)
            .collect();
        for former in replaced {
            self.remove(former);
        }
        let (files, slot) = (Some(files), self.slot(&peer));
        let machine = self.peers.remove(&peer).and_then(|view| view.machine);
        self.peers
            .insert(peer, PeerView { addr, state: PeerState::Up, files, neighbours: BTreeSet::new(), slot, machine });
        self.refresh_paused_peers();
        self.recount_running();
    }

    pub(super) fn origin_started(&mut self, peer: PeerId, addr: SocketAddr) {
        let (neighbours, slot) = (BTreeSet::new(), self.slot(&peer));
        self.peers
            .insert(peer, PeerView { addr, state: PeerState::Origin, files: None, neighbours, slot, machine: None });
    }

    pub(super) fn stopped(&mut self, peer: PeerId, state: PeerState) {
        self.unlink(peer);
        self.set_state(peer, state);
        self.refresh_remote_peers();
    }

    pub(super) fn resumed(&mut self, peer: PeerId) {
        self.set_state(peer, PeerState::Up);
    }

    /// Adds an injected fault, or removes it if `fault` is `None`.
    pub(super) fn set_fault(&mut self, number: u32, fault: Option<&Fault>) {
        match fault {
            Some(fault) => drop(self.faults.insert(number, fault.clone())),
            None => drop(self.faults.remove(&number)),
        }
        self.refresh_paused_peers();
    }

    fn refresh_paused_peers(&mut self) {
        for (peer, view) in self.peers.iter_mut().filter(|(_, view)| view.state.takes_part()) {
            let is_frozen = self.faults.values().any(|fault| fault.freezes(peer));
            view.state = if is_frozen { PeerState::Frozen } else { PeerState::Up };
        }
    }

    pub(super) fn linked(&mut self, peer: PeerId, neighbour: PeerId, addr: SocketAddr) {
        let slot = self.slot(&neighbour);
        let view = self.peers.entry(neighbour).or_insert_with(|| PeerView::remote(addr, slot));
        if !view.state.is_ours() {
            view.state = view.remote_state(true);
            view.neighbours.insert(peer);
        }
        self.set_link(peer, neighbour, true);
    }

    pub(super) fn unlinked(&mut self, peer: PeerId, neighbour: PeerId) {
        self.set_link(peer, neighbour, false);
        if self.is_remote(&neighbour) {
            self.set_link(neighbour, peer, false);
        }
        self.refresh_remote_peers();
    }

    fn set_state(&mut self, peer: PeerId, state: PeerState) {
        if let Some(view) = self.peers.get_mut(&peer) {
            view.state = state;
        }
        self.recount_running();
    }

    fn recount_running(&mut self) {
        let running = self.peers.values().filter(|view| view.state.takes_part());
        self.up = u32::try_from(running.count()).unwrap_or(u32::MAX);
    }

    /// Applies a remote peer's status report; reports about local peers are ignored. For a link between two remote
    /// peers, the latest report wins.
    pub(super) fn reported(
        &mut self,
        peer: PeerId,
        addr: SocketAddr,
        files: Option<u32>,
        neighbours: &BTreeSet<PeerId>,
    ) {
        let slot = self.slot(&peer);
        let view = self.peers.entry(peer).or_insert_with(|| PeerView::remote(addr, slot));
        if view.state.is_ours() {
            return;
        }
        (view.addr, view.files) = (addr, files);
        let concerned: Vec<PeerId> = view.neighbours.iter().chain(neighbours).copied().collect();
        for other in concerned.into_iter().filter(|other| *other != peer) {
            if self.is_remote(&other) {
                let is_linked = neighbours.contains(&other);
                self.set_link(peer, other, is_linked);
                self.set_link(other, peer, is_linked);
            }
        }
    }

    /// Removes a local peer, or discards a remote peer's last status report.
    pub(super) fn forgotten(&mut self, peer: PeerId) {
        match self.peers.get(&peer).map(|view| (view.state.is_ours(), view.addr)) {
            Some((false, addr)) => self.reported(peer, addr, None, &BTreeSet::new()),
            Some((true, _)) | None => self.remove(peer),
        }
        self.refresh_remote_peers();
    }

    pub(super) fn is_remote(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|view| !view.state.is_ours())
    }

    /// Updates the state of remote peers and removes stale ones. A remote peer is kept while it is in the roster or
    /// linked to a local peer, or while it has a status report and any local peer is running.
    fn refresh_remote_peers(&mut self) {
        let any_local_running = self.peers.values().any(|view| view.state.runs());
        let mut linked = BTreeSet::new();
        let local = self.peers.values().filter(|view| view.state.is_ours());
        linked.extend(local.flat_map(|view| &view.neighbours).copied());
        let mut gone = Vec::new();
        for (id, view) in self.peers.iter_mut().filter(|(_, view)| !view.state.is_ours()) {
            view.state = view.remote_state(linked.contains(id));
            if view.state == PeerState::Unknown
                && view.machine.is_none()
                && !(any_local_running && view.files.is_some())
            {
                gone.push(*id);
            }
        }
        for peer in gone {
            self.remove(peer);
        }
    }

    /// Returns the peer's slot in the topology graph, or the first free slot for a new peer.
    pub(super) fn slot(&self, peer: &PeerId) -> u32 {
        if let Some(view) = self.peers.get(peer) {
            return view.slot;
        }
        // With one more slot than peers, at least one is free.
        let mut free = vec![true; self.peers.len() + 1];
        for view in self.peers.values() {
            if let Some(is_free) = usize::try_from(view.slot).ok().and_then(|slot| free.get_mut(slot)) {
                *is_free = false;
            }
        }
        free.iter().position(|is_free| *is_free).and_then(|slot| u32::try_from(slot).ok()).unwrap_or_default()
    }

    fn remove(&mut self, peer: PeerId) {
        self.unlink(peer);
        // Replication state is tracked only for local peers.
        if self.peers.remove(&peer).is_some_and(|view| view.state.is_ours()) {
            self.forget_holdings(peer);
        }
    }

    /// Removes all links of `peer`. Local neighbours report their own end separately.
    fn unlink(&mut self, peer: PeerId) {
        let neighbours = self.peers.get_mut(&peer).map(|view| std::mem::take(&mut view.neighbours));
        for neighbour in neighbours.into_iter().flatten() {
            if self.is_remote(&neighbour) {
                self.set_link(neighbour, peer, false);
            }
        }
    }

    fn set_link(&mut self, peer: PeerId, neighbour: PeerId, is_up: bool) {
        let Some(view) = self.peers.get_mut(&peer) else { return };
        if is_up {
            view.neighbours.insert(neighbour);
        } else {
            view.neighbours.remove(&neighbour);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Version;
    use crate::wire::event::Event;
    use crate::wire::fault::FaultKind;
    use crate::wire::overview::tests::{addr, feed, peer, started};

    fn applied(n: u8, file: &str) -> Event {
        let (file, version) = (file.parse().unwrap(), Version(1));
        Event::UpdateApplied { peer: peer(n), file, version, deleted: false, files: 1, owner: None }
    }

    fn up(n: u8, neighbour: u8) -> Event {
        Event::LinkUp { peer: peer(n), neighbour: peer(neighbour), addr: addr(neighbour.into()) }
    }

    fn down(n: u8, neighbour: u8) -> Event {
        Event::LinkDown { peer: peer(n), neighbour: peer(neighbour), reason: String::new() }
    }

    fn reported(n: u8, neighbours: &[u8]) -> Event {
        let neighbours = neighbours.iter().map(|n| peer(*n)).collect();
        Event::PeerTold { peer: peer(n), addr: addr(n.into()), files: 7, neighbours }
    }

    fn states(overview: &Overview) -> Vec<(u8, PeerState, Option<u32>)> {
        overview.peers.iter().map(|(id, view)| (id.0[0], view.state, view.files)).collect()
    }

    #[test]
    fn slots_are_stable_and_reused() {
        let mut overview = Overview::new(10, true);
        let slots = |overview: &Overview| -> Vec<(u8, u32)> {
            overview.peers.iter().map(|(id, view)| (id.0[0], view.slot)).collect()
        };
        feed(&mut overview, [started(5), started(3), started(4)]);
        assert_eq!(slots(&overview), [(3, 1), (4, 2), (5, 0)], "slots should be assigned in arrival order");
        let killed = Event::PeerStopped { peer: peer(3), state: PeerState::Killed };
        feed(&mut overview, [killed, started(3), Event::PeerForgotten { peer: peer(5) }, up(3, 9)]);
        assert_eq!(slots(&overview), [(3, 1), (4, 2), (9, 0)]);
    }

    fn links(overview: &Overview) -> Vec<(u8, u8)> {
        overview.links().into_iter().map(|(a, b)| (a.0[0], b.0[0])).collect()
    }

    use PeerState::{Frozen, Killed, Left, Remote, StandsBy, Unknown, Up};

    #[test]
    fn remote_peer_is_listed_while_linked() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), up(1, 9)]);
        assert_eq!(states(&overview), [(1, Up, Some(0)), (9, Remote, None)], "the remote file count should be unknown");
        assert_eq!(links(&overview), [(1, 9)]);
        feed(&mut overview, [down(1, 9)]);
        assert_eq!(states(&overview), [(1, Up, Some(0))]);
    }

    #[test]
    fn status_reports_add_remote_peers_and_links() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), up(1, 9), reported(8, &[9]), reported(9, &[1, 8])]);
        assert_eq!(states(&overview), [(1, Up, Some(0)), (8, Unknown, Some(7)), (9, Remote, Some(7))]);
        assert_eq!(links(&overview), [(1, 9), (8, 9)]);
        feed(&mut overview, [down(1, 9)]);
        assert_eq!(states(&overview), [(1, Up, Some(0)), (8, Unknown, Some(7)), (9, Unknown, Some(7))]);
        assert_eq!(links(&overview), [(8, 9)], "the local peer's link state should win");
        feed(&mut overview, [reported(8, &[])]);
        assert_eq!(links(&overview), []);
        feed(&mut overview, [reported(8, &[9]), Event::PeerForgotten { peer: peer(9) }]);
        assert_eq!(states(&overview), [(1, Up, Some(0)), (8, Unknown, Some(7))]);
        assert_eq!(links(&overview), []);
        feed(&mut overview, [Event::PeerStopped { peer: peer(1), state: Left }]);
        assert_eq!(states(&overview), [(1, Left, Some(0))], "remote peers should be dropped when no local peer runs");
    }

    #[test]
    fn linked_peer_outlives_its_status_report() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), reported(9, &[1]), up(1, 9), Event::PeerForgotten { peer: peer(9) }]);
        assert_eq!(states(&overview), [(1, Up, Some(0)), (9, Remote, None)]);
        assert_eq!(links(&overview), [(1, 9)]);
    }

    #[test]
    fn status_reports_of_local_peers_are_ignored() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), reported(1, &[5])]);
        assert_eq!(states(&overview), [(1, Up, Some(0))]);
    }

    #[test]
    fn standby_peer_is_not_counted() {
        let (mut overview, file) = (Overview::new(10, true), "f".parse().unwrap());
        feed(&mut overview, [started(1), started(2), up(1, 2), applied(1, "f"), applied(2, "f")]);
        feed(&mut overview, [Event::SameIdentity { peer: peer(1), addr: addr(9), stands_by: false }]);
        assert_eq!(overview.running(), 2, "the local peer should keep running");
        feed(&mut overview, [Event::SameIdentity { peer: peer(1), addr: addr(9), stands_by: true }]);
        assert_eq!(states(&overview), [(1, StandsBy, Some(1)), (2, Up, Some(1))]);
        assert_eq!((overview.running(), overview.reached(&file, Version(1))), (1, Some(1)));
        assert_eq!(overview.reach(&file).unwrap().members(), 1, "a standby peer should not count as a member");
        feed(&mut overview, [Event::PeerBack { peer: peer(1) }]);
        assert_eq!((overview.running(), overview.reached(&file, Version(1))), (2, Some(2)));
    }

    #[test]
    fn paused_peer_stays_paused_across_restart() {
        let (mut overview, file) = (Overview::new(10, true), "f".parse().unwrap());
        let fault =
            Fault { kind: FaultKind::Freeze, peers: [peer(1)].into(), others: None, latency_ms: 0, lost_percent: 0 };
        feed(&mut overview, [started(1), started(2), applied(2, "f"), Event::FaultMade { number: 1, fault }]);
        assert_eq!(states(&overview), [(1, Frozen, Some(0)), (2, Up, Some(1))]);
        assert_eq!((overview.running(), overview.reach(&file).unwrap().members()), (2, 2));
        feed(&mut overview, [Event::PeerStopped { peer: peer(1), state: Killed }]);
        assert_eq!(states(&overview)[0].1, Killed);
        feed(&mut overview, [started(1)]);
        assert_eq!(states(&overview)[0].1, Frozen);
        feed(&mut overview, [Event::FaultHealed { number: 1 }]);
        assert_eq!((states(&overview)[0].1, overview.faults.len()), (Up, 0));
    }

    #[test]
    fn removed_peer_holds_no_files() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, [started(1), started(2), applied(1, "f")]);
        feed(&mut overview, [Event::PeerStopped { peer: peer(1), state: Left }]);
        feed(&mut overview, [Event::PeerForgotten { peer: peer(1) }]);
        assert_eq!(states(&overview), [(2, Up, Some(0))]);
        assert!(overview.files.values().all(|view| view.holders.is_empty()));
    }
}
