//! Tracks machines and recent rollouts in the overview.

use std::net::{Ipv4Addr, SocketAddr};

use crate::ids::{FileId, PeerId, Version};
use crate::wire::event::Event;
use crate::wire::fleet::{MachineCounts, MachineView, RolloutCounts};
use crate::wire::overview::Overview;
use crate::wire::peer_view::PeerView;

impl Overview {
    /// Returns the machines in the server's roster. Empty in the simulator and on a standalone peer's dashboard.
    pub fn machines(&self) -> impl Iterator<Item = (PeerId, &MachineView)> {
        self.peers.iter().filter_map(|(peer, view)| Some((*peer, view.machine.as_ref()?)))
    }

    pub fn machine_counts(&self) -> MachineCounts {
        self.machines().map(|(_, machine)| machine.state).collect()
    }

    pub(super) fn machine_changed(&mut self, peer: PeerId, machine: &MachineView) {
        let addr = machine.addr.unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let slot = self.slot(&peer);
        let view = self.peers.entry(peer).or_insert_with(|| PeerView::remote(addr, slot));
        view.machine = Some(machine.clone());
        if !view.state.is_ours() {
            view.state = view.remote_state(false);
            self.reported(peer, addr, Some(machine.files), &machine.neighbours);
        }
    }

    pub(super) fn machine_forgotten(&mut self, peer: PeerId) {
        if let Some(view) = self.peers.get_mut(&peer) {
            view.machine = None;
        }
        if self.is_remote(&peer) {
            self.files.values_mut().filter(|view| view.rollout.is_some()).for_each(|view| view.remove_peer(&peer));
            self.forgotten(peer);
        }
    }

    pub(super) fn rollout_changed(&mut self, file: &FileId, version: Version, counts: Option<RolloutCounts>) {
        if counts.is_some() {
            return self.record_stage(file, version, |view| view.rollout = counts);
        }
        let Some(view) = self.files.get_mut(file) else { return };
        view.rollout = None;
        view.failures.clear();
        let is_remote = |peer: &PeerId| !self.peers.get(peer).is_some_and(|view| view.state.is_ours());
        let remote: Vec<PeerId> = view.holders.keys().chain(view.copies.keys()).copied().filter(is_remote).collect();
        for peer in &remote {
            view.remove_peer(peer);
        }
    }

    pub(super) fn record_outcome(&mut self, peer: PeerId, file: &FileId, version: Version, error: Option<&String>) {
        if let Some(view) = self.files.get_mut(file).filter(|view| view.version == version && view.rollout.is_some()) {
            match error {
                Some(_) => view.failures.insert(peer),
                None => view.failures.remove(&peer),
            };
        }
    }

    /// Returns whether `event` should only be logged. The roster overrides the slower census, and the progress of
    /// remote machines is kept only for recent rollouts, which bounds memory at any fleet size.
    pub(super) fn ignores(&self, event: &Event) -> bool {
        let is_remote_machine =
            |peer| self.peers.get(peer).is_some_and(|view| view.machine.is_some() && !view.state.is_ours());
        if let Event::PeerTold { peer, .. } | Event::PeerForgotten { peer } = event {
            return is_remote_machine(peer);
        }
        let (Event::UpdateReceived { peer, file, .. }
        | Event::UpdateApplied { peer, file, .. }
        | Event::ContentCame { peer, file, .. }
        | Event::ContentHeld { peer, file, .. }
        | Event::ContentWaits { peer, file, .. }) = event
        else {
            return false;
        };
        is_remote_machine(peer) && self.files.get(file).is_none_or(|view| view.rollout.is_none())
    }
}
