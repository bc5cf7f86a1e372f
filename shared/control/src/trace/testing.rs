//! Values for the tests of traces.

use shared::ids::PeerId;
use shared::wire::fleet::{RolloutCounts, RolloutState};

pub(crate) fn peer(n: u8) -> PeerId {
    PeerId([n; 32])
}

pub(crate) fn counts(states: &[RolloutState]) -> RolloutCounts {
    let mut counts = RolloutCounts::default();
    for state in states {
        counts.add(*state);
    }
    counts
}
