//! Folds simulated events into an overview. The dashboard converts them into stream frames instead.

use crate::sim::event_log::SimEvent;
use crate::wire::overview::Overview;

impl SimEvent {
    /// Applies this item to `overview`.
    pub fn fold_into(self, overview: &mut Overview) {
        match self {
            Self::Kept(restored) => overview.load(restored),
            Self::Happened(entry) => overview.apply(entry),
        }
    }
}
