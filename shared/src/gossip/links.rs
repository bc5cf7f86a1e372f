//! A node's open links (connections) and the role of each remote end.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::config::Limits;
use crate::gossip::failure_detector::FailureDetector;
use crate::gossip::io::LinkId;
use crate::gossip::reconcile_schedule::ReconcileSchedule;
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::peer::{Incarnation, Partner, Purpose};

#[derive(Debug, Clone)]
pub struct Link {
    pub remote: SocketAddr,
    /// The dial target and purpose, or `None` for an inbound connection.
    pub dialled: Option<Dialled>,
    pub opened: Instant,
    pub role: Role,
    pub detector: FailureDetector,
    /// Whether the remote peer chose this node as the neighbour it pings while idle, as last reported.
    pub partner: Partner,
    pub comparison: ReconcileSchedule,
    /// The remote peer's incarnation, if it sent one.
    pub life: Option<Incarnation>,
    /// This node's address as observed by the remote peer.
    pub sees: Option<SocketAddr>,
    /// Whether the remote peer accepts blob transfer connections.
    pub content: bool,
    /// Other addresses found to belong to the remote peer.
    pub aliases: Vec<SocketAddr>,
    /// When another peer first connected with the same ID as the remote peer.
    pub rivalled: Option<Instant>,
    /// The ID in the remote end's `Hello`.
    pub(super) sender: Option<PeerId>,
    /// Whether the remote end can exchange signed updates.
    pub(super) signatures: bool,
    quota: TokenBucket,
}

/// The target and purpose of an outbound connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialled {
    pub addr: SocketAddr,
    pub purpose: Purpose,
}

/// A member of the active view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Neighbour {
    pub link: LinkId,
    pub peer: PeerId,
    /// The peer's listen address.
    pub addr: SocketAddr,
}

/// Result of checking an incoming message against its link's rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Admitted,
    /// The rate limit was exceeded.
    TooMany,
    Closed,
}

/// The role of a link's remote end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// No `Hello` has been received yet.
    Stranger,
    /// A peer that has sent `Hello` but has not yet accepted this node as a neighbour.
    Asked {
        peer: PeerId,
        /// The peer's listen address.
        addr: SocketAddr,
    },
    /// A member of the active view.
    Neighbour {
        peer: PeerId,
        /// The peer's listen address.
        addr: SocketAddr,
    },
    /// A client, which submits updates but receives no broadcasts.
    Client,
    /// A presumed legacy peer that this node dialled. It has not sent its first line yet.
    Expected { addr: SocketAddr },
    /// A legacy peer or bridge that uses JSON lines.
    Original {
        /// The dialled address of an outbound link, used for sending. `None` for an inbound link, used for receiving.
        dialled: Option<SocketAddr>,
    },
}

impl Link {
    pub(crate) fn dialled_addr(&self) -> Option<SocketAddr> {
        self.dialled.map(|dialled| dialled.addr)
    }

    /// Returns why this node dialled, or `None` for an inbound link.
    pub fn purpose(&self) -> Option<Purpose> {
        self.dialled.map(|dialled| dialled.purpose)
    }

    /// Returns the address that the initiating side dialled, if known. Concurrent links to one peer with different
    /// targets mean that the dialled side has several addresses.
    pub(crate) fn target(&self) -> Option<SocketAddr> {
        self.dialled_addr().or(self.sees)
    }
}

impl Role {
    /// Returns the peer's ID and listen address, if the remote end has identified itself as a peer.
    pub fn peer(self) -> Option<(PeerId, SocketAddr)> {
        match self {
            Self::Asked { peer, addr } | Self::Neighbour { peer, addr } => Some((peer, addr)),
            Self::Stranger | Self::Client | Self::Expected { .. } | Self::Original { .. } => None,
        }
    }

    fn is_neighbour(self) -> bool {
        matches!(self, Self::Neighbour { .. })
    }
}

/// Token bucket that limits a link's incoming message rate.
#[derive(Debug, Clone)]
struct TokenBucket {
    tokens: u64,
    last_refill: Instant,
}

impl TokenBucket {
    fn take(&mut self, now: Instant, limits: &Limits) -> bool {
        let micros = u64::try_from((now - self.last_refill).as_micros()).unwrap_or(u64::MAX);
        let more = micros.saturating_mul(limits.messages_per_second) / 1_000_000;
        if more > 0 {
            self.tokens = self.tokens.saturating_add(more).min(limits.burst);
            self.last_refill = now;
        }
        let enough = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        enough
    }
}

/// All open links, with at most one per peer.
#[derive(Debug)]
pub struct Links {
    limits: Limits,
    open: BTreeMap<LinkId, Link>,
    peers: BTreeMap<PeerId, LinkId>,
    /// Size of the active view.
    active: usize,
}

impl Links {
    pub fn new(limits: Limits) -> Self {
        Self { limits, open: BTreeMap::new(), peers: BTreeMap::new(), active: 0 }
    }

    /// Whether another link from `remote` would exceed the total or per-IP limit.
    pub(crate) fn are_too_many(&self, remote: SocketAddr) -> bool {
        let with_ip = || self.open.values().filter(|link| link.remote.ip() == remote.ip()).count();
        self.open.len() >= self.limits.links || !remote.ip().is_loopback() && with_ip() >= self.limits.links_per_ip
    }

    /// Registers a new link whose remote end is not identified yet.
    pub fn open(&mut self, id: LinkId, remote: SocketAddr, dialled: Option<Dialled>, now: Instant) {
        let quota = TokenBucket { tokens: self.limits.burst, last_refill: now };
        let (role, detector, partner) = (Role::Stranger, FailureDetector::new(now), Partner::default());
        let link = Link {
            remote,
            dialled,
            opened: now,
            role,
            detector,
            partner,
            comparison: ReconcileSchedule::default(),
            life: None,
            sees: None,
            content: false,
            aliases: Vec::new(),
            rivalled: None,
            sender: None,
            signatures: false,
            quota,
        };
        self.open.insert(id, link);
    }

    pub fn get(&self, id: LinkId) -> Option<&Link> {
        self.open.get(&id)
    }

    /// Returns a link for modification. Use [`Links::identify`] to change its role.
    pub(crate) fn get_mut(&mut self, id: LinkId) -> Option<&mut Link> {
        self.open.get_mut(&id)
    }

    /// Records an incoming message in the link's failure detector and applies the rate limit.
    pub(crate) fn heard(&mut self, id: LinkId, now: Instant) -> Admission {
        let Some(link) = self.open.get_mut(&id) else { return Admission::Closed };
        link.detector.heard(now);
        if link.quota.take(now, &self.limits) { Admission::Admitted } else { Admission::TooMany }
    }

    /// Sets a link's role. Any earlier link to the same peer must already be closed.
    pub(crate) fn identify(&mut self, id: LinkId, role: Role) {
        if let Some(link) = self.open.get_mut(&id) {
            self.active -= usize::from(link.role.is_neighbour());
            self.active += usize::from(role.is_neighbour());
            link.role = role;
        }
        if let Some((peer, _)) = role.peer() {
            self.peers.insert(peer, id);
        }
    }

    pub(crate) fn close(&mut self, id: LinkId) -> Option<Link> {
        let link = self.open.remove(&id)?;
        self.active -= usize::from(link.role.is_neighbour());
        if let Some((peer, _)) = link.role.peer()
            && self.peers.get(&peer) == Some(&id)
        {
            self.peers.remove(&peer);
        }
        Some(link)
    }

    pub fn with(&self, peer: PeerId) -> Option<LinkId> {
        self.peers.get(&peer).copied()
    }

    /// Iterates over the active view.
    pub(crate) fn neighbours(&self) -> impl Iterator<Item = Neighbour> {
        self.peers.values().filter_map(|id| match self.open.get(id)?.role {
            Role::Neighbour { peer, addr } => Some(Neighbour { link: *id, peer, addr }),
            Role::Stranger | Role::Asked { .. } | Role::Client | Role::Expected { .. } | Role::Original { .. } => None,
        })
    }

    pub(super) fn neighbour_links(&self) -> Vec<LinkId> {
        self.neighbours().map(|neighbour| neighbour.link).collect()
    }

    pub(crate) fn neighbours_but(&self, link: LinkId) -> Vec<LinkId> {
        self.neighbours().map(|neighbour| neighbour.link).filter(|id| *id != link).collect()
    }

    /// The size of the active view.
    pub(crate) fn active(&self) -> usize {
        self.active
    }

    pub fn iter(&self) -> impl Iterator<Item = (LinkId, &Link)> {
        self.open.iter().map(|(id, link)| (*id, link))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (LinkId, &mut Link)> {
        self.open.iter_mut().map(|(id, link)| (*id, link))
    }

    /// Extends every link's timeouts by `pause`, during which this node was stalled and could not receive.
    pub(crate) fn discount(&mut self, pause: Duration) {
        for link in self.open.values_mut() {
            link.detector.discount(pause);
            link.opened = link.opened + pause;
        }
    }
}
