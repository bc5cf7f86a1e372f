//! The crate's only source of randomness: a seeded, integer-only `ChaCha` generator that produces the same sequence on
//! every platform.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng};

#[derive(Debug, Clone)]
pub struct Rng(ChaCha8Rng);

impl Rng {
    pub fn from_seed(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a uniformly distributed `u64`.
    pub fn any(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0. Uses Lemire's method (arXiv 1805.10941) without the
    /// rejection step, so the bias is below `bound / 2^64`.
    pub fn below(&mut self, bound: u64) -> u64 {
        let product = u128::from(self.any()) * u128::from(bound);
        u64::try_from(product >> 64).unwrap_or(0)
    }

    /// Returns true with probability `numerator / denominator`.
    pub fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }

    /// Returns a random duration in `low..=high`, with microsecond resolution.
    pub fn duration(&mut self, low: Duration, high: Duration) -> Duration {
        let low = u64::try_from(low.as_micros()).unwrap_or(u64::MAX);
        let high = u64::try_from(high.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(low + self.below(high.saturating_sub(low).saturating_add(1)))
    }

    /// Picks one item uniformly at random.
    pub fn pick<T>(&mut self, items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>) -> Option<T> {
        let mut items = items.into_iter();
        let count = u64::try_from(items.len()).unwrap_or(u64::MAX);
        items.nth(usize::try_from(self.below(count)).unwrap_or(usize::MAX))
    }

    /// Returns a random subset of at most `limit` items.
    pub fn sample<T>(&mut self, mut items: Vec<T>, limit: usize) -> Vec<T> {
        while items.len() > limit {
            let index = self.pick(0..items.len()).unwrap_or(0);
            items.swap_remove(index);
        }
        items
    }
}
