//! What status messages say about deployments, and the corresponding types of the REST API. Internal.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{FileId, Version};
use crate::wire::deploy_report::Definition;
use crate::wire::fleet::MachineOut;
use crate::wire::labels::Labels;
use crate::wire::releases::{AbortedOut, Note};
use crate::wire::rest::FileOut;
use crate::wire::turn::HoldOut;
use crate::wire::zone::Zone;

/// Explains why a machine with [`DeployCondition::UnknownName`] is skipped in a rollout. Clients show such machines.
pub const UNKNOWN_NAME_DETAIL: &str = "deploys a name that has not been published; see `grapevine machines`";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// The release of each deployment that has one.
    pub live: Vec<LiveRelease>,
    pub disks: Vec<Disk>,
    pub zone: Option<Zone>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LiveRelease {
    pub file: FileId,
    pub version: Version,
}

/// A file system that a machine uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// `data`, `export`, or `deployment-N` for the first deployment on it, counted in the machine's configuration.
    pub directory: String,
    pub free_bytes: u64,
    pub size_bytes: u64,
}

/// A machine in the roster, with its disks, labels and zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MachineDetailsOut {
    #[serde(flatten)]
    pub machine: MachineOut,
    /// Empty if the machine has not reported them since the server started.
    #[serde(default)]
    pub disks: Vec<Disk>,
    /// The `key=value` labels of its certificate. Empty until it has reported.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub labels: Labels,
    /// `null` if the machine has no zone, or has not reported since the server started.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub zone: Option<Zone>,
    #[serde(default)]
    pub hold: Option<HoldOut>,
    /// Empty up to Grapevine 0.3.0. Only admins and viewers see the deployments of other users' names.
    #[serde(default)]
    #[schema(inline)]
    pub deployments: Vec<Definition>,
}

/// How a version fared on the machines that deploy its name. Others were still busy when it was superseded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Outcome {
    /// Machines on which it went live.
    pub live: u32,
    pub failed: u32,
    /// Machines that were offline and had no result.
    pub offline: u32,
}

/// A version in a file's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionOut {
    #[serde(flatten)]
    pub file: FileOut,
    /// `null` if no machine deployed the name at the time.
    pub outcome: Option<Outcome>,
    /// Number of machines in the roster that run this version now.
    #[serde(default)]
    pub running: u32,
    /// Why a rollback should not return to this version, as a phrase that follows its number.
    #[serde(default)]
    pub objection: Option<String>,
    /// Whether this is the default of a rollback: the newest retained version without an objection whose content
    /// differs from the latest.
    #[serde(default)]
    pub last_good: Option<bool>,
    #[serde(flatten)]
    pub note: Note,
    /// The staged rollouts that began on top of this version and did not replace it, newest first. The latest 100 of a
    /// file are kept.
    #[serde(default)]
    pub aborted: Vec<AbortedOut>,
}

/// A health problem of a machine's deployments. All are warnings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeployCondition {
    /// No file has a deployed name.
    UnknownName,
    /// Published files in a live release were modified locally.
    Drift,
    /// The `health` command of a live release fails.
    Unhealthy,
    /// A path in `shared` keeps no data, or hides a published directory.
    SharedPath,
    /// The peer has refused to read its deployments again.
    ConfigInvalid,
}

impl DeployCondition {
    pub const ALL: [Self; 5] = [Self::UnknownName, Self::Drift, Self::Unhealthy, Self::SharedPath, Self::ConfigInvalid];

    /// Returns the name used in JSON, metrics and the troubleshooting page.
    pub fn code(self) -> &'static str {
        match self {
            Self::UnknownName => "deployment_unknown_name",
            Self::Drift => "deployment_drift",
            Self::Unhealthy => "deployment_unhealthy",
            Self::SharedPath => "deployment_shared_path",
            Self::ConfigInvalid => "deployment_config_invalid",
        }
    }
}
