//! Decides when a running step has lost its purpose.

use grapevine_control::rollout::participant::Verdict;
use grapevine_control::wire::deploy_state::TrialRelease;
use shared::wire::deployment::Release;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Goal, Host, Wanted};

/// Why a release is being started or checked.
#[derive(Debug)]
pub(super) enum Purpose {
    Version,
    Trial {
        trial: TrialRelease,
        attempt: u32,
        soak_ms: u64,
    },
    /// It is the live release, whose symlink or reload is outstanding.
    Revert,
    /// There was nothing else to do with these inputs.
    Watch(Box<Wanted>),
}

/// Why a step or a change has ended early.
#[derive(Debug)]
pub(super) enum Stop {
    Failed(String),
    /// No server confirmed this attempt of a trial in time.
    Expired(u32),
    /// Something else is wanted.
    Cancelled,
    /// The trial is over, and the candidate may stay until the next change.
    Decided,
}

impl From<String> for Stop {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

impl<H: Host> Sequence<H> {
    /// Returns the time until which work on `release` may continue, unless the inputs change.
    pub(super) fn allowance(&self, purpose: &Purpose, release: &Release, wanted: &Wanted) -> Result<u64, Stop> {
        let goal = wanted.version.as_ref();
        let is_cancelled = match purpose {
            Purpose::Trial { trial, attempt, .. } => return self.trial_allowance(trial, *attempt, wanted),
            Purpose::Version if self.link.leads_to(release) => {
                // A first release that fails is retried anyway, and the new definition may be the remedy.
                let is_redefined = wanted.target.as_ref().is_some_and(|target| target.health != self.target.health);
                goal.is_some_and(|it| it.content != release.content)
                    || (is_redefined && self.state.releases.live.is_none())
            }
            // The version may also have been deleted or distrusted.
            Purpose::Version => wanted.is_stopping || goal.is_none_or(|goal| goal.label(release.clone()) != *release),
            Purpose::Revert => {
                let is_untried = |goal: &Goal| goal.content != release.content && !self.has_failed(goal);
                goal.is_some_and(is_untried) || self.has_new_candidate(wanted)
            }
            Purpose::Watch(then) => {
                wanted.is_stopping
                    || (&then.target, &then.awaited) != (&wanted.target, &wanted.awaited)
                    || (&then.version, then.pushes) != (&wanted.version, wanted.pushes)
                    || (&then.participant, &then.candidate) != (&wanted.participant, &wanted.candidate)
                    || (then.orders.granted, then.orders.hold) != (wanted.orders.granted, wanted.orders.hold)
            }
        };
        if is_cancelled { Err(Stop::Cancelled) } else { Ok(u64::MAX) }
    }

    pub(super) fn has_new_candidate(&self, wanted: &Wanted) -> bool {
        wanted.candidate.is_some() && wanted.participant.rollout() > self.participation.rollout()
    }

    fn trial_allowance(&self, trial: &TrialRelease, attempt: u32, wanted: &Wanted) -> Result<u64, Stop> {
        let latest = wanted.latest.as_ref().filter(|latest| latest.file == trial.release.file);
        let now_ms = self.host.now_ms();
        let is_linked = self.link.leads_to(&trial.release);
        let is_over = latest.is_some_and(|latest| latest.version > trial.base);
        let is_held = wanted.orders.hold.max(self.state.hold).is_held;
        let is_working = is_linked && self.passed_ms.is_some();
        // Leaving a candidate that works is another change, which needs a turn.
        let end = if is_working { Stop::Decided } else { Stop::Cancelled };
        match wanted.participant.verdict(trial.rollout, attempt, now_ms) {
            Verdict::Replaced(until_ms) if is_linked && !is_working && now_ms < until_ms => Ok(until_ms),
            Verdict::MovedOn | Verdict::Replaced(_) | Verdict::Aborted => Err(end),
            _ if is_over || (is_held && is_working) => Err(end),
            _ if is_held && !is_linked => Err(Stop::Expired(attempt)),
            Verdict::Confirmed if is_working => Err(Stop::Decided),
            // The server confirms the trial of a machine that is held, which finishes a change that it has begun.
            Verdict::Confirmed => {
                if is_linked {
                    Ok(u64::MAX)
                } else {
                    Err(Stop::Expired(attempt))
                }
            }
            Verdict::Expired => Err(Stop::Expired(attempt)),
            _ if wanted.is_stopping => {
                Err(Stop::Failed("the peer stopped during its trial, or the deployment was removed".to_owned()))
            }
            Verdict::Until(deadline_ms) => Ok(deadline_ms),
        }
    }

    /// Waits until `end_ms`, but only while work on `release` may continue.
    pub(super) async fn wait(&self, purpose: &Purpose, release: &Release, end_ms: u64) -> Result<(), Stop> {
        loop {
            let wanted = self.host.wanted();
            let until_ms = self.allowance(purpose, release, &wanted)?;
            if self.host.now_ms() >= end_ms {
                return Ok(());
            }
            self.host.changed(wanted.revision, until_ms.min(end_ms)).await;
        }
    }

    /// Fails unless work on `release` may continue.
    pub(super) fn proceed(&self, purpose: &Purpose, release: &Release) -> Result<(), Stop> {
        self.allowance(purpose, release, &self.host.wanted()).map(drop)
    }
}
