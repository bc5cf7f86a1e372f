//! The wait of `push` and `rollback`, and the verdict that sets their exit status.

use std::str::FromStr;
use std::time::Duration;

use shared::format::counted;
use shared::wire::fleet::{RolloutCounts, RolloutOut};
use shared::wire::rest::FileOut;
use tokio::time::Instant;
use tracing::warn;

use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::publish::Session;
use crate::publish::progress::Progress;
use crate::status::Incomplete;
use crate::status::wait::Wait;

/// A poll ends sooner if the rollout completes.
const POLL: Duration = Duration::from_millis(500);
/// How long failures must persist before they end a wait. Machines retry twice in this time.
const FAILURE_GRACE: Duration = Duration::from_secs(4);

/// How many of the expected machines must be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quorum {
    /// In hundredths of a percent.
    Share(u32),
    Machines(u32),
}

/// `--min` cannot be met unless more machines join. Internal.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("--min {required} cannot be met with {} expected", counted((*expected).into(), "machine"))]
pub struct TooFewMachines {
    required: u32,
    expected: u32,
}

impl Quorum {
    pub const ALL: Self = Self::Share(10_000);

    /// Rounds up, and is never zero: a rollout to no machine is not a success.
    fn required(self, expected: u32) -> u64 {
        match self {
            Self::Share(share) => (u64::from(expected) * u64::from(share)).div_ceil(10_000).max(1),
            Self::Machines(count) => count.into(),
        }
    }

    fn is_met(self, counts: &RolloutCounts) -> bool {
        u64::from(counts.done) >= self.required(counts.expected)
    }

    /// Returns whether the quorum cannot be met unless a failed machine recovers.
    fn is_blocked(self, counts: &RolloutCounts) -> bool {
        counts.failed > 0 && u64::from(counts.expected.saturating_sub(counts.failed)) < self.required(counts.expected)
    }

    /// Returns an error if the quorum needs more machines than are expected. Internal.
    #[doc(hidden)]
    pub fn shortfall(self, counts: &RolloutCounts) -> Option<TooFewMachines> {
        let Self::Machines(required) = self else { return None };
        (required > counts.expected).then_some(TooFewMachines { required, expected: counts.expected })
    }

    /// Returns why a finished wait is not a success.
    pub fn verdict(self, rollout: &RolloutOut) -> Option<Incomplete> {
        match &rollout.counts {
            counts if self.is_met(counts) => None,
            _ if rollout.superseded => Some(Incomplete::Superseded),
            RolloutCounts { failed: 1.., .. } => Some(Incomplete::Failed),
            _ => Some(Incomplete::TimedOut),
        }
    }
}

impl FromStr for Quorum {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let quorum = match text.trim().strip_suffix('%') {
            None => text.trim().parse().ok().filter(|count| *count > 0).map(Self::Machines),
            Some(percent) => {
                let (whole, fraction) = percent.trim().split_once('.').unwrap_or((percent.trim(), ""));
                let share = format!("{whole}{fraction:0<2}").parse().ok().filter(|_| fraction.len() <= 2);
                share.filter(|share| (1..=10_000).contains(share)).map(Self::Share)
            }
        };
        quorum.ok_or("expected a number of machines, or a percentage from 0.01% to 100%")
    }
}

impl Session {
    /// Follows the rollout of `file` until it meets `quorum`, has failed or is superseded, or `query.wait` has passed.
    ///
    /// # Errors
    /// Fails if a request is rejected, the file is deleted, or the server is unavailable when the wait ends.
    pub async fn wait(&self, file: &FileOut, query: RolloutQuery, quorum: Quorum) -> Result<RolloutOut, ClientError> {
        let wait = Wait::start(&self.client, query).polling(POLL);
        let unknown = unknown_rollout(file);
        let first = wait.retry(|| wait.poll(&unknown)).await?;
        if let Some(shortfall) = quorum.shortfall(&first.counts).filter(|_| !first.superseded) {
            warn!("{shortfall}; waiting for more to join");
        }
        let mut progress = Progress::new("waiting");
        let mut blocked_since = None;
        let is_decided = |RolloutOut { counts, .. }: &RolloutOut| {
            progress.set(counts.done.into(), counts.expected.into(), counts.to_string());
            // Machines in progress still get their result into the report. Those that get no turn are pending.
            let is_blocked = quorum.is_blocked(counts) && counts.fetching == 0;
            blocked_since = is_blocked.then(|| blocked_since.unwrap_or_else(Instant::now));
            quorum.is_met(counts) || blocked_since.is_some_and(|since| since.elapsed() >= FAILURE_GRACE)
        };
        wait.follow_until(first, is_decided).await
    }
}

/// The rollout to report if the version is pruned before the first poll.
fn unknown_rollout(file: &FileOut) -> RolloutOut {
    RolloutOut {
        id: file.id.clone(),
        filename: file.filename.clone(),
        owner_id: file.owner_id.clone(),
        version: file.version,
        size_bytes: file.size_bytes,
        expected: 0,
        done: 0,
        complete: false,
        superseded: false,
        counts: RolloutCounts::default(),
        machines: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_rounds_up_and_needs_a_machine() {
        for (text, expected, required) in
            [("95%", 5, 5), ("95 %", 100, 95), ("99.9%", 1000, 999), ("50%", 3, 2), ("100%", 0, 1), ("3", 2, 3)]
        {
            assert_eq!(text.parse::<Quorum>().unwrap().required(expected), required, "{text} of {expected}");
        }
        for invalid in ["", "0", "0%", "101%", "-1%", "0.95", "1.234%", "%", "all"] {
            assert!(invalid.parse::<Quorum>().is_err(), "{invalid}");
        }
    }
}
