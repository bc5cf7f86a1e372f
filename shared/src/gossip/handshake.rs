//! The `Hello` exchange: identifies the remote end of a link and resolves duplicate links. The node acts on the
//! results.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::address_scope::resolve_advertised;
use crate::gossip::close_reason::Reason;
use crate::gossip::handshake::duplicate_identity::SameId;
use crate::gossip::io::{LinkId, NodeEvent};
use crate::gossip::links::{Dialled, Links};
use crate::gossip::runtime::Runtime;
use crate::ids::{ClusterName, PeerId};
use crate::wire::peer::{
    CONTENT, DURABLE, Feature, Hello, Incarnation, MAJOR, MINOR, Mismatch, PeerMessage, Presence, Purpose, SIGNATURES,
};

pub(crate) mod duplicate_identity;

/// Maximum externally observed addresses that a node reports. Enough for two dual-stack networks, with headroom.
const MAX_OBSERVED_ADDRS: usize = 8;

/// Sends this node's `Hello` and validates those it receives.
#[derive(Debug)]
pub(crate) struct Handshake {
    cluster: ClusterName,
    /// This node's addresses as observed by peers, if it listens on a wildcard address.
    observed_addrs: BTreeSet<SocketAddr>,
    pub(super) offers_signatures: bool,
}

/// Classifies the sender of a `Hello`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HelloSender {
    /// The sender has an incompatible protocol version or cluster name.
    Unfit(Reason),
    /// A client, which has no listen address.
    Client,
    /// The sender has this node's peer ID.
    Myself {
        who: SameId,
        /// The sender's listen address.
        addr: SocketAddr,
    },
    Peer(RemotePeer),
}

/// A remote peer, as described by its `Hello`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RemotePeer {
    pub peer: PeerId,
    /// The peer's listen address.
    pub addr: SocketAddr,
    /// The peer's incarnation, if its `Hello` included one.
    pub life: Option<Incarnation>,
    pub purpose: Purpose,
}

/// Which link to keep when a new link may duplicate an existing one to the same peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkChoice {
    /// Keep the new link, which is the only one to this peer.
    Only,
    /// Keep the new link and close the given one.
    NewFor(LinkId),
    /// Keep the given existing link and close the new one.
    Old(LinkId),
}

/// Which side must send `Welcome` or `Goodbye` after the `Hello` exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// This node dialled, so the remote peer decides whether to accept it.
    Theirs,
    /// The remote peer dialled, so this node decides whether to accept it.
    Mine,
    /// The purpose in the `Hello` is invalid for the direction of the connection.
    Nobodys,
}

impl Handshake {
    pub(crate) fn new(cluster: ClusterName) -> Self {
        Self { cluster, observed_addrs: BTreeSet::new(), offers_signatures: false }
    }

    /// Sends `Hello`, with the features that name the node's `fleet`.
    pub(super) fn send_hello(&self, link: LinkId, fleet: Vec<Feature>, rt: &mut Runtime) {
        let Some((remote, dialled)) = rt.links.get(link).map(|link| (link.remote, link.dialled)) else { return };
        let Dialled { addr, purpose } = dialled.unwrap_or(Dialled { addr: remote, purpose: Purpose::Answer });
        let hello = Hello {
            major: MAJOR,
            minor: MINOR,
            cluster: self.cluster.to_string(),
            peer: rt.me.peer,
            listen: Some(rt.me.listen),
            purpose,
            presence: Some(Presence { life: rt.life, sees: addr }),
            features: [features(rt, self.offers_signatures), fleet].concat(),
        };
        rt.send(vec![link], PeerMessage::Hello(hello));
    }

    /// Validates a `Hello` and classifies its sender. Returns `None` if the link has closed.
    pub(crate) fn greeted(&mut self, link: LinkId, hello: &Hello, rt: &mut Runtime) -> Option<HelloSender> {
        if let Err(mismatch) = hello.check(self.cluster.as_str()) {
            return Some(HelloSender::Unfit(match mismatch {
                Mismatch::Major(theirs) => Reason::OtherVersion(theirs),
                Mismatch::Cluster(theirs) => Reason::OtherCluster { theirs, own: self.cluster.clone() },
            }));
        }
        let state = rt.links.get_mut(link)?;
        (state.sender, state.signatures) = (Some(hello.peer), hello.offers(SIGNATURES).is_some());
        let remote = state.remote;
        let Some(listen) = hello.listen else { return Some(HelloSender::Client) };
        let (addr, life) = (resolve_advertised(listen, remote), hello.presence.map(|presence| presence.life));
        if hello.peer == rt.me.peer {
            return Some(HelloSender::Myself { who: duplicate_identity::classify(life, rt.life), addr });
        }
        if let Some(link) = rt.links.get_mut(link) {
            link.content = hello.offers(CONTENT).is_some();
        }
        self.record_presence(link, hello.presence, rt);
        Some(HelloSender::Peer(RemotePeer { peer: hello.peer, addr, life, purpose: hello.purpose }))
    }

    /// Stores the sender's incarnation and the address at which it observes this node.
    fn record_presence(&mut self, link: LinkId, presence: Option<Presence>, rt: &mut Runtime) {
        let (Some(Presence { life, sees }), Some(link)) = (presence, rt.links.get_mut(link)) else { return };
        (link.life, link.sees) = (Some(life), Some(sees));
        let addr = SocketAddr::new(sees.ip(), rt.me.listen.port());
        let is_external = rt.me.listen.ip().is_unspecified() && !sees.ip().is_loopback();
        if is_external && self.observed_addrs.len() < MAX_OBSERVED_ADDRS && self.observed_addrs.insert(addr) {
            rt.event(NodeEvent::SeenAt { addr });
        }
    }

    /// Returns the address at which `remote` can reach this node, if known.
    pub(crate) fn own_addr_for(&self, remote: SocketAddr, rt: &Runtime) -> Option<SocketAddr> {
        let listen = rt.me.listen;
        if !listen.ip().is_unspecified() {
            return Some(listen);
        }
        if remote.ip().is_loopback() {
            return Some(SocketAddr::new(remote.ip(), listen.port()));
        }
        self.observed_addrs.iter().find(|addr| addr.is_ipv4() == remote.is_ipv4()).copied()
    }
}

fn features(rt: &Runtime, signatures: bool) -> Vec<Feature> {
    let all = [(DURABLE, rt.me.durable), (CONTENT, rt.me.content), (SIGNATURES, signatures)];
    let offered = all.into_iter().filter(|(_, is_offered)| *is_offered);
    offered.map(|(name, _)| Feature { name: name.to_owned(), version: 1 }).collect()
}

/// Detects a duplicate identity: returns the link and address of a connected peer with the same ID as `sender` but a
/// different incarnation and address. Emits an event once the conflict has outlasted `detection_time`, the failure
/// detection time.
pub(crate) fn find_duplicate_identity(
    sender: RemotePeer,
    detection_time: Duration,
    rt: &mut Runtime,
) -> Option<(LinkId, SocketAddr)> {
    let id = rt.links.with(sender.peer)?;
    let link = rt.links.get_mut(id)?;
    let (_, at) = link.role.peer()?;
    if link.life? == sender.life? || at == sender.addr {
        return None;
    }
    let since = *link.rivalled.get_or_insert(rt.now);
    if rt.now - since >= detection_time {
        // The first peer must be alive, or its link would have timed out by now.
        rt.event(NodeEvent::Twins { peer: sender.peer, addrs: [at, sender.addr] });
    }
    Some((id, at))
}

/// Chooses between two links to the same peer.
///
/// If each side dialled one, both keep the link dialled by the smaller ID. If one side dialled both, the old link is
/// kept when the target addresses differ, and presumed dead otherwise.
pub(crate) fn best_link(new: LinkId, peer: PeerId, me: PeerId, links: &Links) -> LinkChoice {
    let Some(old) = links.with(peer) else { return LinkChoice::Only };
    let dialled = |link| links.get(link).is_some_and(|link| link.dialled.is_some());
    let (dialled_old, dialled_new) = (dialled(old), dialled(new));
    let keep_new = if dialled_old == dialled_new { !are_aliases(old, new, links) } else { dialled_new == (me < peer) };
    if keep_new { LinkChoice::NewFor(old) } else { LinkChoice::Old(old) }
}

/// Whether two links reach the same incarnation of a peer through different addresses.
fn are_aliases(old: LinkId, new: LinkId, links: &Links) -> bool {
    let (Some(one), Some(other)) = (links.get(old), links.get(new)) else { return false };
    let same_incarnation = one.life.is_some() && one.life == other.life;
    same_incarnation && one.target().is_some() && other.target().is_some() && one.target() != other.target()
}

/// Returns which side decides on admission after a `Hello` with `purpose`. `dialled` is `None` for inbound links.
pub fn turn(dialled: Option<Dialled>, purpose: Purpose) -> Turn {
    match (dialled, purpose) {
        (Some(_), Purpose::Answer) => Turn::Theirs,
        (None, Purpose::Join | Purpose::Neighbour | Purpose::Probe) => Turn::Mine,
        (Some(_), Purpose::Join | Purpose::Neighbour | Purpose::Probe | Purpose::Submit)
        | (None, Purpose::Answer | Purpose::Submit) => Turn::Nobodys,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::broadcast::Source;

    const LINK: LinkId = LinkId(9);

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 1))
    }

    fn life(started: u64) -> Incarnation {
        Incarnation { started, source: Source(1) }
    }

    /// Creates a runtime with one neighbour and one unidentified link.
    fn runtime() -> Runtime {
        let mut rt = Runtime::with_neighbours(1);
        rt.links.open(LINK, addr(9), None, rt.now);
        rt
    }

    fn hello(peer: u8) -> Hello {
        Hello {
            major: MAJOR,
            minor: MINOR,
            cluster: ClusterName::default().to_string(),
            peer: PeerId([peer; 32]),
            listen: Some(addr(peer)),
            purpose: Purpose::Join,
            presence: Some(Presence { life: life(5), sees: addr(100) }),
            features: Vec::new(),
        }
    }

    fn greet(hello: &Hello) -> Option<HelloSender> {
        Handshake::new(ClusterName::default()).greeted(LINK, hello, &mut runtime())
    }

    #[test]
    fn hello_sender_is_classified() {
        let sender = RemotePeer { peer: PeerId([9; 32]), addr: addr(9), life: Some(life(5)), purpose: Purpose::Join };
        assert_eq!(greet(&hello(9)), Some(HelloSender::Peer(sender)));
        assert_eq!(greet(&Hello { listen: None, ..hello(9) }), Some(HelloSender::Client));
        let younger = HelloSender::Myself { who: SameId::Younger, addr: addr(100) };
        let presence = Some(Presence { life: life(u64::MAX), sees: addr(9) });
        assert_eq!(greet(&Hello { presence, ..hello(100) }), Some(younger));
        for incompatible in
            [Hello { major: MAJOR + 1, ..hello(9) }, Hello { cluster: "another".to_owned(), ..hello(9) }]
        {
            assert!(matches!(greet(&incompatible), Some(HelloSender::Unfit(_))));
        }
    }

    #[test]
    fn accepting_side_sends_hello() {
        let mut rt = runtime();
        Handshake::new(ClusterName::default()).send_hello(LINK, Vec::new(), &mut rt);
        let sent = rt.sent();
        let [(LINK, PeerMessage::Hello(hello))] = sent.as_slice() else { panic!("{sent:?}") };
        assert_eq!((hello.peer, hello.purpose, hello.listen), (rt.me.peer, Purpose::Answer, Some(rt.me.listen)));
        assert_eq!(hello.presence.map(|presence| presence.sees), Some(addr(9)));
    }

    #[test]
    fn both_sides_keep_the_same_duplicate_link() {
        let (me, smaller, larger) = (PeerId([100; 32]), PeerId([1; 32]), PeerId([200; 32]));
        let mut rt = runtime();
        assert_eq!(best_link(LINK, larger, me, &rt.links), LinkChoice::Only);
        assert_eq!(
            best_link(LINK, smaller, me, &rt.links),
            LinkChoice::NewFor(LinkId(1)),
            "the old link is presumed dead"
        );
        let dialled = Dialled { addr: addr(1), purpose: Purpose::Neighbour };
        rt.links.open(LinkId(10), addr(1), Some(dialled), rt.now);
        assert_eq!(
            best_link(LinkId(10), smaller, me, &rt.links),
            LinkChoice::Old(LinkId(1)),
            "the smaller ID dialled the old link"
        );
    }

    #[test]
    fn duplicate_identity_is_reported_after_detection_time() {
        let (mut rt, detection_time) = (runtime(), Duration::from_secs(2));
        rt.links.get_mut(LinkId(1)).unwrap().life = Some(life(1));
        let sender = RemotePeer { peer: PeerId([1; 32]), addr: addr(9), life: Some(life(5)), purpose: Purpose::Join };
        assert_eq!(
            find_duplicate_identity(RemotePeer { life: Some(life(1)), ..sender }, detection_time, &mut rt),
            None
        );
        assert_eq!(
            find_duplicate_identity(RemotePeer { addr: addr(1), ..sender }, detection_time, &mut rt),
            None,
            "the same address implies a restart"
        );
        assert_eq!(find_duplicate_identity(sender, detection_time, &mut rt), Some((LinkId(1), addr(1))));
        assert_eq!(rt.outputs(), []);
        rt.pass(detection_time);
        find_duplicate_identity(sender, detection_time, &mut rt);
        assert!(matches!(rt.outputs().as_slice(), [crate::gossip::io::Output::Event(NodeEvent::Twins { .. })]));
    }

    #[test]
    fn purpose_must_match_connection_direction() {
        let dialled = Some(Dialled { addr: addr(9), purpose: Purpose::Join });
        assert_eq!(turn(None, Purpose::Probe), Turn::Mine);
        assert_eq!(turn(None, Purpose::Answer), Turn::Nobodys);
        assert_eq!(turn(dialled, Purpose::Answer), Turn::Theirs);
        assert_eq!(turn(dialled, Purpose::Join), Turn::Nobodys);
    }
}
