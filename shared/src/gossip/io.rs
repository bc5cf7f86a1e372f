//! The inputs and outputs exchanged between a gossip node and its driver.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::close_reason::{Reason, Refusal};
use crate::gossip::signatures::Verifier;
use crate::ids::{FileId, PeerId, Version};
use crate::wire::census::Record;
use crate::wire::json_lines::Line;
use crate::wire::peer::PeerMessage;
use crate::wire::signed::SignedUpdate;
use crate::wire::update::FileUpdate;

/// Identifies a link (one connection). The driver never reuses an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// An unresolved `host:port` configured by the operator. The driver resolves it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostName(pub Arc<str>);

/// The position of an update in write order, like a log sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct JournalSeq(pub u64);

#[derive(Debug)]
pub struct Identity {
    pub peer: PeerId,
    /// The advertised listen address. Peers replace a wildcard IP with the one they observe.
    pub listen: SocketAddr,
    /// Whether [`Input::Persisted`] guarantees that an update survives a crash.
    pub durable: bool,
    /// Whether the driver accepts blob transfer connections ([`crate::wire::content`]).
    pub content: bool,
    /// Unix time in milliseconds at [`Instant::START`](crate::time::Instant::START).
    pub began_ms: u64,
    /// The software version.
    pub version: String,
}

/// An event or command that the driver passes to a node.
#[derive(Debug)]
pub enum Input {
    /// A timer has expired.
    Wake,
    /// Ping the neighbours whose round-trip time has not been measured yet.
    Measure,
    LinkUp {
        link: LinkId,
        remote: SocketAddr,
        /// The dialled address, or `None` for an inbound connection.
        dialled: Option<SocketAddr>,
    },
    /// An [`Output::Dial`] failed.
    DialFailed { addr: SocketAddr, reason: String },
    /// An [`Output::DialName`] established a connection.
    NameReached {
        name: HostName,
        link: LinkId,
        /// The resolved address that accepted the connection.
        addr: SocketAddr,
    },
    /// An [`Output::DialName`] failed to resolve or connect.
    NameFailed { name: HostName, reason: String },
    /// A legacy JSON-lines peer connected. Legacy peers never read from connections that they open.
    OriginalUp { link: LinkId, remote: SocketAddr },
    /// JSON lines arrived on a connection that is not registered as a link. Most such connections send one line and
    /// close.
    Brought { remote: SocketAddr, lines: Vec<Line> },
    /// The driver rejected a connection for invalid input before registering it as a link.
    TurnedAway { remote: SocketAddr, reason: String },
    /// A connection failed or was closed by the remote end.
    LinkDown { link: LinkId, reason: String },
    /// The driver closed a link because it received malformed data.
    Unreadable { link: LinkId, reason: String },
    /// A batch of messages arrived on a link, in order.
    Messages { link: LinkId, messages: Vec<PeerMessage> },
    /// A batch of legacy JSON lines arrived on a link, in order.
    Lines { link: LinkId, lines: Vec<Line> },
    /// Restore the peer addresses saved before a restart.
    Recall { addrs: Vec<SocketAddr> },
    /// Add a seed address configured by the operator.
    Contact { addr: SocketAddr },
    /// Add a seed host name, which is resolved again on each dial.
    Name { name: HostName },
    /// Apply and broadcast a local update.
    Publish { update: Arc<FileUpdate> },
    /// Every [`Output::Persist`] up to this sequence number is on disk.
    Persisted { seq: JournalSeq },
    /// The send queue of a link is full.
    Congested { link: LinkId },
    /// The queue of a congested link has emptied.
    Drained { link: LinkId },
    /// The current wall-clock time. Sent periodically because the system clock can be adjusted.
    Clock {
        /// Unix time in milliseconds.
        wall_ms: u64,
    },
    /// Leave the overlay: send `Goodbye` on every link and stop dialling.
    Leave,
    /// Accept only signed updates from now on. The driver repeats this after each revocation and CA key rotation.
    RequireSignatures { verifier: Arc<dyn Verifier> },
    /// Verify, apply and broadcast a local signed update.
    PublishSigned { signed: Arc<SignedUpdate> },
    /// Ping the neighbours whose catalogue fingerprint has never matched, to learn their current one.
    CompareCatalogues,
}

/// An action that the driver must perform for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Open a connection; answered by [`Input::LinkUp`] or [`Input::DialFailed`].
    Dial { addr: SocketAddr },
    /// Resolve a host name and connect; answered by [`Input::NameReached`] or [`Input::NameFailed`].
    DialName { name: HostName },
    /// Append a message to the send queue of each listed link.
    Send { to: Vec<LinkId>, message: PeerMessage },
    /// Append legacy JSON lines to the send queue of each listed link.
    SendLines { to: Vec<LinkId>, lines: Vec<Line> },
    /// Flush and close a link. The node has already dropped its state for the link.
    Close { link: LinkId },
    /// Write an update to disk; acknowledged cumulatively by [`Input::Persisted`].
    Persist { seq: JournalSeq, update: Arc<FileUpdate> },
    /// Report an event to logs, metrics and the event stream.
    Event(NodeEvent),
    /// [`Output::Persist`] with a signature. Unless a [`NodeEvent::Applied`] precedes it, only the signature is new.
    PersistSigned { seq: JournalSeq, signed: Arc<SignedUpdate> },
}

/// An event that a node reports for logging and monitoring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEvent {
    /// An update's timestamp is further ahead of the local clock than the allowed skew. The update is still applied.
    /// Not repeated until after [`NodeEvent::ClocksAgree`].
    ClockWrong {
        file: FileId,
        /// The peer that created the update.
        origin: PeerId,
        ahead: Duration,
    },
    /// No recent update has shown clock skew.
    ClocksAgree,
    /// An update was applied to the catalogue. The version can be lower than before: a signed update replaces any entry
    /// that has no valid signature.
    Applied {
        update: Arc<FileUpdate>,
        /// Number of files after the update, excluding deleted ones.
        files: u32,
    },
    /// An update arrived from a neighbour.
    Received {
        from: PeerId,
        update: Arc<FileUpdate>,
        /// Hop count of the broadcast, or `None` if the update was fetched by anti-entropy.
        hops: Option<u16>,
        /// Whether the update was new to this node.
        fresh: bool,
    },
    Learned {
        addr: SocketAddr,
    },
    /// A peer was added to the active view.
    NeighbourUp {
        peer: PeerId,
        /// The peer's listen address.
        addr: SocketAddr,
        /// Whether the peer accepts blob transfer connections.
        content: bool,
    },
    /// A peer was removed from the active view.
    NeighbourDown {
        peer: PeerId,
        /// The peer's listen address.
        addr: SocketAddr,
        reason: Reason,
    },
    /// A neighbour did not respond to a ping and is being pinged once more.
    Suspected {
        peer: PeerId,
        /// The peer's listen address.
        addr: SocketAddr,
    },
    /// A dial failed or was rejected. Reported for configured seeds, and for any address while the node has no
    /// neighbours.
    Unreached {
        /// The dialled host name, address or both.
        place: String,
        reason: String,
        /// Whether the target is a seed configured by the operator.
        is_named: bool,
    },
    /// The node knows peer addresses but has had no neighbours for `time`.
    Alone {
        time: Duration,
    },
    /// A peer reported an external address of this node, which listens on a wildcard address.
    SeenAt {
        /// The observed IP address, with this node's listen port.
        addr: SocketAddr,
    },
    /// Another running peer has this node's ID, typically because a data directory was copied.
    Twin {
        addr: SocketAddr,
        /// Whether this node started after the peer that shares its ID, and has therefore gone on standby.
        stays_out: bool,
    },
    /// The other peer with this node's ID is gone. A node on standby rejoins the overlay.
    NoTwin,
    /// Another peer's census record was added or updated.
    Recorded {
        record: Arc<Record>,
    },
    /// A peer's census record expired.
    Unrecorded {
        peer: PeerId,
    },
    /// Two running peers, neither of them this node, share an ID.
    Twins {
        peer: PeerId,
        addrs: [SocketAddr; 2],
    },
    /// A legacy JSON line failed to parse. The sender is not notified and stays connected.
    NotUnderstood {
        remote: SocketAddr,
        reason: String,
        /// Total invalid lines since the node started, including this one.
        lines: u64,
    },
    /// The link to a neighbour is congested. Anti-entropy will deliver the broadcasts it misses.
    Slow {
        peer: PeerId,
    },
    /// A congested link has drained, and reconciliation is about to start.
    KeepsUp {
        peer: PeerId,
        /// Number of broadcasts skipped during the congestion.
        withheld: u64,
    },
    Rejected {
        file: FileId,
        reason: Refusal,
    },
    /// A connection was closed because of a protocol violation.
    Misbehaved {
        remote: SocketAddr,
        reason: Reason,
        /// Total violations by all peers since the node started, including this one.
        offences: u64,
    },
    /// An update was rejected because it has no valid signature.
    Unverified {
        /// The sender's ID and address, or `None` for a local update.
        sender: Option<(PeerId, SocketAddr)>,
        file: FileId,
        version: Version,
        reason: Refusal,
    },
}

impl NodeEvent {
    /// Returns the event's counter name and, for some events, a reason label.
    pub fn name(&self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::ClockWrong { .. } => ("clock_wrong", None),
            Self::ClocksAgree => ("clocks_agree", None),
            Self::Applied { .. } => ("applied", None),
            Self::Received { fresh: true, .. } => ("received", Some("news")),
            Self::Received { fresh: false, .. } => ("received", Some("known")),
            Self::Learned { .. } => ("learned", None),
            Self::NeighbourUp { .. } => ("neighbour_up", None),
            Self::NeighbourDown { reason, .. } => ("neighbour_down", Some(reason.name())),
            Self::Suspected { .. } => ("suspected", None),
            Self::Unreached { .. } => ("unreached", None),
            Self::Alone { .. } => ("alone", None),
            Self::SeenAt { .. } => ("seen_at", None),
            Self::Twin { .. } => ("twin", None),
            Self::NoTwin => ("no_twin", None),
            Self::Twins { .. } => ("twins", None),
            Self::Recorded { .. } => ("recorded", None),
            Self::Unrecorded { .. } => ("unrecorded", None),
            Self::NotUnderstood { .. } => ("not_understood", None),
            Self::Slow { .. } => ("slow", None),
            Self::KeepsUp { .. } => ("keeps_up", None),
            Self::Rejected { reason, .. } | Self::Unverified { reason, .. } => ("rejected", Some(reason.name())),
            Self::Misbehaved { reason, .. } => ("misbehaved", Some(reason.name())),
        }
    }
}
