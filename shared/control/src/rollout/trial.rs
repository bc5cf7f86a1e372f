//! The server's state transitions for one machine in a rollout.

use crate::wire::rollout::{Lease, Trial, TrialState};
use crate::wire::trial::{Failure, Progress};

/// Time after which a machine that no server hears is gone. Covers a short restart and a reconnection.
const SILENCE_MS: u64 = 12_000;
/// Allowance for a grant or a report to travel. A status connection that is slower is closed.
pub(super) const TRANSIT_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// Its peer has shut down cleanly, between two changes.
    Stopped,
    /// It is held, or may not read the name.
    Excused,
    /// It does not run the name's service, according to reports that may be older than another host's.
    OutOfService,
    /// It is excused, but has not confirmed that, and may be finishing a change.
    Halting,
    Forgotten,
}

impl Trial {
    pub(super) fn new(name: &str, is_canary: bool, now_ms: u64) -> Self {
        Self {
            name: name.to_owned(),
            is_canary,
            zone: None,
            state: TrialState::Preparing,
            attempt: 0,
            is_heard: true,
            is_away: false,
            heard_ms: now_ms,
            budget_ms: 0,
            is_excused: false,
            is_slotless: false,
            stage: None,
            soaking_ms: None,
        }
    }

    pub(crate) fn is_present(&self, now_ms: u64) -> bool {
        !self.is_away && (self.is_heard || now_ms.saturating_sub(self.heard_ms) <= SILENCE_MS)
    }

    /// Returns whether the machine has passed its trial, and is still part of the rollout.
    pub(super) fn is_confirmed(&self) -> bool {
        self.state == TrialState::Confirmed && !self.is_away
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, TrialState::Preparing | TrialState::Ready)
    }

    pub fn may_run_candidate(&self) -> bool {
        matches!(
            self.state,
            TrialState::Trying(_) | TrialState::Confirmed | TrialState::Failed { is_reverted: false, .. }
        )
    }

    /// Returns whether `progress`, the machine's current report, shows a recent pass of this trial's health check.
    pub fn is_passing(&self, progress: Option<&Progress>) -> bool {
        progress == Some(&Progress::Healthy { attempt: self.attempt })
    }

    pub fn failure(&self) -> Option<&str> {
        if let TrialState::Failed { reason, .. } = &self.state { Some(reason) } else { None }
    }

    pub(super) fn is_in_progress(&self) -> bool {
        self.lease().is_some()
    }

    pub(super) fn lease(&self) -> Option<Lease> {
        match self.state {
            TrialState::Trying(lease) => Some(lease),
            TrialState::Failed { lease, .. } => lease,
            TrialState::Preparing | TrialState::Ready | TrialState::Confirmed | TrialState::Reverted => None,
        }
    }

    pub(super) fn grant(&mut self, soak_ms: u64, now_ms: u64) {
        self.begin_lease(soak_ms, now_ms);
        self.attempt += 1;
        self.is_excused = false;
        self.soaking_ms = None;
    }

    fn begin_lease(&mut self, soak_ms: u64, now_ms: u64) {
        let deadline_ms = now_ms.saturating_add(self.budget_ms).saturating_add(soak_ms + TRANSIT_MS);
        let end_ms = deadline_ms.saturating_add(self.budget_ms).saturating_add(TRANSIT_MS);
        self.state = TrialState::Trying(Lease { deadline_ms, end_ms });
    }

    /// Returns from when every host's reports of the machine are newer than its grant, if it has one.
    pub(super) fn reported_ms(&self, soak_ms: u64) -> Option<u64> {
        Some(self.lease()?.deadline_ms.saturating_sub(self.budget_ms).saturating_sub(soak_ms))
    }

    /// Extends the lease at its deadline.
    pub(super) fn renew(&mut self, soak_ms: u64, now_ms: u64) {
        if self.lease().is_some_and(|lease| now_ms >= lease.deadline_ms) {
            self.begin_lease(soak_ms, now_ms);
        }
    }

    /// Takes the machine out of the rollout, unless it has stopped during its trial, which a bad release can cause.
    pub(super) fn leave(&mut self, absence: Absence) {
        match &mut self.state {
            // It may keep the candidate. If it returns without it, it gets another trial.
            TrialState::Trying(_) | TrialState::Confirmed if absence != Absence::Stopped => {
                self.state = TrialState::Confirmed;
                self.is_excused = true;
            }
            TrialState::Trying(_) => return,
            TrialState::Failed { lease, .. } if absence != Absence::Stopped => *lease = None,
            TrialState::Preparing
            | TrialState::Ready
            | TrialState::Confirmed
            | TrialState::Failed { .. }
            | TrialState::Reverted => {}
        }
        self.is_away = true;
        self.is_heard = false;
    }

    /// Applies a report. Hosts may hold reports of different ages, so a report never moves a trial backwards.
    pub(super) fn observe(&mut self, progress: &Progress, is_open: bool) {
        match (progress, &mut self.state) {
            (Progress::Failed(failure), _) => self.observe_failure(failure, is_open),
            (Progress::Ready { budget_ms }, TrialState::Preparing) => {
                self.budget_ms = *budget_ms;
                self.state = TrialState::Ready;
            }
            // Also after an abort: trials beyond a stricter limit would each wait for the other's slot in order to revert.
            (Progress::Healthy { attempt }, TrialState::Trying(_)) if *attempt == self.attempt => {
                self.state = TrialState::Confirmed;
            }
            (Progress::Ended, TrialState::Failed { is_reverted, lease, .. }) => {
                *is_reverted = true;
                *lease = None;
            }
            // For example, the server was restored from a backup, and the machine remembers an abort.
            (Progress::Ended, _) if is_open => {
                self.state =
                    TrialState::Failed { reason: "it left the rollout".to_owned(), is_reverted: true, lease: None };
            }
            (Progress::Ended, TrialState::Trying(_) | TrialState::Confirmed) => self.state = TrialState::Reverted,
            _ => {}
        }
    }

    fn observe_failure(&mut self, Failure { is_reverted, expired, reason }: &Failure, is_open: bool) {
        let lease = self.lease().filter(|_| !is_reverted);
        match (&self.state, expired) {
            (_, Some(attempt)) if *attempt != self.attempt || self.is_waiting() => {}
            (TrialState::Failed { is_reverted: true, .. }, _) if !is_reverted => {}
            (TrialState::Trying(_) | TrialState::Confirmed, Some(_)) if self.is_excused && is_open => {
                if *is_reverted {
                    self.state = TrialState::Ready;
                }
            }
            _ => self.state = TrialState::Failed { reason: reason.clone(), is_reverted: *is_reverted, lease },
        }
    }

    /// Counts silence as failure, and ends the trial of a machine that must have reverted.
    pub(super) fn expire(&mut self, now_ms: u64) {
        let reason = match self.state {
            TrialState::Failed { ref mut lease, .. } => {
                *lease = lease.filter(|lease| now_ms < lease.end_ms);
                return;
            }
            TrialState::Trying(_) | TrialState::Confirmed if !self.is_away && !self.is_present(now_ms) => {
                "it stopped reporting while it ran the candidate"
            }
            // The grant may never have arrived.
            TrialState::Trying(lease) if now_ms >= lease.end_ms && self.is_excused => {
                return self.state = TrialState::Ready;
            }
            TrialState::Trying(lease) if now_ms >= lease.end_ms => "it did not finish its trial in time",
            TrialState::Preparing
            | TrialState::Ready
            | TrialState::Trying(_)
            | TrialState::Confirmed
            | TrialState::Reverted => return,
        };
        self.state = TrialState::Failed { reason: reason.to_owned(), is_reverted: false, lease: self.lease() };
    }

    /// Discounts the time since `stopped_ms`, in which no server ran.
    pub(super) fn excuse(&mut self, stopped_ms: u64, now_ms: u64) {
        if self.is_present(stopped_ms) {
            self.heard_ms = now_ms;
        }
        self.is_excused = true;
    }
}
