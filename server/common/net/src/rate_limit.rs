//! Per-address rate limiting for events such as failed authentication, to slow down guessing and denial of service.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::dial::network;

/// Maximum number of tracked addresses. Exceeding it resets all counts.
const MAX_ADDRESSES: usize = 4096;

/// A fixed-window rate limiter keyed by IP address.
#[derive(Debug)]
pub struct RateLimiter {
    limit: u32,
    window: Duration,
    /// Event count and window start for each address.
    counts: Mutex<HashMap<IpAddr, (u32, Instant)>>,
}

impl RateLimiter {
    /// Allows each address `limit` events per `window`.
    pub fn new(limit: u32, window: Duration) -> Self {
        Self { limit, window, counts: Mutex::default() }
    }

    /// Starts a new window for `address` with a count of one.
    pub fn begin(&self, address: IpAddr) {
        self.lock_for(address).insert(network(address), (1, Instant::now()));
    }

    /// Records an event for `address` and returns whether the limit is now exceeded.
    pub fn count(&self, address: IpAddr) -> bool {
        let mut counts = self.lock_for(address);
        let (count, since) = counts.entry(network(address)).or_insert((0, Instant::now()));
        if since.elapsed() >= self.window {
            (*count, *since) = (0, Instant::now());
        }
        *count = count.saturating_add(1);
        *count > self.limit
    }

    /// Returns whether `address` has reached the limit.
    pub fn is_full(&self, address: IpAddr) -> bool {
        let is_full = |(count, since): &(u32, Instant)| *count >= self.limit && since.elapsed() < self.window;
        self.counts.lock().get(&network(address)).is_some_and(is_full)
    }

    /// Locks the counts and ensures that there is capacity for `address`.
    fn lock_for(&self, address: IpAddr) -> MutexGuard<'_, HashMap<IpAddr, (u32, Instant)>> {
        let mut counts = self.counts.lock();
        if counts.len() >= MAX_ADDRESSES && !counts.contains_key(&network(address)) {
            counts.clear();
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limit_applies_per_network_and_window() {
        let (limiter, [one, other, neighbour]) = (
            RateLimiter::new(3, Duration::from_secs(1)),
            ["2001:db8::1", "2001:db8:1::1", "2001:db8::2"].map(|address| address.parse().unwrap()),
        );
        assert_eq!([(); 4].map(|()| limiter.count(one)), [false, false, false, true]);
        assert_eq!([one, neighbour, other].map(|address| limiter.is_full(address)), [true, true, false]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!limiter.is_full(one) && !limiter.count(one));
        limiter.begin(one);
        assert_eq!([(); 3].map(|()| limiter.count(one)), [false, false, true]);
    }

    #[test]
    fn tracked_addresses_are_bounded() {
        let limiter = RateLimiter::new(0, Duration::from_mins(1));
        for address in 0..20_000_u32 {
            assert!(limiter.count(IpAddr::V4(address.into())));
        }
        assert!(limiter.counts.lock().len() <= MAX_ADDRESSES);
        for address in 0..20_000_u32 {
            limiter.begin(IpAddr::V4(address.into()));
        }
        assert!(limiter.counts.lock().len() <= MAX_ADDRESSES);
    }
}
