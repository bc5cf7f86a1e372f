//! The stored forms of a machine in a server's roster, encoded as JSON so that fields can be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::labels::Labels;
use shared::wire::roster::{MachineSource, Timing};
use shared::wire::status::{FileReport, MachineInfo, NameKey};

use crate::wire::ability::Abilities;
use crate::wire::deploy_report::DeploymentReport;
use crate::wire::deploy_status::LiveRelease;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMachine {
    pub source: MachineSource,
    pub info: MachineInfo,
    /// The cluster member that issued the peer's certificate.
    pub member: Option<PeerId>,
    /// Whether the machine shut down gracefully.
    pub stopped: bool,
    pub last_seen_ms: Option<u64>,
    /// When it last reported its whole state, or 0 if it never has. Releases up to 0.6.0 store only `last_seen_ms`.
    #[serde(default)]
    pub reported_ms: Option<u64>,
    /// Timings of recent versions, by catalogue position.
    pub timings: BTreeMap<u32, Timing>,
    /// Failure reasons, by catalogue position.
    pub errors: BTreeMap<u32, String>,
    /// `None` if the machine has not reported to a server that knows labels.
    #[serde(default)]
    pub labels: Option<Labels>,
    #[serde(default)]
    pub deployments: Vec<DeploymentReport>,
    /// `None` if the machine has not stated any.
    #[serde(default)]
    pub abilities: Option<Abilities>,
    #[serde(default)]
    pub unrecovered: Vec<(NameKey, Version)>,
    /// The files that it no longer deploys, each with the latest version at that time.
    #[serde(default)]
    pub removed: BTreeMap<FileId, Version>,
    #[serde(default)]
    pub suffix: Suffix,
}

/// The part that tells a machine's display name from those of its namesakes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Suffix {
    #[default]
    None,
    Port,
    PortAndId,
}

/// The permanent machines that any host knows.
pub type SharedRoster = BTreeMap<PeerId, RosterEntry>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// When the entry was written, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The machine's configuration without its file states, or `None` if it was forgotten.
    pub machine: Option<StoredMachine>,
}

/// A machine's last known state, stored when a host loses contact with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastReports {
    pub last_seen_ms: u64,
    /// Whether the machine shut down in an orderly way.
    pub stopped: bool,
    /// Oldest version first.
    pub files: Vec<FileReport>,
    pub live: Vec<LiveRelease>,
    #[serde(default)]
    pub deployments: Vec<DeploymentReport>,
}
