//! Decides when dead letters may be sorted. Does no I/O.
//!
//! Each failed move is a redelivery, and RabbitMQ 4 drops a message from the shared queue after 20 of them.

use std::time::Duration;

use tokio::time::Instant;

/// Doubles with each consecutive failure, without a cap, so that 20 attempts take about a year.
const FIRST_DELAY: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct SortBackoff {
    failed_at: Option<Instant>,
    delay: Duration,
}

impl SortBackoff {
    pub(super) fn allows(&self, has_alarm: bool, now: Instant) -> bool {
        !has_alarm && self.failed_at.is_none_or(|at| now.duration_since(at) >= self.delay)
    }

    /// Records a failed move and returns how long sorting is suspended.
    pub(super) fn failed(&mut self, now: Instant) -> Duration {
        self.failed_at = Some(now);
        self.delay = self.delay.saturating_mul(2).max(FIRST_DELAY);
        self.delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_suspends_sorting() {
        assert!(!SortBackoff::default().allows(true, Instant::now()));
    }

    #[test]
    fn month_of_failures_stays_below_the_delivery_limit() {
        let (mut backoff, start, mut attempts) = (SortBackoff::default(), Instant::now(), 0);
        for now in (0..30 * 24 * 60).map(|minute| start + Duration::from_mins(minute)) {
            if backoff.allows(false, now) {
                backoff.failed(now);
                attempts += 1;
            }
        }
        assert_eq!(attempts, 16);
    }
}
