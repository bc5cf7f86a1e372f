//! A hybrid logical clock (Kulkarni, Demirbas et al., "Logical Physical Clocks", OPODIS 2014, figure 5).
//!
//! Timestamps track wall time and increase strictly. The exception is a large backward jump in wall time, which resets
//! the clock to keep its drift bounded (section 5, "Resilience").

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Number of timestamp bits that order events within one millisecond.
const COUNTER_BITS: u32 = 16;
/// How far a timestamp may be ahead of wall time before a clock is considered wrong. Far above the skew of synchronized
/// clocks.
pub(crate) const MAX_CLOCK_SKEW: Duration = Duration::from_mins(10);

/// A hybrid logical timestamp: Unix time in milliseconds in the upper 48 bits and a counter in the lower 16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Stamp(pub u64);

impl Stamp {
    /// Returns the wall time component, in milliseconds since the Unix epoch.
    pub fn wall_ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns whether this timestamp is ahead of `wall_ms` by more than [`MAX_CLOCK_SKEW`].
    fn is_ahead(self, wall_ms: u64) -> bool {
        let ahead = Duration::from_millis(self.wall_ms().saturating_sub(wall_ms));
        ahead > MAX_CLOCK_SKEW
    }
}

/// Generates increasing hybrid logical timestamps.
#[derive(Debug, Clone, Default)]
pub struct Clock {
    last: Stamp,
}

impl Clock {
    /// Creates a clock that resumes after `last`, the greatest timestamp issued so far.
    pub fn after(last: Stamp) -> Self {
        Self { last }
    }

    /// Returns the next timestamp, given the current Unix time in milliseconds. The result is greater than all earlier
    /// ones, unless it would lead wall time by more than [`MAX_CLOCK_SKEW`]; the clock then resets to wall time.
    pub fn tick(&mut self, wall_ms: u64) -> Stamp {
        let wall = Stamp(wall_ms.checked_shl(COUNTER_BITS).unwrap_or(u64::MAX));
        let next = wall.max(Stamp(self.last.0.saturating_add(1)));
        self.last = if next.is_ahead(wall_ms) { wall } else { next };
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_despite_small_clock_regressions() {
        let mut clock = Clock::default();
        let stamps = [5, 5, 4, 6].map(|ms| clock.tick(ms));
        assert!(stamps.is_sorted_by(|a, b| a < b));
        assert_eq!(stamps[3].wall_ms(), 6);
    }

    #[test]
    fn large_clock_regression_resets_stamps() {
        const DAY_MS: u64 = 24 * 60 * 60 * 1000;
        let mut clock = Clock::after(Stamp((2 * DAY_MS) << COUNTER_BITS));
        let stamps = [DAY_MS, DAY_MS].map(|ms| clock.tick(ms));
        assert_eq!(stamps.map(Stamp::wall_ms), [DAY_MS; 2]);
        assert!(stamps[0] < stamps[1]);
        let most = u64::try_from(MAX_CLOCK_SKEW.as_millis()).unwrap();
        assert!(clock.tick(DAY_MS - most) > stamps[1], "skew within the limit should not reset the clock");
    }
}
