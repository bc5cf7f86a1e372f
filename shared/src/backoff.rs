//! Retry delays for peer, broker and dashboard connections.

use std::time::Duration;

use crate::rng::Rng;

/// Capped exponential backoff. Each delay is drawn between half and all of its nominal value ("equal jitter" in
/// "Exponential Backoff and Jitter", AWS Architecture Blog, 2015).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay, before jitter.
    pub first: Duration,
    /// The longest delay, before jitter.
    pub longest: Duration,
}

impl Backoff {
    /// Returns the delay before the next retry, after `attempt` failed attempts.
    pub fn delay(&self, attempt: u32, rng: &mut Rng) -> Duration {
        let doubled = self.first.saturating_mul(1_u32.checked_shl(attempt).unwrap_or(u32::MAX));
        let capped = doubled.min(self.longest);
        rng.duration(capped / 2, capped)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, proptest};

    use super::*;

    proptest! {
        #[test]
        fn delays_stay_within_bounds(attempt: u32, seed: u64) {
            let backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(2) };
            let delay = backoff.delay(attempt, &mut Rng::from_seed(seed));
            prop_assert!(delay >= backoff.first / 2 && delay <= backoff.longest);
        }
    }
}
