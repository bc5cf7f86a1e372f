//! Status messages about deployments, and the corresponding types of the REST API. Internal.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{FileId, Version};
use crate::wire::fleet::MachineOut;
use crate::wire::labels::Labels;
use crate::wire::releases::{AbortedOut, Note};
use crate::wire::rest::FileOut;
use crate::wire::status::{
    MAX_DEPLOYMENTS, MAX_ITEMS, MAX_NAME_BYTES, Message, Report, Revision, ServerMessage, StatusError, limit,
};
use crate::wire::zone::Zone;

/// Explains why a machine with [`DeployCondition::UnknownName`] is skipped in a rollout. Clients show such machines.
pub const UNKNOWN_NAME_DETAIL: &str = "deploys a name that has not been published; see `grapevine machines`";

/// A message of the status protocol. The added kinds are numbered after those of release 0.2.0, which ignores them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extended<R, A> {
    Released(R),
    Added(A),
}

pub type FromMachine = Extended<Report, DeployReport>;
pub type FromServer = Extended<ServerMessage, DeployRequest>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeployReport {
    /// Replaces the machine's details. A machine that sends them also understands [`DeployRequest`].
    Details(Details),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeployRequest {
    /// The version was pushed again. The machine retries it or repairs its release, and then reports on the file.
    Retry { file: FileId, revision: Revision },
}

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
}

impl DeployCondition {
    pub const ALL: [Self; 3] = [Self::UnknownName, Self::Drift, Self::Unhealthy];

    /// Returns the name used in JSON, metrics and the troubleshooting page.
    pub fn code(self) -> &'static str {
        match self {
            Self::UnknownName => "deployment_unknown_name",
            Self::Drift => "deployment_drift",
            Self::Unhealthy => "deployment_unhealthy",
        }
    }
}

impl<R: Message, A: Message> Message for Extended<R, A> {
    const KINDS: u8 = R::KINDS + A::KINDS;

    fn check(&self) -> Result<(), StatusError> {
        match self {
            Self::Released(message) => message.check(),
            Self::Added(message) => message.check(),
        }
    }

    fn encode(&self) -> Result<Vec<u8>, StatusError> {
        match self {
            Self::Released(message) => message.encode(),
            Self::Added(message) => {
                let mut frame = message.encode()?;
                frame.iter_mut().take(1).for_each(|kind| *kind += R::KINDS);
                Ok(frame)
            }
        }
    }

    fn decode(frame: &[u8]) -> Result<Option<Self>, StatusError> {
        match frame.split_first() {
            Some((kind, rest)) if (R::KINDS..Self::KINDS).contains(kind) => {
                Ok(A::decode(&[&[kind - R::KINDS], rest].concat())?.map(Self::Added))
            }
            _ => Ok(R::decode(frame)?.map(Self::Released)),
        }
    }
}

impl Message for DeployReport {
    const KINDS: u8 = 1;

    fn check(&self) -> Result<(), StatusError> {
        let Self::Details(Details { live, disks, .. }) = self;
        limit("release list", live.len(), MAX_DEPLOYMENTS)?;
        limit("disk list", disks.len(), MAX_ITEMS)?;
        disks.iter().try_for_each(|disk| limit("disk name", disk.directory.len(), MAX_NAME_BYTES))
    }
}

impl Message for DeployRequest {
    const KINDS: u8 = 1;

    fn check(&self) -> Result<(), StatusError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::status::MAX_FRAME_BYTES;

    #[test]
    fn added_kinds_follow_the_released_ones_which_ignore_them() {
        let retry = DeployRequest::Retry { file: "f".parse().unwrap(), revision: Revision::new(Version(2), None) };
        let frame = FromServer::Added(retry.clone()).encode().unwrap();
        assert_eq!(frame, [3, 1, b'f', 2, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ServerMessage::decode(&frame), Ok(None));
        assert_eq!(FromServer::decode(&frame), Ok(Some(Extended::Added(retry))));
        let heartbeat = Report::Heartbeat.encode().unwrap();
        assert_eq!(FromMachine::decode(&heartbeat), Ok(Some(Extended::Released(Report::Heartbeat))));
        assert_eq!(FromMachine::decode(&[FromMachine::KINDS]), Ok(None));
    }

    #[test]
    fn largest_details_fit_in_a_frame() {
        let release = LiveRelease { file: "f".repeat(FileId::MAX_BYTES).parse().unwrap(), version: Version(1 << 52) };
        let disk = Disk { directory: "d".repeat(MAX_NAME_BYTES), free_bytes: u64::MAX, size_bytes: u64::MAX };
        let details = Details { live: vec![release; MAX_DEPLOYMENTS], disks: vec![disk; MAX_ITEMS], zone: None };
        let frame = FromMachine::Added(DeployReport::Details(details)).encode().unwrap();
        assert!(frame.len() <= MAX_FRAME_BYTES);
        assert_eq!(Report::decode(&frame), Ok(None));
    }
}
