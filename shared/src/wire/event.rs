//! Events of the server's event stream. [`super::overview`] aggregates them and [`super::stream`] frames them.
//!
//! File events carry access control data that is never serialized: the owner, if known, and for [`Event::FileStored`]
//! the users the file is shared with. Peers and the broker do not know about shares, and revoking a share emits no
//! event. For subscribers other than the owner, the server therefore checks access in the catalogue, as it does for
//! downloads.

mod description;
mod filter;

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{FileId, PeerId, UserId, Version};
use crate::wire::condition::Condition;
use crate::wire::fault::Fault;
use crate::wire::fleet::{MachineView, RolloutCounts};
use crate::wire::lab::{LabStep, LabThread, RaceOut};
use crate::wire::queue::ChangeKind;

/// An event with its sequence number and timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Sequence number, increasing by one per entry.
    pub seq: u64,
    /// Server time of the event, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub event: Event,
}

/// The run state of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// Running.
    Up,
    /// Shut down gracefully.
    Left,
    /// Stopped without notifying its neighbours.
    Killed,
    /// The server's own running peer, which seeds uploaded files.
    Origin,
    /// Running, but on standby because another peer has the same identity.
    StandsBy,
    /// Paused by fault injection.
    Frozen,
    /// Runs elsewhere and is online.
    Remote,
    /// Runs elsewhere and is not known to be online.
    Unknown,
}

impl PeerState {
    /// Returns whether the peer is local to this server, running or not.
    pub fn is_ours(self) -> bool {
        match self {
            Self::Up | Self::Frozen | Self::Origin | Self::StandsBy | Self::Left | Self::Killed => true,
            Self::Remote | Self::Unknown => false,
        }
    }

    /// Returns whether the peer is local and running, including on standby.
    pub fn runs(self) -> bool {
        match self {
            Self::Up | Self::Frozen | Self::Origin | Self::StandsBy => true,
            Self::Left | Self::Killed | Self::Remote | Self::Unknown => false,
        }
    }

    /// Returns whether the peer is local and currently expected to replicate every file.
    pub fn takes_part(self) -> bool {
        matches!(self, Self::Up | Self::Frozen)
    }
}

/// The users allowed to see a file's events.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Audience {
    pub owner: Option<UserId>,
    pub shared_with: Vec<UserId>,
}

/// The health of a server component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum PartState {
    /// The component is working.
    Up,
    /// The component is starting.
    Starting,
    /// The component has failed and is retrying automatically.
    Down {
        /// The cause of the failure.
        reason: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Event {
    /// A file change was acknowledged: its content, metadata and outbox event are on disk.
    FileStored {
        file: FileId,
        /// The file's version after the change.
        version: Version,
        change: ChangeKind,
        size_bytes: u64,
        /// The users with access to the file. For a deletion, those who had access before it.
        #[serde(skip)]
        audience: Audience,
    },
    /// The broker confirmed the message for a file change.
    FilePublished {
        file: FileId,
        version: Version,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// The bridge forwarded a file change to an entry peer, which accepted it.
    FileForwarded {
        file: FileId,
        version: Version,
        /// Address of the entry peer.
        entry: SocketAddr,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// A placeholder for an event that the subscriber may not see. If a peer applied an update, its new file count is
    /// still reported.
    Hidden {
        /// The peer whose catalogue changed, if any.
        #[serde(skip_serializing_if = "Option::is_none")]
        peer: Option<PeerId>,
        /// The peer's new file count, excluding deleted files.
        #[serde(skip_serializing_if = "Option::is_none")]
        files: Option<u32>,
    },
    /// An invalid broker message was dead-lettered.
    DeadLettered { message_id: String, reason: String },
    /// A peer received an update from a neighbour.
    UpdateReceived {
        peer: PeerId,
        from: PeerId,
        file: FileId,
        version: Version,
        /// Hop count, including the last link. `None` if the update arrived through anti-entropy.
        hops: Option<u16>,
        /// Whether the update was new to the peer rather than a duplicate.
        fresh: bool,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// A peer applied an update to its catalogue.
    UpdateApplied {
        peer: PeerId,
        file: FileId,
        version: Version,
        deleted: bool,
        /// The peer's new file count, excluding deleted files.
        files: u32,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// A peer made progress downloading a file version.
    ContentCame {
        peer: PeerId,
        file: FileId,
        version: Version,
        /// Number of bytes that the peer has so far.
        held_bytes: u64,
        /// Download rate since the previous report.
        bytes_per_second: u64,
        /// The peers that supplied data since the previous report.
        from: BTreeSet<PeerId>,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// A peer has the complete, verified content of a file version.
    ContentHeld {
        peer: PeerId,
        file: FileId,
        version: Version,
        /// Time since the download was queued. `None` if the peer already had the content.
        took_ms: Option<u64>,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// A peer's download is stalled or has failed permanently.
    ContentWaits {
        peer: PeerId,
        file: FileId,
        version: Version,
        reason: String,
        #[serde(skip)]
        owner: Option<UserId>,
    },
    /// The origin peer, which seeds this server's uploads, started. It does not count as a replica.
    OriginStarted { peer: PeerId, addr: SocketAddr },
    /// A local peer started.
    PeerStarted {
        peer: PeerId,
        addr: SocketAddr,
        /// Number of files restored from the peer's stored state, excluding deleted files.
        files: u32,
    },
    /// A local peer stopped.
    PeerStopped {
        peer: PeerId,
        /// Either [`PeerState::Left`] or [`PeerState::Killed`].
        state: PeerState,
    },
    /// A stopped local peer was removed along with its data, or a remote peer left or timed out.
    PeerForgotten { peer: PeerId },
    /// A remote peer broadcast its status.
    PeerTold {
        peer: PeerId,
        addr: SocketAddr,
        /// The peer's file count, excluding deleted files.
        files: u32,
        /// The peer's neighbours, limited to peers that this server knows.
        neighbours: BTreeSet<PeerId>,
    },
    /// Two peers have the same identity because a data directory was copied. The one that started later goes on
    /// standby.
    SameIdentity {
        peer: PeerId,
        /// Address of one of the duplicates, as seen by the reporting peer.
        addr: SocketAddr,
        /// Whether the peer that shares its ID with the one at `addr` is local and has gone on standby.
        stands_by: bool,
    },
    /// A peer returned from standby because the peer with the same identity is gone.
    PeerBack { peer: PeerId },
    /// A peer learned another peer's address from a neighbour.
    PeerLearned { peer: PeerId, addr: SocketAddr },
    /// `peer` connected to a new neighbour. Each end reports the link separately.
    LinkUp {
        peer: PeerId,
        neighbour: PeerId,
        /// The neighbour's listen address.
        addr: SocketAddr,
    },
    /// `peer` disconnected from a neighbour. Each end reports the link separately.
    LinkDown { peer: PeerId, neighbour: PeerId, reason: String },
    /// The broker's state changed.
    Broker { state: PartState },
    /// The bridge's state changed.
    Bridge { state: PartState },
    /// A health problem was detected, or its description changed.
    ConditionRaised { condition: Condition, detail: String },
    /// A health problem was resolved.
    ConditionCleared { condition: Condition },
    /// A fault was injected.
    FaultMade { number: u32, fault: Fault },
    /// An injected fault was removed.
    FaultHealed { number: u32 },
    /// A thread in the concurrency lab performed a step.
    Lab {
        run: String,
        thread: LabThread,
        #[serde(flatten)]
        step: LabStep,
    },
    /// One variant of the lab's race condition experiment finished.
    LabRace { run: String, result: RaceOut },
    /// A concurrency lab run finished, or was stopped.
    LabFinished { run: String },
    /// A machine was added to the roster, or its entry changed.
    MachineChanged {
        peer: PeerId,
        machine: Box<MachineView>,
        /// Whether the machine is new or its state differs from the previous event.
        state_changed: bool,
    },
    /// A machine was removed from the roster: forgotten, revoked or expired.
    MachineForgotten { peer: PeerId, name: String },
    /// The counts of a recent rollout changed. `None` means that the stream no longer follows this file's rollout.
    RolloutChanged { file: FileId, version: Version, counts: Option<RolloutCounts> },
    /// A machine finished a file version, or failed with `error`. A failed machine usually retries.
    MachineFinished { peer: PeerId, file: FileId, version: Version, error: Option<String> },
    /// The number of bridges in other processes changed. `None` while the broker is unreachable.
    ExternalBridges { count: Option<u32> },
}

/// The event categories that [`Event::topic`] can return.
pub const TOPICS: [&str; 8] = ["file", "gossip", "content", "peer", "link", "broker", "condition", "lab"];

/// Callbacks that supply display names for the peers and files in an event description.
pub struct DisplayNames<'a> {
    pub peer: &'a dyn Fn(&PeerId) -> String,
    pub file: &'a dyn Fn(&FileId) -> String,
}

impl fmt::Debug for DisplayNames<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

impl Event {
    /// Returns the event's category, one of [`TOPICS`]. The dashboard colours events by category.
    pub fn topic(&self) -> &'static str {
        match self {
            Self::FileStored { .. }
            | Self::FilePublished { .. }
            | Self::FileForwarded { .. }
            | Self::Hidden { .. }
            | Self::RolloutChanged { .. } => "file",
            Self::UpdateReceived { .. } | Self::UpdateApplied { .. } => "gossip",
            Self::ContentCame { .. }
            | Self::ContentHeld { .. }
            | Self::ContentWaits { .. }
            | Self::MachineFinished { .. } => "content",
            Self::OriginStarted { .. }
            | Self::PeerStarted { .. }
            | Self::PeerStopped { .. }
            | Self::PeerForgotten { .. }
            | Self::PeerTold { .. }
            | Self::SameIdentity { .. }
            | Self::PeerBack { .. }
            | Self::PeerLearned { .. }
            | Self::MachineChanged { .. }
            | Self::MachineForgotten { .. } => "peer",
            Self::LinkUp { .. } | Self::LinkDown { .. } => "link",
            Self::Broker { .. } | Self::Bridge { .. } | Self::DeadLettered { .. } | Self::ExternalBridges { .. } => {
                "broker"
            }
            Self::ConditionRaised { .. }
            | Self::ConditionCleared { .. }
            | Self::FaultMade { .. }
            | Self::FaultHealed { .. } => "condition",
            Self::Lab { .. } | Self::LabRace { .. } | Self::LabFinished { .. } => "lab",
        }
    }
}

impl fmt::Display for PartState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up => f.write_str("up"),
            Self::Starting => f.write_str("starting"),
            Self::Down { reason } => write!(f, "down: {reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use crate::wire::fault::FaultKind;
    use crate::wire::fleet::MachineState;
    use crate::wire::stream::StreamFrame;

    use super::*;

    const PEER: PeerId = PeerId([7; 32]);

    fn file() -> FileId {
        "f".parse().unwrap()
    }

    /// Returns a sample of the next event kind, or `None` after the last. The exhaustive match ensures that new kinds
    /// are covered.
    fn after(event: &Event) -> Option<Event> {
        let (peer, from, neighbour, file, version) = (PEER, PEER, PEER, file(), Version(3));
        let owner = None;
        let (text, addr) = ("a \"text\"".to_owned(), SocketAddr::from((Ipv4Addr::LOCALHOST, 9001)));
        Some(match event {
            Event::FileStored { .. } => Event::FilePublished { file, version, owner },
            Event::FilePublished { .. } => Event::FileForwarded { file, version, entry: addr, owner },
            Event::FileForwarded { .. } => Event::Hidden { peer: Some(peer), files: Some(2) },
            Event::Hidden { peer: Some(_), .. } => Event::Hidden { peer: None, files: None },
            Event::Hidden { .. } => Event::DeadLettered { message_id: text.clone(), reason: text },
            Event::DeadLettered { .. } => {
                Event::UpdateReceived { peer, from, file, version, hops: Some(3), fresh: true, owner }
            }
            Event::UpdateReceived { hops: Some(_), .. } => {
                Event::UpdateReceived { peer, from, file, version, hops: None, fresh: false, owner }
            }
            Event::UpdateReceived { hops: None, .. } => {
                Event::UpdateApplied { peer, file, version, deleted: true, files: 4, owner }
            }
            Event::UpdateApplied { .. } => {
                let (held_bytes, bytes_per_second, from) = (9, 8, [from].into());
                Event::ContentCame { peer, file, version, held_bytes, bytes_per_second, from, owner }
            }
            Event::ContentCame { .. } => Event::ContentHeld { peer, file, version, took_ms: Some(7), owner },
            Event::ContentHeld { took_ms: Some(_), .. } => {
                Event::ContentHeld { peer, file, version, took_ms: None, owner }
            }
            Event::ContentHeld { took_ms: None, .. } => {
                Event::ContentWaits { peer, file, version, reason: text, owner }
            }
            Event::ContentWaits { .. } => Event::OriginStarted { peer, addr },
            Event::OriginStarted { .. } => Event::PeerStarted { peer, addr, files: 5 },
            Event::PeerStarted { .. } => Event::PeerStopped { peer, state: PeerState::Killed },
            Event::PeerStopped { .. } => Event::PeerForgotten { peer },
            Event::PeerForgotten { .. } => Event::PeerTold { peer, addr, files: 6, neighbours: [from].into() },
            Event::PeerTold { .. } => Event::SameIdentity { peer, addr, stands_by: true },
            Event::SameIdentity { .. } => Event::PeerBack { peer },
            Event::PeerBack { .. } => Event::PeerLearned { peer, addr },
            Event::PeerLearned { .. } => Event::LinkUp { peer, neighbour, addr },
            Event::LinkUp { .. } => Event::LinkDown { peer, neighbour, reason: text },
            Event::LinkDown { .. } => Event::Broker { state: PartState::Down { reason: text } },
            Event::Broker { .. } => Event::Bridge { state: PartState::Up },
            Event::Bridge { state: PartState::Up } => Event::Bridge { state: PartState::Starting },
            Event::Bridge { .. } => Event::ConditionRaised { condition: Condition::DiskFull, detail: text },
            Event::ConditionRaised { .. } => Event::ConditionCleared { condition: Condition::DiskFull },
            Event::ConditionCleared { .. } => {
                let (peers, others) = ([peer].into(), Some([neighbour].into()));
                let fault = Fault { kind: FaultKind::Slow, peers, others, latency_ms: 5, lost_percent: 0 };
                Event::FaultMade { number: 1, fault }
            }
            Event::FaultMade { .. } => Event::FaultHealed { number: 1 },
            Event::FaultHealed { .. } => {
                Event::Lab { run: text, thread: LabThread::Consumer(2), step: LabStep::Took { depth: 1 } }
            }
            Event::Lab { .. } => Event::LabRace { run: text, result: race() },
            Event::LabRace { .. } => Event::LabFinished { run: text },
            Event::LabFinished { .. } => Event::MachineChanged { peer, machine: machine().into(), state_changed: true },
            Event::MachineChanged { .. } => Event::MachineForgotten { peer, name: text },
            Event::MachineForgotten { .. } => {
                Event::RolloutChanged { file, version, counts: Some(RolloutCounts::default()) }
            }
            Event::RolloutChanged { .. } => Event::MachineFinished { peer, file, version, error: Some(text) },
            Event::MachineFinished { .. } => Event::ExternalBridges { count: Some(1) },
            Event::ExternalBridges { .. } => return None,
        })
    }

    fn machine() -> MachineView {
        MachineView {
            name: "web-1".to_owned(),
            state: MachineState::Online,
            addr: None,
            local: false,
            legacy: false,
            stores_content: true,
            files: 3,
            files_behind: Some(2),
            files_failed: 1,
            neighbours: [PEER].into(),
        }
    }

    fn race() -> RaceOut {
        let (expected, actual, lost) = (6, 4, 2);
        RaceOut {
            method: "load+store".to_owned(),
            threads: 2,
            expected,
            actual,
            lost,
            elapsed_us: 7,
            per_second: 8,
            at_once_percent: 190,
        }
    }

    #[test]
    fn every_event_kind_round_trips() {
        let (version, change, audience) = (Version(3), ChangeKind::Updated, Audience::default());
        let first = Event::FileStored { file: file(), version, change, size_bytes: 9, audience };
        for event in std::iter::successors(Some(first), after) {
            let frame = StreamFrame::Batch { entries: vec![Entry { seq: 1, at_ms: 2, event }] };
            let text = serde_json::to_string(&frame).unwrap();
            assert_eq!(serde_json::from_str::<StreamFrame>(&text).unwrap(), frame, "{text}");
        }
    }

    #[test]
    fn access_control_fields_are_not_serialized() {
        let user = |name: &str| name.parse().unwrap();
        let audience = Audience { owner: Some(user("alice")), shared_with: vec![user("bob")] };
        let (version, change) = (Version(3), ChangeKind::Updated);
        let stored = Event::FileStored { file: file(), version, change, size_bytes: 9, audience };
        let published = Event::FilePublished { file: file(), version, owner: Some(user("alice")) };
        for event in [stored, published] {
            let text = serde_json::to_string(&event).unwrap();
            assert!(!text.contains("alice") && !text.contains("bob"), "{text}");
        }
    }

    #[test]
    fn invalid_events_are_rejected() {
        let refused = |text: &str| serde_json::from_str::<Event>(text).unwrap_err().to_string();
        assert!(refused(r#"{"kind":"rumour"}"#).contains("rumour"));
        assert!(refused("{}").contains("kind"));
        assert!(refused(r#"{"kind":"file_published","file":"f"}"#).contains("version"));
        assert!(serde_json::from_str::<Event>("[1]").is_err());
    }

    #[test]
    fn unknown_and_missing_optional_fields_are_tolerated() {
        let text =
            format!(r#"{{"peer":"{PEER}","file":"f","version":3,"owner":"alice","new":[1],"kind":"content_held"}}"#);
        let expected = Event::ContentHeld { peer: PEER, file: file(), version: Version(3), took_ms: None, owner: None };
        assert_eq!(serde_json::from_str::<Event>(&text).unwrap(), expected);
        assert_eq!(serde_json::from_str::<PartState>(r#"{"state":"up","new":1}"#).unwrap(), PartState::Up);
    }

    #[test]
    fn received_update_is_described() {
        let names = DisplayNames { peer: &|peer| format!(":900{}", peer.0[0]), file: &|_| "song.ogg".to_owned() };
        let (peer, from) = (PeerId([2; 32]), PeerId([1; 32]));
        let (file, version) = ("f".parse().unwrap(), Version(3));
        let event = Event::UpdateReceived { peer, from, file, version, hops: Some(1), fresh: false, owner: None };
        assert_eq!(event.sentence(&names), ":9002 received song.ogg v3 from :9001 (1 hop, duplicate)");
        assert!(event.to_string().contains("received f v3 from 0101"), "{event}");
    }
}
