//! The state of a peer, derived from the event stream.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::event::PeerState;
use crate::wire::fleet::{MachineState, MachineView};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    /// The peer's listen address.
    pub addr: SocketAddr,
    pub state: PeerState,
    /// The peer's file count, excluding deleted files. `None` if a remote peer has not reported yet, in which case its
    /// neighbours are also unknown.
    pub files: Option<u32>,
    /// The neighbours that the peer reported. For a link between two remote peers, the latest report wins.
    pub neighbours: BTreeSet<PeerId>,
    /// The peer's position in the topology graph, stable for as long as the peer is known.
    pub slot: u32,
    /// The peer's entry in the server's roster. `None` for origin peers and wherever there is no roster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineView>,
}

impl PeerView {
    /// Creates the view of a remote peer of which only the address is known.
    pub(super) fn remote(addr: SocketAddr, slot: u32) -> Self {
        Self { addr, state: PeerState::Unknown, files: None, neighbours: BTreeSet::new(), slot, machine: None }
    }

    /// Returns whether the peer's address is known. It is not for a member that has never started.
    pub fn has_addr(&self) -> bool {
        self.addr.port() != 0
    }

    /// Returns the state of a remote peer, from the roster or else from whether it is linked to a local peer.
    pub(super) fn remote_state(&self, is_linked: bool) -> PeerState {
        let is_online = self.machine.as_ref().map_or(is_linked, |machine| machine.state == MachineState::Online);
        if is_online { PeerState::Remote } else { PeerState::Unknown }
    }
}
