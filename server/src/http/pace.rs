//! Enforces a minimum transfer rate.
//!
//! Waiting uses up a time budget and transferred bytes refill it. Stalled or trickling clients time out, while slow but
//! steady ones do not.

use std::time::Duration;

/// The time budget for waiting on a slow client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    patience: Duration,
    bytes_per_s: u64,
    waited: Duration,
}

impl Pace {
    /// Creates a budget that expires after the given time without progress, but never at `bytes_per_s` or faster.
    pub const fn new(patience: Duration, bytes_per_s: u64) -> Self {
        Self { patience, bytes_per_s, waited: Duration::ZERO }
    }

    /// Returns the time left before the client times out.
    pub const fn left(&self) -> Duration {
        self.patience.saturating_sub(self.waited)
    }

    /// Deducts time spent waiting from the budget.
    pub const fn count(&mut self, waited: Duration) {
        self.waited = self.waited.saturating_add(waited);
    }

    /// Refills the budget in proportion to the bytes transferred.
    pub fn pay_back(&mut self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let paid = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_s).unwrap_or(u64::MAX);
        self.waited = self.waited.saturating_sub(Duration::from_micros(paid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds until a client that sends `bytes` per second times out, or `None` if it never does.
    fn lasts(bytes: usize) -> Option<u32> {
        let mut pace = Pace::new(Duration::from_secs(30), 512);
        (1..1_000).find(|_second| {
            pace.count(Duration::from_secs(1));
            let is_over = pace.left().is_zero();
            pace.pay_back(bytes);
            is_over
        })
    }

    #[test]
    fn only_clients_below_the_minimum_rate_time_out() {
        assert_eq!(lasts(0), Some(30));
        assert_eq!(lasts(1), Some(31));
        assert_eq!(lasts(256), Some(59));
        assert_eq!(lasts(512), None);
    }

    #[test]
    fn any_progress_resets_the_timeout_at_rate_zero() {
        let mut pace = Pace::new(Duration::from_secs(30), 0);
        pace.count(Duration::from_secs(29));
        pace.pay_back(1);
        assert_eq!(pace.left(), Duration::from_secs(30));
    }
}
