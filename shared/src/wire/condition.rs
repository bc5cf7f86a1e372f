//! Conditions: active health problems, listed by `/ready` and the dashboard. Each is logged when raised and when
//! cleared.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The stable code of a health problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Blobs that the catalogue does not reference were found and quarantined.
    LostContents,
    /// Stored file content is missing or corrupt.
    BadContents,
    /// Uploads are rejected because free disk space is low.
    DiskFull,
    /// The catalogue database was moved, replaced or deleted while the server was running. Writes are rejected.
    CatalogueDisplaced,
    /// Peers have newer file versions than the server's catalogue.
    CatalogueBehind,
    /// The data directory's lock file was moved, replaced or deleted.
    LockDisplaced,
    /// A peer's stored state was corrupt. It was quarantined, and the peer started with empty state.
    DamagedPeerState,
    /// The broker is blocking publishers because it is low on memory or disk space.
    BrokerAlarm,
    /// The bridge's queue has no consumer.
    QueueUnread,
    /// The broker's dead-letter queue contains messages.
    DeadLetters,
    /// A previously used queue still exists and has no consumer.
    FormerQueue,
    /// Unroutable messages published by an earlier Grapevine version are in a queue that has no consumer.
    UnroutedMessages,
    /// Another consumer is taking updates from the bridge's queue, so this server's bridge does not receive them.
    QueueShared,
    /// Updates that the broker confirmed disappeared from the queue without reaching the bridge.
    ChangesVanished,
    /// Entry peers are reachable, but none can currently accept updates.
    ChangesDeferred,
    /// The process's open file limit is too low for the configured number of connections.
    FewOpenFiles,
    /// Some local peers were not started because there is no disk space for their state.
    PeersNotStarted,
    /// A peer has had no neighbours for a long time, although it has addresses to dial.
    PeerAlone,
    /// Two peers have the same identity, so one of them is on standby.
    SameIdentity,
    /// Updates have timestamps far in the future: this machine's clock or the sender's is wrong.
    ClockWrong,
    /// This machine's cluster membership has been revoked.
    Revoked,
    /// The cluster's CA key was rotated elsewhere. Members that use the new key reject this machine.
    AuthoritySuperseded,
    /// Other machines present untrusted certificates, and the CA cannot be reached to check for a key rotation.
    AuthorityUnheard,
    /// The download, export or hook of a file's latest version failed on some machines.
    RolloutFailed,
    /// Machines in the roster are not reporting and did not shut down gracefully.
    MachinesOffline,
    /// Other machines report conditions of their own.
    MachinesUnhealthy,
    /// A catalogue commit failed and may or may not be durable. Cleared once its outcome is settled.
    CommitFailed,
    /// Updates arrive, but no source of their content accepts a connection.
    SourceUnreachable,
    /// Exported files were modified locally.
    ExportDrift,
    /// The cluster accepts unsigned updates, so any member can publish files.
    SignaturesOptional,
    /// The server's origin peer recently rejected updates without a valid signature.
    UpdatesRejected,
}

/// The start time and latest description of an active condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveCondition {
    /// When the condition was raised, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Human-readable description of the problem and its remedy.
    pub detail: String,
}

impl Condition {
    /// Returns whether uploads are rejected while this condition is active.
    pub fn stops_uploads(self) -> bool {
        match self {
            Self::DiskFull | Self::CatalogueDisplaced | Self::CommitFailed => true,
            Self::LostContents
            | Self::BadContents
            | Self::CatalogueBehind
            | Self::LockDisplaced
            | Self::DamagedPeerState
            | Self::BrokerAlarm
            | Self::QueueUnread
            | Self::DeadLetters
            | Self::FormerQueue
            | Self::UnroutedMessages
            | Self::QueueShared
            | Self::ChangesVanished
            | Self::ChangesDeferred
            | Self::FewOpenFiles
            | Self::PeersNotStarted
            | Self::PeerAlone
            | Self::SameIdentity
            | Self::ClockWrong
            | Self::Revoked
            | Self::AuthoritySuperseded
            | Self::AuthorityUnheard
            | Self::RolloutFailed
            | Self::MachinesOffline
            | Self::MachinesUnhealthy
            | Self::SourceUnreachable
            | Self::ExportDrift
            | Self::SignaturesOptional
            | Self::UpdatesRejected => false,
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LostContents => "orphaned blobs",
            Self::BadContents => "missing or corrupt blobs",
            Self::DiskFull => "disk full",
            Self::CatalogueDisplaced => "catalogue file moved or replaced",
            Self::CatalogueBehind => "catalogue out of date",
            Self::LockDisplaced => "lock file moved or replaced",
            Self::DamagedPeerState => "corrupt peer state",
            Self::BrokerAlarm => "broker resource alarm",
            Self::QueueUnread => "queue has no consumer",
            Self::DeadLetters => "dead letters",
            Self::FormerQueue => "obsolete queue",
            Self::UnroutedMessages => "unrouted messages",
            Self::QueueShared => "queue has another consumer",
            Self::ChangesVanished => "updates missing from queue",
            Self::ChangesDeferred => "updates deferred by peers",
            Self::FewOpenFiles => "open file limit too low",
            Self::PeersNotStarted => "peers not started",
            Self::PeerAlone => "isolated peer",
            Self::SameIdentity => "duplicate peer identity",
            Self::ClockWrong => "clock skew",
            Self::Revoked => "machine revoked",
            Self::AuthoritySuperseded => "CA key superseded",
            Self::AuthorityUnheard => "CA unreachable",
            Self::RolloutFailed => "rollout failed",
            Self::MachinesOffline => "machines offline",
            Self::MachinesUnhealthy => "machines unhealthy",
            Self::CommitFailed => "catalogue commit failed",
            Self::SourceUnreachable => "content source unreachable",
            Self::ExportDrift => "exported files modified",
            Self::SignaturesOptional => "signatures not required",
            Self::UpdatesRejected => "updates rejected",
        })
    }
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::ActiveCondition as Standing;
