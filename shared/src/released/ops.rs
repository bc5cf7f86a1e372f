//! The readiness report of the operations listener in Grapevine 0.2.0.

use serde::{Deserialize, Serialize};

use crate::wire::condition::{Condition, Severity};

/// Response to `GET /ready`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpsReady {
    pub ready: bool,
    /// Why the process is not ready. `null` if it is.
    pub reason: Option<String>,
    pub conditions: Vec<OpsCondition>,
}

/// An active health problem, without its description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpsCondition {
    pub name: Condition,
    pub severity: Severity,
    /// Path on this listener of the condition's section in the troubleshooting page.
    pub docs: String,
}
