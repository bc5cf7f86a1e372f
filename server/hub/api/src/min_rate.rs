//! Enforces a minimum transfer rate.
//!
//! Waiting uses up a time budget and transferred bytes refill it. Stalled or trickling clients time out, while slow but
//! steady ones do not.

use std::time::Duration;

/// The time budget for waiting on a slow client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MinRate {
    stall_timeout: Duration,
    bytes_per_s: u64,
    waited: Duration,
}

impl MinRate {
    /// Creates a budget that expires after the given time without progress, but never at `bytes_per_s` or faster.
    pub(crate) const fn new(stall_timeout: Duration, bytes_per_s: u64) -> Self {
        Self { stall_timeout, bytes_per_s, waited: Duration::ZERO }
    }

    /// Returns the time left before the client times out.
    pub(crate) const fn left(&self) -> Duration {
        self.stall_timeout.saturating_sub(self.waited)
    }

    /// Deducts time spent waiting from the budget.
    pub(crate) const fn count(&mut self, waited: Duration) {
        self.waited = self.waited.saturating_add(waited);
    }

    /// Refills the budget in proportion to the bytes transferred.
    pub(crate) fn pay_back(&mut self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let paid = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_s).unwrap_or(u64::MAX);
        self.waited = self.waited.saturating_sub(Duration::from_micros(paid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds until a client that sends `bytes` per second times out, or `None` if it never does.
    fn seconds_until_timeout(bytes: usize) -> Option<u32> {
        let mut min_rate = MinRate::new(Duration::from_secs(30), 512);
        (1..1_000).find(|_second| {
            min_rate.count(Duration::from_secs(1));
            let is_over = min_rate.left().is_zero();
            min_rate.pay_back(bytes);
            is_over
        })
    }

    #[test]
    fn only_clients_below_the_minimum_rate_time_out() {
        assert_eq!(seconds_until_timeout(0), Some(30));
        assert_eq!(seconds_until_timeout(1), Some(31));
        assert_eq!(seconds_until_timeout(256), Some(59));
        assert_eq!(seconds_until_timeout(512), None);
    }

    #[test]
    fn any_progress_resets_the_timeout_at_rate_zero() {
        let mut min_rate = MinRate::new(Duration::from_secs(30), 0);
        min_rate.count(Duration::from_secs(29));
        min_rate.pay_back(1);
        assert_eq!(min_rate.left(), Duration::from_secs(30));
    }
}
