//! The shared roster of Grapevine 0.2.0.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::wire::roster::StoredMachine;

/// The permanent machines that any host knows.
pub type SharedRoster = BTreeMap<PeerId, RosterEntry>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// When the entry was written, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The machine's configuration without its file states, or `None` if it was forgotten.
    pub machine: Option<StoredMachine>,
}
