//! Messages that peers and the bridge exchange on gossip links. See [`super::frame`] for the encoding.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::broadcast::{Announced, IdRange, MessageId, Source};
use crate::wire::census::Record;
use crate::wire::revocations::RevocationList;
use crate::wire::signed::SignedUpdate;
use crate::wire::update::FileUpdate;

/// Major protocol version. Peers with different major versions reject each other.
pub const MAJOR: u16 = 2;
/// Minor protocol version. New minor versions only add message kinds: older peers ignore unknown messages and forward
/// unknown broadcasts.
pub const MINOR: u16 = 3;
/// Feature name: the peer writes submitted updates to disk before acknowledging them.
pub const DURABLE: &str = "durable";
/// Feature name: the peer accepts blob transfer connections ([`super::content`]).
pub(crate) const CONTENT: &str = "content";
/// Feature name: the peer or bridge can exchange [`SignedUpdate`]s.
pub const SIGNATURES: &str = "signatures";
/// Maximum number of features in a [`Hello`].
pub const MAX_FEATURES: usize = 16;
pub const MAX_FEATURE_BYTES: usize = 32;
/// Maximum number of addresses in one message, sized for a shuffle.
pub const MAX_ADDRS: usize = 16;
/// Maximum number of ID ranges in a [`PeerMessage::IHave`] or [`PeerMessage::Graft`], enough for 64 concurrent sources.
pub const MAX_RANGES: usize = 64;
/// Maximum number of [`Claim`]s in a [`PeerMessage::Reconcile`].
pub const MAX_CLAIMS: usize = 256;
/// Maximum number of items in a [`PeerMessage::Request`], equal to a peer's in-flight limit. Each is answered with one
/// page of entries.
pub const MAX_WANTED: usize = 4;
/// Maximum number of keys in a [`Claim`] or request. Leaf ranges typically hold about 32; the rest allows for skew.
pub const MAX_KEYS: usize = 1024;
/// Maximum number of entries in a [`PeerMessage::State`] or [`PeerMessage::Records`]. Fits in a frame even with the
/// longest file names.
pub const MAX_ENTRIES: usize = 256;
/// Maximum size of a broadcast payload, three times the largest file update. Bounds the memory used to cache broadcasts
/// of unknown kinds.
pub const MAX_PAYLOAD_BYTES: usize = 4096;
/// Maximum length of the reason in a [`PeerMessage::Goodbye`], [`PeerMessage::Refused`] or [`PeerMessage::Deferred`].
pub const MAX_REASON_BYTES: usize = 256;
/// Maximum number of neighbours in a [`Record`], twice the largest practical active view.
pub const MAX_RECORD_NEIGHBOURS: usize = 32;

/// The handshake message, sent first by both ends of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub major: u16,
    pub minor: u16,
    /// The sender's cluster name. Must match on both sides.
    pub cluster: String,
    pub peer: PeerId,
    /// The sender's listen address. `None` for clients such as the bridge, which never become neighbours.
    pub listen: Option<SocketAddr>,
    /// Why the connection was opened. The accepting side sends [`Purpose::Answer`].
    pub purpose: Purpose,
    /// Handshake data that only peers send. `None` for clients.
    pub presence: Option<Presence>,
    /// Optional features that the sender supports, at most [`MAX_FEATURES`]. Receivers ignore unknown ones.
    pub features: Vec<Feature>,
}

impl Hello {
    /// Checks that the sender is compatible with this peer.
    ///
    /// # Errors
    /// Fails if the major version or the cluster name differs.
    pub fn check(&self, cluster: &str) -> Result<(), Mismatch> {
        if self.major != MAJOR {
            return Err(Mismatch::Major(self.major));
        }
        if self.cluster == cluster { Ok(()) } else { Err(Mismatch::Cluster(self.cluster.clone())) }
    }

    /// Returns the version of the named feature, if the sender supports it.
    pub fn offers(&self, name: &str) -> Option<u16> {
        self.features.iter().find(|feature| feature.name == name).map(|feature| feature.version)
    }
}

/// An incompatibility found during the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mismatch {
    /// The remote side uses a different major protocol version.
    Major(u16),
    /// The remote side belongs to a different cluster.
    Cluster(String),
}

/// An optional protocol capability, usable on a link if both ends support it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feature {
    /// The feature name, such as [`DURABLE`]. At most [`MAX_FEATURE_BYTES`] long.
    pub name: String,
    /// The highest supported version, starting at 1. Implies support for all lower versions.
    pub version: u16,
}

/// The part of a [`Hello`] that peers send but clients omit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// The sender's incarnation. Two concurrent incarnations of one peer ID indicate a duplicate identity.
    pub life: Incarnation,
    /// The receiver's address as observed by the sender: the dialled address or the connection's source.
    pub sees: SocketAddr,
}

/// One run of a peer, from start to stop. Ordered by start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    /// Start time by the peer's own clock, in milliseconds since the Unix epoch.
    pub started: u64,
    /// The source ID of this run's broadcasts.
    pub source: Source,
}

/// The reason for opening a gossip connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Sent by the side that accepted the connection.
    Answer,
    /// Submit updates as a client.
    Submit,
    /// Join the overlay. Always accepted, and propagated by forward-join messages (`HyParView`, section 4.2).
    Join,
    /// Become neighbours if the receiver's active view has capacity.
    Neighbour,
    /// Check for a partition, and become neighbours if the two peers are in separate overlays.
    Probe,
}

/// The body of a broadcast.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    Update(Arc<FileUpdate>),
    /// A peer's status report.
    Record(Arc<Record>),
    /// The sender suspects that this peer has failed, so its other neighbours probe it immediately. Boxed to keep the
    /// many cached payloads small.
    Suspect(Box<PeerId>),
    /// An empty broadcast from the broadcast tree's root, which lets other peers measure their hop distance from it.
    Beacon,
    /// A payload from a newer minor protocol version, forwarded unchanged.
    Unknown(Arc<Unknown>),
    /// An update with its signature. Peers without [`SIGNATURES`] forward it unchanged.
    Signed(Arc<SignedUpdate>),
}

/// The undecoded payload of a broadcast of an unknown kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unknown {
    /// The kind byte of the frame.
    pub kind: u8,
    /// The raw payload, at most [`MAX_PAYLOAD_BYTES`] long.
    pub body: Box<[u8]>,
}

/// An entry's key in set reconciliation: the first 16 bytes of the BLAKE3 hash of its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(pub u128);

/// Selects the replicated set that an anti-entropy message refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Set {
    /// The file metadata.
    Catalogue,
    /// The peer directory.
    Census,
}

/// A key range: all keys that share their first `depth` hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Prefix {
    /// Prefix length in hexadecimal digits.
    pub depth: u8,
    /// The prefix digits, right-aligned.
    pub digits: u64,
}

/// A summary for comparing sets: the number of entries and the sum of their hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Fingerprint {
    pub count: u32,
    /// Sum of the entries' hashes, modulo 2^64.
    pub sum: u64,
}

/// A peer's description of its entries in a key range, exchanged during set reconciliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claim {
    /// The fingerprint of the sender's entries in the range.
    Fingerprint(Prefix, Fingerprint),
    /// The `(key, hash)` of each of the sender's entries in the range.
    ItemSet(Prefix, Vec<(Key, u64)>),
    /// The `(key, hash)` of entries that the receiver lacks or has in a different version.
    Missing(Vec<(Key, u64)>),
}

/// The entries that a peer requests during set reconciliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// All entries in a range, starting at the given key.
    Range(Prefix, Key),
    /// The entries with the given keys.
    Keys(Vec<Key>),
}

/// The sender's choice of heartbeat partner, the one neighbour that it monitors while idle. Variants are ordered by how
/// strongly the receiver should prefer the sender as its own partner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Partner {
    /// The sender's heartbeat partner is the receiver.
    You,
    /// The sender's heartbeat partner is a third peer that has not chosen the sender in return.
    #[default]
    Open,
    /// The sender and a third peer are each other's heartbeat partners.
    Another,
}

/// One message on a gossip link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    Hello(Hello),
    /// Sent by the accepting side to confirm that the dialler is now a neighbour.
    Welcome {
        /// Addresses of other peers that the receiver can dial.
        others: Vec<SocketAddr>,
    },
    /// The sender is closing the link.
    Goodbye {
        /// The reason to log, at most [`MAX_REASON_BYTES`] long.
        reason: String,
        /// Whether the sender is leaving the overlay and should not be redialled.
        leaving: bool,
        /// Addresses of other peers that the receiver can dial.
        others: Vec<SocketAddr>,
    },
    /// Advertises a joining peer along a random walk (`HyParView`, section 4.2).
    ForwardJoin {
        /// The joining peer's listen address.
        addr: SocketAddr,
        /// Hops left before the random walk ends.
        ttl: u8,
    },
    /// Exchanges passive view samples with the peer at the end of a random walk (`HyParView`, section 4.4).
    Shuffle {
        /// ID of the random walk, used to route the reply.
        walk: u64,
        /// Hops left before the random walk ends.
        ttl: u8,
        /// A sample of the peer addresses that the sender knows.
        addrs: Vec<SocketAddr>,
    },
    /// The response to a shuffle, routed back along the random walk.
    ShuffleReply {
        walk: u64,
        /// A sample of the addresses known to the last peer of the walk.
        addrs: Vec<SocketAddr>,
    },
    /// Checks that a neighbour is alive and that the two catalogues match.
    Ping {
        /// Identifies this ping. The receiver echoes it in its `Pong`.
        nonce: u32,
        /// Fingerprint of the sender's catalogue.
        catalogue: Fingerprint,
        /// Whether the receiver is the sender's heartbeat partner.
        partner: Partner,
    },
    /// The response to a `Ping`.
    Pong {
        /// The nonce of the `Ping` being answered.
        nonce: u32,
        /// Fingerprint of the sender's catalogue.
        catalogue: Fingerprint,
        /// Whether the receiver is the sender's heartbeat partner.
        partner: Partner,
    },
    /// A message pushed along the broadcast tree (Plumtree's GOSSIP).
    Broadcast {
        id: MessageId,
        /// Number of hops travelled before this link.
        hops: u16,
        payload: Payload,
    },
    /// Announces broadcasts that the receiver can request if it missed them (Plumtree's IHAVE).
    IHave(Vec<Announced>),
    /// Requests the listed broadcasts and switches the link to eager push (Plumtree's GRAFT).
    Graft(Vec<IdRange>),
    /// Switches the link from eager push to announcements only (Plumtree's PRUNE).
    Prune,
    /// Describes key ranges of a replicated set so that the receiver can find differences.
    Reconcile(Set, Vec<Claim>),
    /// Requests entries of a replicated set.
    Request(Set, Vec<Wanted>),
    /// A page of catalogue entries, in response to a `Request`.
    State {
        entries: Vec<Arc<FileUpdate>>,
        /// The key range and start key to request next, if more catalogue entries remain.
        rest: Option<(Prefix, Key)>,
    },
    /// A page of peer records, in response to a `Request`.
    Records {
        entries: Vec<Arc<Record>>,
        /// The key range and start key to request next, if more peer records remain.
        rest: Option<(Prefix, Key)>,
    },
    /// A client submits a file update for broadcast.
    Submit {
        /// A client-chosen request ID, echoed in the response.
        request: u64,
        update: Arc<FileUpdate>,
        /// Address of the origin peer that has the content, in case the overlay does not know that peer yet.
        content_at: Option<SocketAddr>,
    },
    /// The submitted update was accepted. It is on disk if the peer supports [`DURABLE`].
    Accepted {
        request: u64,
    },
    /// The submitted update was permanently rejected.
    Refused {
        request: u64,
        /// Why the update was rejected, at most [`MAX_REASON_BYTES`] long.
        reason: String,
    },
    /// The submitted update was temporarily rejected. The client should retry later or use another peer.
    Deferred {
        request: u64,
        /// Why the update cannot be accepted now, at most [`MAX_REASON_BYTES`] long.
        reason: String,
    },
    /// The cluster's revocation list. Sent first to each new neighbour, and valid at any time. The I/O driver handles
    /// it, so it never reaches the gossip state machine.
    Revocations(Arc<RevocationList>),
    /// [`PeerMessage::State`] with signatures, for receivers that offer [`SIGNATURES`].
    SignedState {
        entries: Vec<Arc<SignedUpdate>>,
        rest: Option<(Prefix, Key)>,
    },
    /// [`PeerMessage::Submit`] with a signature, for receivers that offer [`SIGNATURES`].
    SignedSubmit {
        request: u64,
        signed: Arc<SignedUpdate>,
        content_at: Option<SocketAddr>,
    },
    /// A non-broadcast message from a newer minor protocol version. It is counted and otherwise ignored.
    Unknown {
        kind: u8,
    },
}

impl PeerMessage {
    /// Returns whether this is a response to [`PeerMessage::Submit`].
    pub(crate) fn is_answer(&self) -> bool {
        matches!(self, Self::Accepted { .. } | Self::Refused { .. } | Self::Deferred { .. })
    }
}
