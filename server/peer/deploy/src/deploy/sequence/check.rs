//! The state of one health check. Each service has one.

use std::fmt;

use futures_util::future::BoxFuture;
use grapevine_control::wire::deploy_report::Health;
use parking_lot::Mutex;

use crate::deploy::sequence::host::Fault;
use crate::deploy::sequence::planner::{Found, Id};

/// The previous pass stops counting when a check has run for this long, and for twice as long as the previous one.
const OVERDUE_MS: u64 = 5000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CheckId(pub(super) usize);

#[derive(Debug, Default)]
pub(crate) struct Check {
    pub(super) members: Vec<Id>,
    pub(super) record: Record,
    /// The result that the machine reports.
    pub(super) health: Health,
    pub(super) found: Found,
    /// Why the latest run has failed, even if that does not count yet.
    pub(super) error: Option<String>,
    /// Whether the current change depends on it. An untouched service that was already failing decides nothing.
    pub(super) decides: bool,
    /// Until when a failure is only a reason to check again.
    pub(super) patience_ms: u64,
    /// When its latest run began and ended. `None` makes the next one due.
    pub(super) latest_ms: Option<(u64, u64)>,
    /// When the first run without a result began. Cancelling a run must not renew a pass.
    pub(super) unanswered_since_ms: Option<u64>,
    pub(super) took_ms: u64,
    /// Whether the latest `health` has run into its timeout. The service then answers none of its open connections either.
    pub(super) is_hung: bool,
    /// The first and the latest of its consecutive results that show a service without users.
    pub(super) down_ms: Option<(u64, u64)>,
    pub(super) run: Option<Run>,
}

/// The stored fingerprints of a check: `passed_check` and `proven_check`.
#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    pub(super) passed: Option<String>,
    pub(super) proven: Option<String>,
}

/// The results of `health`, and of `ready` if it has run.
pub(super) type Results = (Result<(), Fault>, Option<Result<(), Fault>>);

pub(super) struct Run {
    pub(super) results: Mutex<BoxFuture<'static, Results>>,
    pub(super) started_ms: u64,
    pub(super) watched_ms: u64,
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").finish_non_exhaustive()
    }
}

impl Check {
    /// Kills any run, and makes the next one due.
    pub(super) fn restart(&mut self) {
        self.run = None;
        self.latest_ms = None;
    }

    /// Like [`Self::restart`], but earlier runs no longer count either.
    pub(super) fn forget(&mut self) {
        self.restart();
        self.health = Health::Unknown;
        self.found = Found::Nothing;
        self.error = None;
        self.unanswered_since_ms = None;
        self.down_ms = None;
    }

    /// Makes an earlier pass stop counting.
    pub(super) fn doubt(&mut self) {
        self.health = self.health.clone().max(Health::Unknown);
    }

    pub(super) fn is_overdue(&self, now_ms: u64) -> bool {
        self.unanswered_since_ms.is_some_and(|since_ms| now_ms >= since_ms + OVERDUE_MS.max(2 * self.took_ms))
    }
}
