//! Tells a peer's transfer task where blobs can be found, from gossip and from status connections.

use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use grapevine_control::wire::prefetch::Upload;
use grapevine_net::pki::Cluster;
use shared::gossip::io::NodeEvent;
use shared::gossip::node::Node;
use shared::ids::PeerId;
use shared::wire::advert::Advert;
use shared::wire::zone::ZoneId;

use crate::peer::PeerConfig;
use crate::transfer::unsealer::Unsealer;
use crate::transfer::{self, Transfer};

#[derive(Debug, Clone)]
pub(crate) struct Downloads {
    pub(super) transfer: Transfer,
    pub(super) unsealer: Arc<Unsealer>,
}

/// Offers a connected server as a source, until it is dropped.
#[derive(Debug)]
pub(super) struct ServerSource {
    downloads: Downloads,
    server: PeerId,
    /// The server's peer that has accepted the connection.
    peer: PeerId,
}

impl Downloads {
    pub(super) fn connected(self, server: PeerId, peer: PeerId, addr: SocketAddr) -> ServerSource {
        self.set_route(peer, Some(addr));
        ServerSource { downloads: self, server, peer }
    }

    fn set_route(&self, peer: PeerId, addr: Option<SocketAddr>) {
        self.transfer.news().route(peer, addr);
        self.unsealer.set_route(peer, addr);
    }
}

impl ServerSource {
    pub(super) fn prefetch(&self, uploads: Vec<Upload>) {
        self.downloads.transfer.news().uploads(self.server, uploads.into_iter().map(|upload| (upload, None)).collect());
    }
}

impl Drop for ServerSource {
    fn drop(&mut self) {
        self.downloads.set_route(self.peer, None);
        self.prefetch(Vec::new());
    }
}

/// A server's peers share its uplink, so they advertise no names.
pub(super) fn advert(config: &PeerConfig, is_on_server: bool) -> Advert {
    let nothing = TransferPolicy { follow: Follow::Nothing, ..TransferPolicy::default() };
    let mut advert = config.transfer.as_ref().map_or_default(|transfer| {
        let policy = if is_on_server { &nothing } else { &transfer.rules };
        describe(policy, transfer.depot.zoning().id(), &config.cluster)
    });
    if is_on_server {
        advert.set_hosted();
    }
    advert
}

pub(super) fn describe(policy: &TransferPolicy, zone: Option<ZoneId>, cluster: &Cluster) -> Advert {
    let labels = cluster.labels().map_or_default(|labels| labels.borrow().clone());
    transfer::advert::describe(policy, zone, &labels)
}

/// Forwards a change of membership.
pub(super) fn notify(transfer: &Transfer, unsealer: &Unsealer, node: &Node, event: &NodeEvent) {
    let set_neighbour = |peer, addr| {
        unsealer.set_address(peer, addr, true);
        transfer.news().neighbour(peer, addr);
    };
    let set_record = |peer, record: Option<(SocketAddr, _)>| {
        unsealer.set_address(peer, record.map(|(addr, _)| addr), false);
        transfer.news().recorded(peer, record);
    };
    match event {
        // Behind a forwarded port, the dialled address works and the advertised one may not.
        NodeEvent::NeighbourUp { peer, addr, content: true } => {
            set_neighbour(*peer, node.dialled_addr(*peer).or(Some(*addr)));
        }
        NodeEvent::NeighbourDown { peer, .. } => set_neighbour(*peer, None),
        NodeEvent::Recorded { record } => {
            set_record(record.peer, (!record.left).then(|| (record.addr, Advert::split(&record.version).1)));
        }
        NodeEvent::Unrecorded { peer } => set_record(*peer, None),
        _ => {}
    }
}
