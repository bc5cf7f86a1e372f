//! Tracks the random walks of shuffles so that replies can retrace them.

use std::collections::VecDeque;

use crate::gossip::io::LinkId;
use crate::rng::Rng;

/// Maximum shuffles whose reply route is remembered. Estimated to cover one second of heavy churn.
const MAX_WALKS: usize = 64;

/// The shuffle walks that this node started or forwarded.
#[derive(Debug, Default)]
pub(crate) struct ShuffleWalks {
    /// Shuffles started since the shuffle backoff was last reset.
    started: u32,
    return_paths: VecDeque<(u64, ReturnPath)>,
}

/// Where to deliver a shuffle reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReturnPath {
    /// This node started the shuffle.
    Here,
    /// Relay the reply on the link from which the shuffle arrived.
    To(LinkId),
}

impl ShuffleWalks {
    /// Returns the backoff exponent for the next shuffle. It jumps to the maximum after `soon` shuffles.
    pub(crate) fn doublings(&self, soon: u32) -> u32 {
        if self.started < soon { self.started } else { u32::MAX }
    }

    /// Resets the shuffle backoff after the loss of a neighbour.
    pub(crate) fn hasten(&mut self) {
        self.started = self.started.min(1);
    }

    /// Records the start of a shuffle's random walk and returns the walk's random ID.
    pub(crate) fn begin(&mut self, rng: &mut Rng) -> u64 {
        self.started = self.started.saturating_add(1);
        let walk = rng.below(1 << 32);
        self.remember(walk, ReturnPath::Here);
        walk
    }

    /// Stores where to send the reply to a shuffle, evicting the oldest entry if the table is full.
    pub(crate) fn remember(&mut self, walk: u64, path: ReturnPath) {
        if self.return_paths.len() >= MAX_WALKS {
            self.return_paths.pop_front();
        }
        self.return_paths.push_back((walk, path));
    }

    /// Removes and returns the route for the reply to shuffle `walk`, if it is still stored.
    pub(crate) fn back(&mut self, walk: u64) -> Option<ReturnPath> {
        let index = self.return_paths.iter().position(|(known, _)| *known == walk)?;
        self.return_paths.remove(index).map(|(_, path)| path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_path_is_used_once() {
        let mut walks = ShuffleWalks::default();
        let own = walks.begin(&mut Rng::from_seed(1));
        walks.remember(own + 1, ReturnPath::To(LinkId(7)));
        assert_eq!(walks.back(own + 1), Some(ReturnPath::To(LinkId(7))));
        assert_eq!(walks.back(own + 1), None);
        assert_eq!(walks.back(own), Some(ReturnPath::Here));
    }

    #[test]
    fn bounded_memory_oldest_walk_is_evicted() {
        let mut walks = ShuffleWalks::default();
        for walk in 0..100 {
            walks.remember(walk, ReturnPath::To(LinkId(walk)));
        }
        assert_eq!(walks.back(100 - 65), None);
        assert_eq!(walks.back(100 - 64), Some(ReturnPath::To(LinkId(36))));
    }

    #[test]
    fn shuffle_backoff_grows_and_resets() {
        let (mut walks, mut rng) = (ShuffleWalks::default(), Rng::from_seed(1));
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
