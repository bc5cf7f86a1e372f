//! Throttles repeated peer warnings: logs the first occurrence, then periodic summaries.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_base::log_throttle::{FailureReport, LogThrottle};
use shared::gossip::close_reason::Refusal;
use shared::gossip::io::NodeEvent;
use shared::ids::PeerId;
use tokio::time::Instant;

/// After this long without a repeat, a warning counts as new. Summaries cover at most a minute.
const QUIET_PERIOD: Duration = Duration::from_mins(2);

#[derive(Debug, Default)]
pub(super) struct WarningThrottle {
    neighbours: BTreeSet<PeerId>,
    unreached: LogThrottle,
    refused: RecurringWarning,
    unverified: RecurringWarning,
    lines: RecurringWarning,
    duplicate_identity: RecurringWarning,
}

/// A recurring warning with no recovery event. It resets after [`QUIET_PERIOD`] without a repeat.
#[derive(Debug, Default)]
struct RecurringWarning {
    outage: LogThrottle,
    last: Option<Instant>,
}

impl RecurringWarning {
    fn record(&mut self, reason: &str, now: Instant) -> Option<String> {
        Some(self.report(reason, now)?.to_string())
    }

    fn report(&mut self, reason: &str, now: Instant) -> Option<FailureReport> {
        if self.last.replace(now).is_some_and(|last| now - last >= QUIET_PERIOD) {
            self.outage = LogThrottle::default();
        }
        self.outage.failed(reason, now)
    }
}

impl WarningThrottle {
    /// Records a new neighbour. Returns a recovery message if earlier attempts to join had failed.
    pub(super) fn joined(&mut self, neighbour: PeerId, now: Instant) -> Option<String> {
        self.neighbours.insert(neighbour);
        self.unreached.over(now)
    }

    pub(super) fn lost(&mut self, neighbour: &PeerId) {
        self.neighbours.remove(neighbour);
    }

    /// Returns the warning to log for `event`, unless it is throttled or needs none.
    pub(super) fn warning_for(&mut self, me: PeerId, event: &NodeEvent, now: Instant) -> Option<String> {
        match event {
            NodeEvent::Unreached { place, reason, is_named } => {
                self.unreached(&format!("{place}: {reason}"), *is_named, now)
            }
            NodeEvent::Misbehaved { remote, reason, offences: _ } => {
                // Ignore the port, which changes with every attempt.
                let prefix = format!("{}: ", remote.ip());
                let text = self.refused.record(&format!("{prefix}{reason}"), now)?;
                Some(text.strip_prefix(&prefix).map(ToOwned::to_owned).unwrap_or(text))
            }
            NodeEvent::NotUnderstood { remote, reason, lines: _ } => {
                self.lines.record(&format!("{}: {reason}", remote.ip()), now)
            }
            NodeEvent::Twin { addr, stays_out: _ } => self
                .same_identity(&format!("the peer at {addr} has the same identity as this peer, {}", me.short()), now),
            NodeEvent::Twins { peer, addrs: [one, other] } => self
                .same_identity(&format!("two peers claim the identity {}, at {one} and at {other}", peer.short()), now),
            _ => None,
        }
    }

    /// Warns of the first unverified update for each sender and reason, and summarises the rest.
    pub(super) fn unverified(
        &mut self,
        update: &str,
        (peer, addr): (PeerId, SocketAddr),
        reason: Refusal,
        now: Instant,
    ) -> Option<String> {
        let peer = peer.short();
        let report = self.unverified.report(&format!("{peer} ({}): {reason}", addr.ip()), now)?;
        let line = format!("rejected {update} from {peer} ({addr}): {reason}");
        Some(match report {
            FailureReport::Reason(_) => line,
            FailureReport::Still { .. } => format!("{line}; verification is {report}"),
        })
    }

    /// Warns of a failed dial only if the peer has no neighbours and the operator configured the address. The
    /// `PeerAlone` condition covers addresses saved by an earlier run.
    fn unreached(&mut self, failure: &str, is_named: bool, now: Instant) -> Option<String> {
        if !is_named || !self.neighbours.is_empty() {
            return None;
        }
        Some(match self.unreached.failed(failure, now)? {
            FailureReport::Reason(reason) => format!("failed to join through {reason}"),
            FailureReport::Still { time, failures, reasons } => {
                let places: Vec<String> = reasons.into_iter().map(|(_, reason)| reason).collect();
                let time_s = time.as_secs();
                format!("still failing to join after {time_s} s and {failures} attempts, through {}", places.join("; "))
            }
        })
    }

    fn same_identity(&mut self, text: &str, now: Instant) -> Option<String> {
        let text = self.duplicate_identity.record(text, now)?;
        Some(format!("{text}: was a data directory copied? The newer peer will not join"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unverified_updates_warn_once_per_sender_and_are_then_summarised() {
        let (begin, mut throttle) = (Instant::now(), WarningThrottle::default());
        let mut reject = |update, peer, second: u16| {
            let sender = (PeerId([peer; 32]), ([10, 0, 0, 1], second).into());
            throttle.unverified(update, sender, Refusal::RevokedSigner, begin + Duration::from_secs(second.into()))
        };
        let first = format!("rejected a v1 from {} (10.0.0.1:1): the signer was revoked", PeerId([1; 32]).short());
        assert_eq!(reject("a v1", 1, 1), Some(first));
        assert_eq!(reject("b v1", 1, 2), None);
        assert!(reject("b v1", 2, 3).is_some());
        assert!(reject("c v1", 1, 61).unwrap().contains("4 failures"));
    }

    #[test]
    fn unreachable_contact_warns_only_if_configured_and_peer_is_alone() {
        let (begin, me) = (Instant::now(), PeerId([1; 32]));
        let mut throttle = WarningThrottle::default();
        let unreached = |throttle: &mut WarningThrottle, is_named, second| {
            let event = NodeEvent::Unreached { place: "10.0.0.1:9".into(), reason: "refused".into(), is_named };
            throttle.warning_for(me, &event, begin + Duration::from_secs(second))
        };
        assert_eq!(unreached(&mut throttle, false, 0), None);
        assert_eq!(unreached(&mut throttle, true, 0).as_deref(), Some("failed to join through 10.0.0.1:9: refused"));
        assert_eq!(unreached(&mut throttle, true, 59), None, "already logged");
        let still = "still failing to join after 83 s and 3 attempts, through 10.0.0.1:9: refused";
        assert_eq!(unreached(&mut throttle, true, 83).as_deref(), Some(still));
        assert!(throttle.joined(PeerId([2; 32]), begin).is_some());
        assert_eq!(unreached(&mut throttle, true, 200), None);
    }

    #[test]
    fn repeated_refusals_warn_again_only_after_quiet_period() {
        let (begin, me) = (Instant::now(), PeerId([1; 32]));
        let mut throttle = WarningThrottle::default();
        let mut refused = |port: u16, second| {
            let reason = shared::gossip::close_reason::Reason::TooManyLinks;
            let event = NodeEvent::Misbehaved { remote: ([10, 0, 0, 1], port).into(), reason, offences: 1 };
            throttle.warning_for(me, &event, begin + Duration::from_secs(second)).is_some()
        };
        assert_eq!([refused(1, 0), refused(2, 1), refused(3, 2)], [true, false, false]);
        assert!(refused(4, 200), "the quiet period has passed");
    }
}
