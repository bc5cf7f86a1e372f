//! Measures this node's scheduling lag.
//!
//! Follows "local health" in Lifeguard (Dadgar, Phillips, Currey, DSN-W 2018, section III-A): a slow node should be
//! slow to suspect others. Lifeguard counts missed acknowledgements. This module measures how late timers fire, which
//! other nodes cannot falsify.

use std::time::Duration;

use crate::gossip::latency::DecayingMax;
use crate::time::Instant;

/// Scheduling lag up to this value is ignored. Timers have millisecond resolution, and a busy machine delays processes
/// by tens of milliseconds.
pub(crate) const LAG_TOLERANCE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Default)]
pub(crate) struct LocalHealth {
    recent_lag: DecayingMax,
    total_lag: Duration,
}

impl LocalHealth {
    /// Records a wake-up that was scheduled for `planned` and happened at `now`.
    pub(crate) fn woken(&mut self, planned: Instant, now: Instant) {
        let delay = now - planned;
        self.total_lag += delay;
        self.recent_lag.sample(delay, now);
    }

    /// Returns the recent peak scheduling lag, which timeouts must allow for.
    pub(crate) fn slowness(&self, now: Instant) -> Duration {
        self.recent_lag.largest(now)
    }

    /// Returns the fraction of its uptime that this node was stalled, in thousandths.
    pub(crate) fn load(&self, now: Instant) -> u16 {
        let share = self.total_lag.as_micros() * 1000 / u128::from(now.as_micros().max(1));
        u16::try_from(share.min(1000)).unwrap_or(1000)
    }
}
