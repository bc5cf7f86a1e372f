//! The bits with which a peer tells its server what it does.

use serde::{Deserialize, Serialize};

/// The peer is configured to export files or to run a hook.
const EXPORTS: u64 = 1 << 2;
/// Every peer sets the other bits up to bit 6. A server of Grapevine 0.7.0 refuses restarts, sets and drains without them.
const ALWAYS_SET: u64 = 0b111_1111 & !EXPORTS;

/// A set in which a server ignores the bits that it does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities(u64);

impl Abilities {
    pub fn own(exports: bool) -> Self {
        Self(if exports { ALWAYS_SET | EXPORTS } else { ALWAYS_SET })
    }

    pub fn exports(self) -> bool {
        self.0 & EXPORTS != 0
    }
}
