//! Decides when to reconcile catalogues on one link.

use std::time::Duration;

use crate::time::Instant;
use crate::wire::peer::Fingerprint;

/// A fingerprint mismatch that lasts this long triggers reconciliation even if the fingerprints keep changing, as they
/// do under constant updates. A heuristic.
const MAX_MISMATCH_AGE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub struct ReconcileSchedule {
    /// When this node last started a reconciliation.
    last: Option<Instant>,
    /// Whether a rate-limited reconciliation is waiting to start.
    deferred: bool,
    /// The latest local and remote fingerprints, if they differed.
    difference: Option<Difference>,
    has_matched: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Difference {
    mine: Fingerprint,
    theirs: Fingerprint,
    /// When this node's and the neighbour's catalogue fingerprints first differed.
    since: Instant,
}

impl ReconcileSchedule {
    /// Records the start of a reconciliation and returns `None`. If the previous one started less than `min_interval`
    /// ago, defers this one and returns its start time.
    pub(crate) fn begin(&mut self, now: Instant, min_interval: Duration) -> Option<Instant> {
        let later = self.last.map(|last| last + min_interval).filter(|later| now < *later);
        self.deferred = later.is_some();
        if later.is_none() {
            self.last = Some(now);
        }
        later
    }

    /// Whether a deferred reconciliation is waiting to start.
    pub(crate) fn is_planned(&self) -> bool {
        self.deferred
    }

    /// Whether both fingerprints have ever been equal.
    pub(crate) fn has_matched(&self) -> bool {
        self.has_matched
    }

    /// Clears the recorded fingerprint mismatch.
    pub(crate) fn is_settled(&mut self) {
        self.difference = None;
    }

    /// Records both catalogue fingerprints and returns whether to reconcile. Broadcasts in flight cause brief
    /// mismatches, so a mismatch must be stable and `grace_period` old, or have lasted 30 seconds.
    pub(crate) fn differs(
        &mut self,
        mine: Fingerprint,
        theirs: Fingerprint,
        now: Instant,
        grace_period: Duration,
    ) -> bool {
        if mine == theirs {
            (self.difference, self.has_matched) = (None, true);
            return false;
        }
        let Difference { since, .. } = *self.difference.get_or_insert(Difference { mine, theirs, since: now });
        let previous = self.difference.replace(Difference { mine, theirs, since });
        let unchanged = previous.is_some_and(|previous| previous.mine == mine && previous.theirs == theirs);
        let lasts = (unchanged && now - since >= grace_period) || now - since >= MAX_MISMATCH_AGE;
        if lasts {
            self.difference = None;
        }
        lasts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE_PERIOD: Duration = Duration::from_secs(2);

    fn at(seconds: u64) -> Instant {
        Instant::START + Duration::from_secs(seconds)
    }

    fn sum(sum: u64) -> Fingerprint {
        Fingerprint { count: 1, sum }
    }

    #[test]
    fn rapid_requests_are_coalesced() {
        let (mut schedule, min_interval) = (ReconcileSchedule::default(), Duration::from_secs(1));
        assert_eq!(schedule.begin(at(0), min_interval), None);
        assert_eq!(schedule.begin(at(0), min_interval), Some(at(1)));
        assert_eq!(schedule.begin(at(0), min_interval), Some(at(1)));
        assert!(schedule.is_planned());
        assert_eq!(schedule.begin(at(1), min_interval), None);
        assert!(!schedule.is_planned());
    }

    #[test]
    fn changing_mismatch_triggers_only_after_max_age() {
        let mut schedule = ReconcileSchedule::default();
        for second in 0..30 {
            assert!(!schedule.differs(sum(0), sum(second + 1), at(second), GRACE_PERIOD), "{second}");
        }
        assert!(schedule.differs(sum(0), sum(99), at(30), GRACE_PERIOD));
    }

    #[test]
    fn stable_mismatch_triggers_unless_resolved() {
        let mut schedule = ReconcileSchedule::default();
        assert!(!schedule.differs(sum(0), sum(1), at(0), GRACE_PERIOD));
        assert!(!schedule.differs(sum(1), sum(1), at(1), GRACE_PERIOD));
        assert!(!schedule.differs(sum(0), sum(1), at(2), GRACE_PERIOD));
        assert!(schedule.differs(sum(0), sum(1), at(4), GRACE_PERIOD));
        assert!(!schedule.differs(sum(0), sum(1), at(5), GRACE_PERIOD), "the grace period restarts");
    }
}
