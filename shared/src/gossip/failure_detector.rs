//! Per-link heartbeat failure detector. Timeouts adapt to the measured round-trip time (RFC 6298, section 2) and to
//! this node's own scheduling lag ([`super::liveness::local_health`]).

use std::time::Duration;

use crate::gossip::config::Liveness;
use crate::gossip::latency::RttEstimator;
use crate::time::Instant;

#[derive(Debug, Clone)]
pub struct FailureDetector {
    heard: Instant,
    /// Send time of the oldest message since which nothing has been received from the neighbour.
    unanswered: Option<Instant>,
    ping_sent: Option<Instant>,
    nonce: u32,
    suspected: bool,
    round_trip: RttEstimator,
}

/// Returns how long a neighbour stays suspected before its link is closed. `wait` is the probe timeout.
pub(crate) fn suspicion_timeout(wait: Duration, config: &Liveness) -> Duration {
    wait * config.suspicion_multiplier
}

/// The action that the failure detector requires for a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// No action is needed before the given time.
    Fine(Instant),
    /// Send a ping with this nonce.
    Ask(u32),
    /// The ping timed out. Ping again with this nonce and broadcast the suspicion.
    Suspect(u32),
    /// The suspicion timed out. Close the link.
    Dead,
}

impl FailureDetector {
    pub fn new(now: Instant) -> Self {
        Self {
            heard: now,
            unanswered: None,
            ping_sent: None,
            nonce: 0,
            suspected: false,
            round_trip: RttEstimator::default(),
        }
    }

    /// Records an incoming message, which clears any suspicion.
    pub(crate) fn heard(&mut self, now: Instant) {
        self.heard = now;
        self.unanswered = None;
        self.suspected = false;
    }

    pub(crate) fn last_heard(&self) -> Instant {
        self.heard
    }

    /// Records an outgoing message other than a heartbeat.
    pub(crate) fn said(&mut self, now: Instant) {
        self.unanswered.get_or_insert(now);
    }

    /// Handles a pong, sampling the round-trip time if `nonce` matches the outstanding ping.
    pub(crate) fn answered(&mut self, nonce: u32, now: Instant) {
        let Some(ping_sent) = self.ping_sent.filter(|_| nonce == self.nonce) else { return };
        self.ping_sent = None;
        self.round_trip.sample(now - ping_sent);
    }

    /// Returns the smoothed round-trip time, or `None` before the first pong.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trip.usual()
    }

    /// Returns the round-trip timeout (RTO), or `None` before the first pong.
    pub(crate) fn usual_wait(&self) -> Option<Duration> {
        self.round_trip.longest()
    }

    /// Makes a ping due immediately, unless one is outstanding.
    pub(crate) fn probe_now(&mut self, now: Instant) {
        // Backdating the unanswered message makes the next check send a ping.
        self.unanswered = Some(if self.ping_sent.is_none() { Instant::START } else { now });
    }

    /// Extends all timeouts by `pause`, during which this node was stalled and could not receive.
    pub(crate) fn discount(&mut self, pause: Duration) {
        self.heard = self.heard + pause;
        self.unanswered = self.unanswered.map(|at| at + pause);
        self.ping_sent = self.ping_sent.map(|at| at + pause);
    }

    /// Returns the action that is due at `now`. `interval` is the ping interval of the idle link.
    pub fn check(&mut self, now: Instant, interval: Duration, config: &Liveness, lag: Duration) -> Verdict {
        if let Some(ping_sent) = self.ping_sent {
            if self.heard <= ping_sent {
                return self.check_timeout(now, ping_sent, config, lag);
            }
            // Any message received since the ping proves liveness, even if the pong is still in flight.
            self.ping_sent = None;
        }
        let busy = self.unanswered.map(|since| since + config.busy_ping);
        let due = busy.unwrap_or(self.heard + interval).min(self.heard + interval);
        if now < due { Verdict::Fine(due) } else { Verdict::Ask(self.start_ping(now)) }
    }

    fn check_timeout(&mut self, now: Instant, ping_sent: Instant, config: &Liveness, lag: Duration) -> Verdict {
        let wait = config.probe_timeout.max(self.usual_wait().unwrap_or_default()) + lag * 2;
        let suspect_at = ping_sent + wait;
        let dead_at = suspect_at + suspicion_timeout(wait, config);
        if now >= dead_at {
            return Verdict::Dead;
        }
        if now >= suspect_at && !self.suspected {
            self.suspected = true;
            self.nonce = self.nonce.wrapping_add(1);
            return Verdict::Suspect(self.nonce);
        }
        Verdict::Fine(if self.suspected { dead_at } else { suspect_at })
    }

    fn start_ping(&mut self, now: Instant) -> u32 {
        self.ping_sent = Some(now);
        self.nonce = self.nonce.wrapping_add(1);
        self.nonce
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::liveness::local_health::LocalHealth;

    const CONFIG: fn() -> Liveness = Liveness::default;

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    #[test]
    fn liveness_silent_link_is_suspected_then_dead() {
        let (mut detector, interval) = (FailureDetector::new(at(0)), CONFIG().partner_ping);
        let mut seen = Vec::new();
        for ms in 0..10_000 {
            let verdict = detector.check(at(ms), interval, &CONFIG(), Duration::ZERO);
            if !matches!(verdict, Verdict::Fine(_)) {
                seen.push((ms, verdict));
            }
            if seen.last().is_some_and(|(_, verdict)| *verdict == Verdict::Dead) {
                break;
            }
        }
        assert_eq!(seen, [(2200, Verdict::Ask(1)), (2950, Verdict::Suspect(2)), (4450, Verdict::Dead)]);
    }

    #[test]
    fn liveness_stalled_node_suspects_no_peer() {
        let (mut detector, interval) = (FailureDetector::new(at(0)), CONFIG().partner_ping);
        assert_eq!(detector.check(at(2200), interval, &CONFIG(), Duration::ZERO), Verdict::Ask(1));
        let mut health = LocalHealth::default();
        health.woken(at(2950), at(7950));
        detector.discount(Duration::from_secs(5));
        assert!(matches!(detector.check(at(7950), interval, &CONFIG(), health.slowness(at(7950))), Verdict::Fine(_)));
        detector.heard(at(7951));
        assert!(matches!(detector.check(at(7951), interval, &CONFIG(), health.slowness(at(7951))), Verdict::Fine(_)));
    }

    #[test]
    fn timeout_adapts_to_round_trip_time() {
        let mut detector = FailureDetector::new(at(0));
        let mut now = 0;
        for _ in 0..20 {
            now += 1500;
            let verdict = detector.check(at(now), Duration::from_secs(1), &CONFIG(), Duration::ZERO);
            let Verdict::Ask(nonce) = verdict else { panic!("{verdict:?}") };
            detector.heard(at(now + 300));
            detector.answered(nonce, at(now + 300));
        }
        assert_eq!(detector.round_trip().unwrap().as_millis(), 300);
        assert!(detector.usual_wait().unwrap() < Duration::from_millis(310));
    }
}
