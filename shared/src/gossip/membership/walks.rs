//! Tracks the random walks of shuffles so that replies can retrace them.

use std::collections::VecDeque;

use crate::gossip::io::LinkId;
use crate::rng::Rng;

/// Maximum return paths stored. Estimated to cover one second of heavy churn.
const MAX_WALKS: usize = 64;

/// The shuffle walks that this node started or forwarded.
#[derive(Debug, Default)]
pub struct Walks {
    /// Shuffles started since the shuffle backoff was last reset.
    begun: u32,
    passed: VecDeque<(u64, Way)>,
}

/// Where to deliver a shuffle reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// This node started the shuffle.
    Here,
    /// Relay the reply on the link from which the shuffle arrived.
    To(LinkId),
}

impl Walks {
    /// Returns the backoff exponent for the next shuffle. It jumps to the maximum after `soon` shuffles.
    pub fn doublings(&self, soon: u32) -> u32 {
        if self.begun < soon { self.begun } else { u32::MAX }
    }

    /// Resets the shuffle backoff after the loss of a neighbour.
    pub fn hasten(&mut self) {
        self.begun = self.begun.min(1);
    }

    /// Starts a walk and returns its random ID.
    pub fn begin(&mut self, rng: &mut Rng) -> u64 {
        self.begun = self.begun.saturating_add(1);
        let walk = rng.below(1 << 32);
        self.remember(walk, Way::Here);
        walk
    }

    /// Stores a walk's return path, evicting the oldest if the table is full.
    pub fn remember(&mut self, walk: u64, way: Way) {
        if self.passed.len() >= MAX_WALKS {
            self.passed.pop_front();
        }
        self.passed.push_back((walk, way));
    }

    /// Removes and returns a walk's return path, if it is still stored.
    pub fn back(&mut self, walk: u64) -> Option<Way> {
        let place = self.passed.iter().position(|(known, _)| *known == walk)?;
        self.passed.remove(place).map(|(_, way)| way)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_path_is_used_once() {
        let mut walks = Walks::default();
        let own = walks.begin(&mut Rng::from_seed(1));
        walks.remember(own + 1, Way::To(LinkId(7)));
        assert_eq!(walks.back(own + 1), Some(Way::To(LinkId(7))));
        assert_eq!(walks.back(own + 1), None);
        assert_eq!(walks.back(own), Some(Way::Here));
    }

    #[test]
    fn bounded_memory_oldest_walk_is_evicted() {
        let mut walks = Walks::default();
        for walk in 0..100 {
            walks.remember(walk, Way::To(LinkId(walk)));
        }
        assert_eq!(walks.back(100 - 65), None);
        assert_eq!(walks.back(100 - 64), Some(Way::To(LinkId(36))));
    }

    #[test]
    fn shuffle_backoff_grows_and_resets() {
        let (mut walks, mut rng) = (Walks::default(), Rng::from_seed(1));
        let mut doublings = Vec::new();
        for _ in 0..4 {
            doublings.push(walks.doublings(3));
            walks.begin(&mut rng);
        }
        assert_eq!(doublings, [0, 1, 2, u32::MAX]);
        walks.hasten();
        assert_eq!(walks.doublings(3), 1);
    }
}
