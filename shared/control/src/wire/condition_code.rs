//! Every health problem that a server, peer or bridge can have.

use shared::wire::condition::{Condition, Severity, TROUBLESHOOTING_PATH};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConditionCode {
    /// One that the event stream carries. Its clients cannot parse another, so [`Condition`] never grows.
    Streamed(Condition),
    /// No file has a deployed name.
    UnknownName,
    /// Published files in a live release were modified locally.
    Drift,
    /// The `health` command of a live release fails.
    Unhealthy,
    /// A path in `shared` keeps no data, or hides a published directory.
    SharedPath,
    /// A release shares its files through hard links, because copies did not fit.
    Linked,
    /// The peer has refused to read its deployments again.
    ConfigInvalid,
    /// The latest request to a receiver of notifications has failed.
    NotificationsFailing,
    /// The peer has recently refused a link to a peer of another fleet.
    OtherFleet,
    /// Two servers publish a deployed name.
    NameConflict,
    /// The API has no accounts, and so refuses clients on other machines.
    ApiLocalOnly,
    /// The API has no TLS, and so refuses clients on other machines.
    ApiUnencrypted,
    /// The server has had accounts, but cannot find them.
    AccountsMissing,
    /// The server has accounts but no cluster, and has refused a peer or bridge of another process.
    PeerPortsClosed,
}

impl ConditionCode {
    pub fn all() -> impl Iterator<Item = Self> {
        let later = [
            Self::UnknownName,
            Self::Drift,
            Self::Unhealthy,
            Self::SharedPath,
            Self::Linked,
            Self::ConfigInvalid,
            Self::NotificationsFailing,
            Self::OtherFleet,
            Self::NameConflict,
            Self::ApiLocalOnly,
            Self::ApiUnencrypted,
            Self::AccountsMissing,
            Self::PeerPortsClosed,
        ];
        Condition::ALL.into_iter().map(Self::Streamed).chain(later)
    }

    /// Returns the name used in JSON, metrics and the troubleshooting page.
    pub fn code(self) -> &'static str {
        match self {
            Self::Streamed(condition) => condition.code(),
            Self::UnknownName => "deployment_unknown_name",
            Self::Drift => "deployment_drift",
            Self::Unhealthy => "deployment_unhealthy",
            Self::SharedPath => "deployment_shared_path",
            Self::Linked => "deployment_linked",
            Self::ConfigInvalid => "deployment_config_invalid",
            Self::NotificationsFailing => "notifications_failing",
            Self::OtherFleet => "other_fleet",
            Self::NameConflict => "deployment_name_conflict",
            Self::ApiLocalOnly => "api_local_only",
            Self::ApiUnencrypted => "api_unencrypted",
            Self::AccountsMissing => "accounts_missing",
            Self::PeerPortsClosed => "peer_ports_closed",
        }
    }

    pub fn severity(self) -> Severity {
        match self {
            Self::Streamed(condition) => condition.severity(),
            Self::ApiLocalOnly => Severity::Info,
            Self::AccountsMissing => Severity::Critical,
            Self::UnknownName
            | Self::Drift
            | Self::Unhealthy
            | Self::SharedPath
            | Self::Linked
            | Self::ConfigInvalid
            | Self::NotificationsFailing
            | Self::OtherFleet
            | Self::NameConflict
            | Self::ApiUnencrypted
            | Self::PeerPortsClosed => Severity::Warning,
        }
    }

    /// Returns the path and fragment of this condition's section in the troubleshooting page.
    pub fn docs(self) -> String {
        [TROUBLESHOOTING_PATH, "#", self.code()].concat()
    }
}

impl From<Condition> for ConditionCode {
    fn from(condition: Condition) -> Self {
        Self::Streamed(condition)
    }
}
