//! Estimates a source's throughput, excluding idle time.

use std::time::Duration;

use crate::time::Instant;

/// Minimum sample duration, chosen to exceed scheduling delays on a busy machine. Not tuned.
const SAMPLE_TIME: Duration = Duration::from_millis(250);
/// Samples required before a source can be classed as slow.
const MIN_SAMPLES: u32 = 4;

/// A moving average of one source's throughput.
#[derive(Debug, Default)]
pub(super) struct Throughput {
    /// Start of the current sample; `None` while idle.
    since: Option<Instant>,
    bytes: u64,
    rate: u64,
    samples: u32,
    total_bytes: u64,
}

impl Throughput {
    /// Starts a sample unless one is running.
    pub(super) fn start(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// Records received bytes and returns whether the estimate was updated.
    pub(super) fn record(&mut self, bytes: u32, now: Instant) -> bool {
        let Some(since) = self.since else { return false };
        self.bytes += u64::from(bytes);
        self.total_bytes += u64::from(bytes);
        let time = now - since;
        if time < SAMPLE_TIME {
            return false;
        }
        let rate = per_second(self.bytes, time);
        self.rate = if self.samples == 0 { rate } else { u64::midpoint(self.rate, rate) };
        self.samples += 1;
        (self.since, self.bytes) = (Some(now), 0);
        true
    }

    /// Stops measuring. The partial sample is used only if there is no complete one yet.
    pub(super) fn idle(&mut self, now: Instant) {
        if let Some(since) = self.since.take()
            && self.samples == 0
            && self.bytes > 0
        {
            self.rate = per_second(self.bytes, now - since);
        }
        self.bytes = 0;
        self.total_bytes = 0;
    }

    /// Returns bytes per second, or 0 if unknown.
    pub(super) fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns the bytes received in the current sample.
    pub(super) fn unsampled_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes received since the source was last idle.
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the least time that the complete samples cover.
    pub(super) fn sampled_time(&self) -> Duration {
        SAMPLE_TIME.saturating_mul(self.samples)
    }

    /// Returns bytes per second once there are enough samples to trust the estimate.
    pub(super) fn stable_rate(&self) -> Option<u64> {
        (self.samples >= MIN_SAMPLES).then_some(self.rate)
    }
}

/// Computes a rate of at least 1, because 0 means unknown.
fn per_second(bytes: u64, time: Duration) -> u64 {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
    (bytes.saturating_mul(1_000_000) / micros).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    #[test]
    fn idle_time_is_excluded() {
        let mut throughput = Throughput::default();
        throughput.start(at(0));
        assert!(!throughput.record(1000, at(100)));
        throughput.idle(at(100));
        assert_eq!((throughput.rate(), throughput.stable_rate()), (10_000, None));
        throughput.start(at(5000));
        assert!(throughput.record(2500, at(5250)));
        assert_eq!(throughput.rate(), 10_000);
    }

    #[test]
    fn stable_rate_needs_four_samples() {
        let mut throughput = Throughput::default();
        throughput.start(at(0));
        for window in 1..=4 {
            assert_eq!(throughput.stable_rate(), None);
            assert!(throughput.record(250, at(window * 250)));
        }
        assert_eq!(throughput.stable_rate(), Some(1000));
    }
}
