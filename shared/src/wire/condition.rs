//! Conditions: active health problems, listed by `/ready` and the dashboard. Each is logged when raised and when
//! cleared.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Where every HTTP listener serves the troubleshooting page.
pub const TROUBLESHOOTING_PATH: &str = "/docs/troubleshooting";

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
    /// Updates arrive, but no source of their content accepts a connection, or delivers over it.
    SourceUnreachable,
    /// Exported files were modified locally.
    ExportDrift,
    /// The cluster accepts unsigned updates, so any member can publish files.
    SignaturesOptional,
    /// The server's origin peer recently rejected updates without a valid signature.
    UpdatesRejected,
    /// A server restored from a backup is waiting for newer versions from its peers. Writes are rejected.
    Restoring,
    /// The shared database or bucket is unreachable.
    StorageUnavailable,
}

/// How urgently a condition needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is failing, but the operator should tidy up or change a setting.
    Info,
    /// Some files or machines are affected, or the problem will grow.
    #[default]
    Warning,
    /// Uploads or replication have stopped, or data is damaged.
    Critical,
}

impl Severity {
    pub fn code(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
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
    pub const ALL: [Self; 33] = [
        Self::LostContents,
        Self::BadContents,
        Self::DiskFull,
        Self::CatalogueDisplaced,
        Self::CatalogueBehind,
        Self::LockDisplaced,
        Self::DamagedPeerState,
        Self::BrokerAlarm,
        Self::QueueUnread,
        Self::DeadLetters,
        Self::FormerQueue,
        Self::UnroutedMessages,
        Self::QueueShared,
        Self::ChangesVanished,
        Self::ChangesDeferred,
        Self::FewOpenFiles,
        Self::PeersNotStarted,
        Self::PeerAlone,
        Self::SameIdentity,
        Self::ClockWrong,
        Self::Revoked,
        Self::AuthoritySuperseded,
        Self::AuthorityUnheard,
        Self::RolloutFailed,
        Self::MachinesOffline,
        Self::MachinesUnhealthy,
        Self::CommitFailed,
        Self::SourceUnreachable,
        Self::ExportDrift,
        Self::SignaturesOptional,
        Self::UpdatesRejected,
        Self::Restoring,
        Self::StorageUnavailable,
    ];

    /// Returns the code, the severity and the title.
    fn describe(self) -> (&'static str, Severity, &'static str) {
        use Severity::{Critical, Info, Warning};

        match self {
            Self::LostContents => ("lost_contents", Info, "orphaned blobs"),
            Self::BadContents => ("bad_contents", Critical, "missing or corrupt blobs"),
            Self::DiskFull => ("disk_full", Critical, "disk full"),
            Self::CatalogueDisplaced => ("catalogue_displaced", Critical, "catalogue file moved or replaced"),
            Self::CatalogueBehind => ("catalogue_behind", Warning, "catalogue out of date"),
            Self::LockDisplaced => ("lock_displaced", Warning, "lock file moved or replaced"),
            Self::DamagedPeerState => ("damaged_peer_state", Info, "corrupt peer state"),
            Self::BrokerAlarm => ("broker_alarm", Critical, "broker resource alarm"),
            Self::QueueUnread => ("queue_unread", Critical, "queue has no consumer"),
            Self::DeadLetters => ("dead_letters", Warning, "dead letters"),
            Self::FormerQueue => ("former_queue", Info, "obsolete queue"),
            Self::UnroutedMessages => ("unrouted_messages", Warning, "unrouted messages"),
            Self::QueueShared => ("queue_shared", Critical, "queue has another consumer"),
            Self::ChangesVanished => ("changes_vanished", Warning, "updates missing from queue"),
            Self::ChangesDeferred => ("changes_deferred", Warning, "updates deferred by peers"),
            Self::FewOpenFiles => ("few_open_files", Warning, "open file limit too low"),
            Self::PeersNotStarted => ("peers_not_started", Critical, "peers not started"),
            Self::PeerAlone => ("peer_alone", Warning, "isolated peer"),
            Self::SameIdentity => ("same_identity", Warning, "duplicate peer identity"),
            Self::ClockWrong => ("clock_wrong", Warning, "clock skew"),
            Self::Revoked => ("revoked", Critical, "machine revoked"),
            Self::AuthoritySuperseded => ("authority_superseded", Critical, "CA key superseded"),
            Self::AuthorityUnheard => ("authority_unheard", Warning, "CA unreachable"),
            Self::RolloutFailed => ("rollout_failed", Warning, "delivery failed"),
            Self::MachinesOffline => ("machines_offline", Warning, "machines offline"),
            Self::MachinesUnhealthy => ("machines_unhealthy", Warning, "machines unhealthy"),
            Self::CommitFailed => ("commit_failed", Critical, "catalogue commit failed"),
            Self::SourceUnreachable => ("source_unreachable", Warning, "content source unreachable"),
            Self::ExportDrift => ("export_drift", Warning, "exported files modified"),
            Self::SignaturesOptional => ("signatures_optional", Info, "signatures not required"),
            Self::UpdatesRejected => ("updates_rejected", Warning, "updates rejected"),
            Self::Restoring => ("restoring", Critical, "recovering after a restore"),
            Self::StorageUnavailable => ("storage_unavailable", Critical, "shared storage unavailable"),
        }
    }

    /// Returns the name used in JSON, metrics and the troubleshooting page.
    pub fn code(self) -> &'static str {
        self.describe().0
    }

    pub fn severity(self) -> Severity {
        self.describe().1
    }

    /// Returns the path and fragment of this condition's section in the troubleshooting page.
    pub fn docs(self) -> String {
        [TROUBLESHOOTING_PATH, "#", self.code()].concat()
    }

    /// Returns whether uploads are rejected while this condition is active.
    pub fn stops_uploads(self) -> bool {
        matches!(
            self,
            Self::DiskFull | Self::CatalogueDisplaced | Self::CommitFailed | Self::Restoring | Self::StorageUnavailable
        )
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.describe().2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lists_every_condition_under_its_serialised_name() {
        for (index, condition) in Condition::ALL.into_iter().enumerate() {
            assert_eq!(serde_json::to_value(condition).unwrap(), condition.code());
            assert_eq!(condition as usize, index);
        }
        let next = postcard::to_vec(&Condition::ALL.len()).unwrap();
        assert!(postcard::from_bytes::<Condition>(&next).is_err(), "a variant is missing from ALL");
    }

    #[test]
    fn conditions_that_stop_uploads_are_critical() {
        let mut stopping = Condition::ALL.into_iter().filter(|condition| condition.stops_uploads());
        assert!(stopping.all(|condition| condition.severity() == Severity::Critical));
    }
}
