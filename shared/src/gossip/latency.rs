//! Latency estimators for adaptive timeouts.

use std::time::Duration;

use crate::time::Instant;

/// Round-trip time estimator (RFC 6298, section 2).
#[derive(Debug, Clone, Copy, Default)]
pub struct RttEstimator {
    /// Smoothed round-trip time and its variation, or `None` before the first sample.
    smoothed: Option<(Duration, Duration)>,
}

impl RttEstimator {
    pub fn sample(&mut self, sample: Duration) {
        self.smoothed = Some(match self.smoothed {
            None => (sample, sample / 2),
            Some((smooth, variation)) => (smooth * 7 / 8 + sample / 8, variation * 3 / 4 + smooth.abs_diff(sample) / 4),
        });
    }

    /// Returns the smoothed round-trip time, or `None` before the first sample.
    pub(crate) fn usual(&self) -> Option<Duration> {
        self.smoothed.map(|(smooth, _)| smooth)
    }

    /// Returns the retransmission timeout (RTO), or `None` before the first sample.
    pub fn longest(&self) -> Option<Duration> {
        self.smoothed.map(|(smooth, variation)| smooth + variation * 4)
    }
}

/// A running maximum that halves every second, for tracking transient delays.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DecayingMax {
    largest: Duration,
    since: Instant,
}

impl DecayingMax {
    pub(crate) fn sample(&mut self, sample: Duration, now: Instant) {
        *self = Self { largest: self.largest(now).max(sample), since: now };
    }

    /// Returns the maximum, decayed to `now`.
    pub(crate) fn largest(&self, now: Instant) -> Duration {
        let seconds = u32::try_from((now - self.since).as_secs()).unwrap_or(u32::MAX);
        self.largest / 2_u32.checked_pow(seconds).unwrap_or(u32::MAX)
    }
}
