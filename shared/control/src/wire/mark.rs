//! Orders the holds of a machine in time, and likewise its drains.

use serde::{Deserialize, Serialize};

/// The beginning or the end of a hold or drain. Servers and the machine each keep the later of two.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HoldMark {
    pub at_ms: u64,
    pub is_held: bool,
}
