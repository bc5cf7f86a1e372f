//! The effects that a dry run predicts for a fleet configuration.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The effects of a fleet configuration, compared with the version that each machine runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FleetPreviewOut {
    /// Number of machines that follow the name with `config-from` and may read it, online or not.
    pub machines: u64,
    /// Sorted by effect and service. A service has several entries if its names or machines are affected differently.
    pub effects: Vec<EffectOut>,
    /// The machines that `effects` omits, because the server cannot read the version that they run.
    pub uncompared: Vec<String>,
    /// The tables whose `labels` match none of the machines.
    pub unmatched: Vec<UnmatchedOut>,
}

/// One effect on one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EffectOut {
    #[schema(inline)]
    pub effect: Effect,
    /// `null` for a `[[peer.deploy]]` table.
    pub service: Option<String>,
    /// The affected names, each as `OWNER/NAME`.
    pub names: Vec<String>,
    /// Number of affected machines.
    pub machines: u64,
    /// The first 10 of them.
    pub machine_names: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    Added,
    /// The definition changes, and no `reload` runs.
    Changed,
    /// The `reload` of a started service runs.
    Restarted,
    /// The service is stopped, and its releases are deleted.
    Removed,
    /// The names are no longer deployed, and the service is not stopped.
    Unmanaged,
}

/// A table that applies to no machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnmatchedOut {
    /// The file and the line.
    pub place: String,
    pub labels: Vec<String>,
}
