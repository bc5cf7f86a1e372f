//! Per-source state: request window, throughput and backoff.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::content::fetch::throughput::Throughput;
use crate::content::io::RequestId;
use crate::ids::PeerId;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::content::{MAX_OPEN_BYTES, MAX_OPEN_REQUESTS};

/// The request window before a source has sent anything: an average chunk. It then doubles with each round trip until
/// the throughput is known.
const INITIAL_WINDOW: u64 = 64 << 10;
/// Minimum request window: the smallest chunk.
const MIN_WINDOW: u64 = 16 << 10;
/// The window holds the data of two round trips plus this time. More would delay other requests, and bind chunks to one
/// source for longer.
const QUEUE_TIME: Duration = Duration::from_millis(200);
/// The window exceeds [`MAX_OPEN_BYTES`] only to hold the data of this many round trips, which lets the rate grow.
const LONG_LINK_ROUND_TRIPS: u32 = 3;
/// A longer response time is more likely a queue than the length of the path.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);
/// Below this round trip, one connection carries more than 1.5 Gbit/s.
pub(super) const LONG_ROUND_TRIP: Duration = Duration::from_millis(20);
/// TCP's slow start takes ten round trips to fill a send buffer, and the average of the throughput lags behind it.
const SETTLING_ROUND_TRIPS: u32 = 25;
const MIN_SETTLING_TIME: Duration = Duration::from_secs(3);
/// A source with outstanding requests is disconnected after sending nothing for this long.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff for a slow source. Not tuned.
const SLOW_BACKOFF: Backoff = Backoff { first: Duration::from_secs(10), longest: Duration::from_mins(5) };
/// Backoff for a source that responds `Busy`. Not tuned.
const BUSY_BACKOFF: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(5) };

/// A connection to a peer that may serve chunks.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) peer: PeerId,
    /// Whether the source shares an uplink with a server's store, and tracks the chunks it has sent.
    pub(super) is_store: bool,
    /// Whether the source's last chunk was a small patch.
    pub(super) is_patching: bool,
    /// The largest window that the source allows.
    pub(super) max_window: u64,
    /// The shortest response time so far.
    round_trip: Duration,
    /// Outstanding requests.
    pub(super) open: BTreeSet<RequestId>,
    /// Bytes requested but not yet received.
    open_bytes: u64,
    pub(super) throughput: Throughput,
    /// Start of the response timeout: the last response, or the first request after being idle.
    last_activity: Instant,
    /// Reason and expiry of the current backoff.
    backoff: Option<(BackoffReason, Instant)>,
    /// Backoff attempts caused by the source being slow. `busy` counts those caused by `Busy` responses.
    slow: u32,
    busy: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackoffReason {
    /// The source is much slower than the others. It is still used as a last resort.
    Slow,
    /// The source rejected a request as busy.
    Busy,
}

impl Source {
    pub(super) fn new(peer: PeerId, now: Instant) -> Self {
        let (open, throughput) = (BTreeSet::new(), Throughput::default());
        Self {
            peer,
            is_store: false,
            is_patching: false,
            max_window: MAX_OPEN_BYTES,
            round_trip: MAX_ROUND_TRIP,
            open,
            open_bytes: 0,
            throughput,
            last_activity: now,
            backoff: None,
            slow: 0,
            busy: 0,
        }
    }

    pub(super) fn record_round_trip(&mut self, time: Duration) {
        self.round_trip = self.round_trip.min(time);
    }

    /// Returns `None` until a response has been timed.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        Some(self.round_trip).filter(|time| *time < MAX_ROUND_TRIP)
    }

    /// Returns whether the source has been sending for long enough to have reached its speed.
    pub(super) fn has_settled(&self) -> bool {
        self.throughput.sampled_time() >= MIN_SETTLING_TIME.max(SETTLING_ROUND_TRIPS * self.round_trip)
    }

    pub(super) fn accepts_requests(&self, now: Instant) -> bool {
        self.backoff_until(now).is_none() && self.open.len() < MAX_OPEN_REQUESTS && self.open_bytes < self.max_window
    }

    pub(super) fn is_sending(&self) -> bool {
        self.open_bytes > 0
    }

    /// Returns how many more bytes may be requested; 0 until half of the window's queue has drained.
    pub(super) fn available_window(&self) -> u64 {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let full_ms = millis(2 * self.round_trip + QUEUE_TIME);
        let window = match self.throughput.rate() {
            0 => INITIAL_WINDOW + self.throughput.unsampled_bytes(),
            rate => rate.saturating_mul(full_ms) / 1000,
        };
        // On a long link, TCP doubles its rate in less time than a sample takes, so the average would hold it back.
        let is_starting =
            self.round_trip().is_some_and(|time| time >= LONG_ROUND_TRIP) && self.throughput.stable_rate().is_none();
        let window = if is_starting { window.max(INITIAL_WINDOW + 2 * self.throughput.total_bytes()) } else { window };
        let in_flight = self.throughput.rate().saturating_mul(millis(LONG_LINK_ROUND_TRIPS * self.round_trip)) / 1000;
        let window = window.clamp(MIN_WINDOW, in_flight.clamp(MAX_OPEN_BYTES, self.max_window));
        // The data of the round trips must stay in flight, or a long link is idle between refills.
        let refill_bytes = window * (full_ms - millis(QUEUE_TIME / 2)) / full_ms;
        if self.open_bytes > refill_bytes { 0 } else { window - self.open_bytes }
    }

    pub(super) fn on_request(&mut self, request: RequestId, bytes: u64, now: Instant) {
        if self.open.is_empty() {
            self.last_activity = now;
        }
        self.open.insert(request);
        self.open_bytes += bytes;
        if bytes > 0 {
            self.throughput.start(now);
        }
    }

    /// Records received bytes and returns whether the throughput estimate was updated.
    pub(super) fn on_bytes(&mut self, bytes: u32, now: Instant) -> bool {
        self.last_activity = now;
        self.busy = 0;
        self.open_bytes = self.open_bytes.saturating_sub(bytes.into());
        self.throughput.record(bytes, now)
    }

    /// Estimates the time needed to deliver the outstanding bytes.
    pub(super) fn backlog(&self) -> Duration {
        Duration::from_secs(self.open_bytes / self.throughput.rate().max(1))
    }

    /// Resets the response timeout.
    pub(super) fn touch(&mut self, now: Instant) {
        self.last_activity = now;
    }

    /// Removes a request, releasing its undelivered `left_bytes` from the window.
    pub(super) fn end_request(&mut self, request: RequestId, left_bytes: u64, now: Instant) {
        if self.open.remove(&request) {
            self.open_bytes = self.open_bytes.saturating_sub(left_bytes);
            if self.open_bytes == 0 {
                self.throughput.idle(now);
            }
        }
    }

    /// Returns the response deadline, if any request is outstanding.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.open.is_empty()).then_some(self.last_activity + RESPONSE_TIMEOUT)
    }

    /// Starts a backoff and returns its duration.
    pub(super) fn back_off(&mut self, reason: BackoffReason, now: Instant, rng: &mut Rng) -> Duration {
        let (backoff, attempts) = match reason {
            BackoffReason::Slow => (SLOW_BACKOFF, &mut self.slow),
            BackoffReason::Busy => (BUSY_BACKOFF, &mut self.busy),
        };
        let time = backoff.delay(*attempts, rng);
        *attempts += 1;
        self.backoff = Some((reason, now + time));
        if reason == BackoffReason::Slow {
            self.throughput = Throughput::default();
        }
        time
    }

    pub(super) fn backoff_until(&self, now: Instant) -> Option<Instant> {
        self.backoff.map(|(_, until)| until).filter(|until| *until > now)
    }

    pub(super) fn in_slow_backoff(&self, now: Instant) -> bool {
        self.backoff.is_some_and(|(reason, until)| reason == BackoffReason::Slow && until > now)
    }

    pub(super) fn clear_backoff(&mut self) {
        self.backoff = None;
    }

    /// Clears an expired backoff and returns whether there was one.
    pub(super) fn expire_backoff(&mut self, now: Instant) -> bool {
        self.backoff.take_if(|(_, until)| *until <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::content::LARGE_WINDOW_BYTES;

    #[test]
    fn window_follows_a_long_link_if_the_source_allows_it() {
        let window = |round_trip_ms, max_window| {
            let mut source = Source { max_window, ..Source::new(PeerId([1; 32]), Instant::START) };
            source.record_round_trip(Duration::from_millis(round_trip_ms));
            source.throughput.start(Instant::START);
            source.on_bytes(125_000_000, Instant::START + Duration::from_secs(1));
            source.available_window()
        };
        assert_eq!(
            [1, 80, 400].map(|ms| window(ms, LARGE_WINDOW_BYTES)),
            [MAX_OPEN_BYTES, 30_000_000, LARGE_WINDOW_BYTES]
        );
        assert_eq!(window(80, MAX_OPEN_BYTES), MAX_OPEN_BYTES);
    }

    #[test]
    fn small_files_do_not_widen_the_window_of_a_slow_link() {
        let mut source = Source::new(PeerId([1; 32]), Instant::START);
        source.record_round_trip(Duration::from_millis(80));
        for second in 0..500 {
            let start = Instant::START + Duration::from_secs(second);
            let end = start + Duration::from_millis(110);
            source.on_request(RequestId(1), 4096, start);
            source.on_bytes(4096, end);
            source.end_request(RequestId(1), 0, end);
        }
        assert_eq!(source.available_window(), INITIAL_WINDOW);
    }
}
