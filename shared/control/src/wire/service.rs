//! The services that a machine reports, and their form in the REST API.

use serde::{Deserialize, Serialize};
use shared::wire::status::NameKey;
use utoipa::ToSchema;

/// A deployment's place in a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The same for all deployments of the machine that share a turn.
    pub group: NameKey,
    /// `None` for a service without a name.
    pub service: Option<String>,
    /// The service's policy, in JSON.
    pub policy: Option<String>,
    pub presence: Presence,
    /// The first names in `after`.
    pub after: Vec<NameKey>,
    /// For a fleet configuration, the first names that it has taken off the machine.
    pub omitted: Vec<String>,
    /// Whether `drain` has begun, and `undrain` has yet to succeed.
    #[serde(default)]
    pub is_drained: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    #[default]
    Serving,
    /// The service has never started, and lacks a name.
    Incomplete,
    /// The deployment is no longer defined, and has yet to leave a candidate or to undrain.
    Leaving,
}

/// A `[[peer.service]]` table on a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceOut {
    pub name: String,
    /// Its names, each as `OWNER/NAME`.
    pub deployments: Vec<String>,
}
