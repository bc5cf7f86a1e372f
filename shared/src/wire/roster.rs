//! The stored form of a machine in a server's roster, encoded as JSON so that fields can be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::deploy_report::DeploymentReport;
use crate::wire::labels::Labels;
use crate::wire::status::{Arrival, MachineInfo};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMachine {
    pub source: MachineSource,
    pub info: MachineInfo,
    /// The cluster member that issued the peer's certificate.
    pub member: Option<PeerId>,
    /// Whether the machine shut down gracefully.
    pub stopped: bool,
    pub last_seen_ms: Option<u64>,
    /// Timings of recent versions, by catalogue position.
    pub timings: BTreeMap<u32, Timing>,
    /// Failure reasons, by catalogue position.
    pub errors: BTreeMap<u32, String>,
}

/// A row of the roster database. Internal.
#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct LabelledMachine {
    #[serde(flatten)]
    pub machine: StoredMachine,
    /// `None` if the machine has not reported to a server that knows labels.
    pub labels: Option<Labels>,
    pub deployments: Vec<DeploymentReport>,
}

impl LabelledMachine {
    /// Parses the row twice, because serde cannot read integer keys below a flattened field.
    ///
    /// # Errors
    /// Fails if the row is malformed.
    pub fn decode(json: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Added {
            labels: Option<Labels>,
            #[serde(default)]
            deployments: Vec<DeploymentReport>,
        }
        let Added { labels, deployments } = serde_json::from_str(json)?;
        Ok(Self { machine: serde_json::from_str(json)?, labels, deployments })
    }
}

/// Where the server's information about a machine comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineSource {
    /// A peer in the server's process.
    Local,
    /// A peer in another process that has reported.
    Remote,
    /// The census and probes, for a peer that is too old to report.
    Legacy,
    /// The census or the member registry, for a machine that has not reported yet.
    Unreported,
}

/// An [`Arrival`] anchored to the server's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// When the machine received the announcement, in milliseconds since the Unix epoch.
    pub announced_ms: u64,
    /// When the server committed the version, if known. The event stream counts from here, which is a little later than
    /// the catalogue's timestamp.
    pub committed_ms: Option<u64>,
    pub arrival: Arrival,
}
