//! A stored machine of Grapevine 0.2.0.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::roster::{MachineSource, Timing};
use crate::wire::status::MachineInfo;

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
