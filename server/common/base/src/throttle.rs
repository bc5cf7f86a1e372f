//! Bandwidth limiting with the generic cell rate algorithm (ITU-T I.371): a token bucket stored as one timestamp.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Burst allowance after an idle period, expressed as time at the configured rate.
const BURST: Duration = Duration::from_millis(100);

/// A bandwidth limiter. Unlimited by default.
#[derive(Debug, Default)]
pub struct Throttle {
    bytes_per_second: Option<u64>,
    /// Time at which the next transfer may start.
    next_free_at: Mutex<Option<Instant>>,
    waiting: AtomicU64,
    transferred_bytes: AtomicU64,
}

/// Counts a task as waiting until dropped.
struct WaitGuard<'a>(&'a AtomicU64);

impl Throttle {
    /// Creates a limiter. `None` means unlimited.
    pub fn new(bytes_per_second: Option<u64>) -> Self {
        Self { bytes_per_second, ..Self::default() }
    }

    /// Returns the limit in bytes per second.
    pub fn limit(&self) -> Option<u64> {
        self.bytes_per_second
    }

    /// Returns the bytes transferred so far, including protocol messages.
    pub fn transferred_bytes(&self) -> u64 {
        self.transferred_bytes.load(Ordering::Relaxed)
    }

    pub fn record(&self, bytes: u64) {
        self.transferred_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn is_limited(&self) -> bool {
        self.bytes_per_second.is_some()
    }

    /// Returns how many bytes to transfer at once, up to `max`. Shrinks as more tasks wait, to keep each wait short.
    pub fn batch_size(&self, max: u64) -> u64 {
        let others = self.waiting.load(Ordering::Relaxed);
        self.bytes_per_second.map_or(max, |rate| (rate / 10 / (others + 1)).clamp(1, max))
    }

    /// Waits until `bytes` may be transferred. Cancelling does not refund them.
    pub async fn acquire(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let at = {
            let mut next_free_at = self.next_free_at.lock();
            let now = Instant::now();
            let at = next_free_at.unwrap_or(now).max(now.checked_sub(BURST).unwrap_or(now));
            let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
            *next_free_at = Some(at + cost);
            at
        };
        let _guard = WaitGuard::new(&self.waiting);
        sleep_until(at).await;
    }
}

impl<'a> WaitGuard<'a> {
    fn new(waiting: &'a AtomicU64) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn throughput_is_limited_to_the_rate() {
        let throttle = Throttle::new(Some(1000));
        let begun = Instant::now();
        for _ in 0..51 {
            throttle.acquire(throttle.batch_size(1 << 20)).await;
        }
        assert_eq!((begun.elapsed().as_secs(), throttle.batch_size(1 << 20)), (5, 100));
        let free = Throttle::default();
        free.acquire(u64::MAX).await;
        assert_eq!((begun.elapsed().as_secs(), free.batch_size(7)), (5, 7));
    }

    #[tokio::test(start_paused = true)]
    async fn waits_stay_short_under_contention() {
        let throttle = Throttle::new(Some(100_000));
        let pass = async |_| {
            let mut longest = Duration::ZERO;
            for _ in 0..50 {
                let begun = Instant::now();
                throttle.acquire(throttle.batch_size(1 << 20)).await;
                longest = longest.max(begun.elapsed());
            }
            longest
        };
        let longest = join_all((0..100).map(pass)).await.into_iter().max().unwrap();
        assert!(longest < Duration::from_secs(1), "{longest:?}");
    }
}
