//! The state of a peer, derived from the event stream.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::event::PeerState;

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
}

impl PeerView {
    /// Creates the view of a remote peer of which only the address is known.
    pub(super) fn remote(addr: SocketAddr, slot: u32) -> Self {
        Self { addr, state: PeerState::Unknown, files: None, neighbours: BTreeSet::new(), slot }
    }
}
