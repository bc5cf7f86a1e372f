//! Decides when a running step has lost its purpose.

use grapevine_control::rollout::participant::Verdict;
use grapevine_control::wire::deploy_state::{Soak, TrialRelease};
use shared::wire::deployment::Release;

use crate::deploy::sequence::host::{Goal, Host, Wanted};
use crate::deploy::sequence::{Id, Member, Sequence};

/// The move of one deployment to a release.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) id: Id,
    pub(super) release: Release,
    pub(super) purpose: Purpose,
}

#[derive(Debug)]
pub(super) enum Purpose {
    Version,
    Trial(TrialRelease, Soak),
    /// It is the live release, whose symlink or reload is outstanding.
    Revert,
}

/// Why a step or a change has ended early.
#[derive(Debug)]
pub(super) enum Stop {
    Failed(String),
    /// No server confirmed this attempt of a trial in time.
    Expired(u32),
    /// Something else is wanted.
    Cancelled,
    /// The peer is stopping before a trial's candidate is linked. Its next run may use the same grant.
    Interrupted,
}

impl From<String> for Stop {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

impl<H: Host> Member<H> {
    /// Returns whether there is more urgent work than a routine health check.
    fn has_news(&self) -> bool {
        let then = &self.seen;
        let now = self.host.wanted();
        now.is_stopping
            || now.is_outdated
            || (&then.version, then.pushes, &then.awaited) != (&now.version, now.pushes, &now.awaited)
            || (then.unstored != now.unstored && self.wanted().version.is_some())
            || (&then.participant, &then.candidate) != (&now.participant, &now.candidate)
            || (then.orders.granted, then.orders.hold) != (now.orders.granted, now.orders.hold)
    }

    /// Returns whether it has content that has just arrived, or a first version that it has yet to try.
    fn may_have_remedy(&self) -> bool {
        let now = self.host.wanted();
        let is_new = (&self.seen.version, &self.seen.candidate) != (&now.version, &now.candidate);
        let is_first = self.linked().is_none() && self.pursuit.outcome.is_none() && now.awaited.is_none();
        self.target.removal.is_none() && now.version.is_some() && (is_new || is_first)
    }

    pub(super) fn has_new_candidate(&self, wanted: &Wanted) -> bool {
        wanted.candidate.is_some() && wanted.participant.rollout() > self.participation.rollout()
    }

    /// Applies until the candidate has passed its first health check.
    fn trial_allowance(&self, trial: &TrialRelease, attempt: u32, wanted: &Wanted) -> Result<u64, Stop> {
        let latest = wanted.latest.as_ref().filter(|latest| latest.file == trial.release.file);
        let now_ms = self.host.now_ms();
        let is_linked = self.link.leads_to(&trial.release);
        let is_over = latest.is_some_and(|latest| latest.version > trial.base);
        let is_held = wanted.orders.hold.max(self.state.hold).is_held;
        match wanted.participant.verdict(trial.rollout, attempt, now_ms) {
            Verdict::Replaced(until_ms) if is_linked && now_ms < until_ms => Ok(until_ms),
            Verdict::MovedOn | Verdict::Replaced(_) | Verdict::Aborted => Err(Stop::Cancelled),
            _ if is_over => Err(Stop::Cancelled),
            // The server confirms the trial of a machine that is held, which finishes a change that it has begun.
            Verdict::Confirmed if is_linked => Ok(u64::MAX),
            Verdict::Confirmed | Verdict::Expired => Err(Stop::Expired(attempt)),
            _ if is_held && !is_linked => Err(Stop::Expired(attempt)),
            _ if wanted.is_stopping && !is_linked => Err(Stop::Interrupted),
            Verdict::Until(deadline_ms) => Ok(deadline_ms),
        }
    }
}

impl<H: Host> Sequence<H> {
    /// Returns the time until which `change`, or else a routine health check, may continue unless the inputs change.
    fn allowance(&self, change: Option<&Change>) -> Result<u64, Stop> {
        let Some(Change { id, release, purpose }) = change else {
            let until_ms = self.members.iter().map(Member::lease_end_ms).fold(u64::MAX, u64::min);
            let is_last_chance = self.members.iter().any(|it| it.state.must_undrain && it.host.wanted().is_stopping);
            let is_cancelled =
                self.now_ms() >= until_ms || (!is_last_chance && self.members.iter().any(Member::has_news));
            return if is_cancelled { Err(Stop::Cancelled) } else { Ok(until_ms) };
        };
        let member = &self[*id];
        let wanted = member.wanted();
        let goal = if member.target.removal.is_none() { wanted.version.as_ref() } else { None };
        let is_cancelled = match purpose {
            Purpose::Trial(trial, soak) => return member.trial_allowance(trial, soak.attempt, &wanted),
            Purpose::Version if member.link.leads_to(release) => {
                // A first start that fails is retried anyway, and another definition or name may be the remedy.
                let may_be_helped = || wanted.is_outdated || self.others(*id).any(Member::may_have_remedy);
                goal.is_some_and(|it| it.content != release.content) || (!self.has_started(*id) && may_be_helped())
            }
            // The version may also have been deleted or distrusted.
            Purpose::Version => wanted.is_stopping || goal.is_none_or(|goal| goal.label(release.clone()) != *release),
            Purpose::Revert => {
                let is_untried = |goal: &Goal| goal.content != release.content && !member.has_failed(goal);
                goal.is_some_and(is_untried) || member.has_new_candidate(&wanted) || member.can_repair()
            }
        };
        if is_cancelled { Err(Stop::Cancelled) } else { Ok(u64::MAX) }
    }

    pub(super) fn others(&self, id: Id) -> impl Iterator<Item = &Member<H>> {
        self.ids().filter(move |other| *other != id).map(|other| &self[other])
    }

    /// Waits until `end_ms`, but only while the work may continue.
    pub(super) async fn wait(&self, change: Option<&Change>, end_ms: u64) -> Result<(), Stop> {
        loop {
            let revisions: Vec<_> = self.members.iter().map(|member| member.host.wanted().revision).collect();
            let until_ms = self.allowance(change)?;
            if self.now_ms() >= end_ms {
                return Ok(());
            }
            self.changed(&revisions, until_ms.min(end_ms)).await;
        }
    }

    /// Fails unless the work may continue.
    pub(super) fn proceed(&self, change: Option<&Change>) -> Result<(), Stop> {
        self.allowance(change).map(drop)
    }
}
