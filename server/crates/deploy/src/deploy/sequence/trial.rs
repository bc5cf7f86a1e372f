//! Takes part in staged rollouts: prepares a candidate, tries it in its turn, and keeps or leaves it.
//!
//! The live release in the state stays the one to return to until the candidate is promoted.

use grapevine_base::names::QualifiedName;
use grapevine_control::rollout::participant::Verdict;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::{FailedTrial, Soak, State, TrialRelease, TrialStep};
use grapevine_control::wire::trial::{Candidate, Failure, Progress, RolloutId, TrialReport};
use grapevine_control::wire::turn::Need;
use shared::format::truncated;
use shared::ids::FileId;
use shared::wire::status::MAX_TEXT_BYTES;
use tracing::{info, warn};

use crate::deploy::sequence::guard::{Change, Purpose, Stop};
use crate::deploy::sequence::host::{Goal, Host, Prepared, Wanted};
use crate::deploy::sequence::{Id, Member, Sequence};

/// Pause after a failure of `drain` that has kept a withdrawn candidate in place.
const DRAIN_RETRY_MS: u64 = 10_000;

/// The deployment's part in the latest rollout that it knows.
#[derive(Debug, Default)]
pub(super) struct Participation {
    pub(super) report: Option<TrialReport>,
    last_attempt: u32,
    /// When that attempt began.
    pub(super) began_ms: u64,
    /// The attempt whose grant allows a revert without a turn, and demands one at its deadline.
    pub(super) lease: Option<u32>,
    /// Set from the first pass of a soak until its end.
    pub(super) soak_end_ms: Option<u64>,
    /// The name for which the prepared candidate waits.
    pub(super) awaited: Option<QualifiedName>,
    /// Whether it will not try the candidate again.
    pub(super) has_left: bool,
    /// Whether the running candidate has been withdrawn. A later rollout does not change that.
    pub(super) must_revert: bool,
    /// When to run `drain` again for that revert.
    pub(super) drain_due_ms: u64,
}

impl Participation {
    fn new(file: &FileId, rollout: RolloutId, progress: Progress) -> Self {
        Self { report: Some(TrialReport { file: file.clone(), rollout, progress }), ..Self::default() }
    }

    pub(super) fn rollout(&self) -> RolloutId {
        self.report.as_ref().map_or(0, |report| report.rollout)
    }

    fn progress(&self) -> Option<&Progress> {
        self.report.as_ref().map(|report| &report.progress)
    }

    fn set_progress(&mut self, progress: Progress) {
        if let Some(report) = &mut self.report {
            report.progress = progress;
        }
    }

    /// Makes a soak begin again at the next pass. It may then outlast its grant.
    pub(super) fn interrupt_soak(&mut self) {
        self.lease = None;
        self.soak_end_ms = None;
    }
}

impl<H: Host> Member<H> {
    /// Takes up the trial of an earlier sequence.
    pub(super) fn recall_trial(&mut self) {
        if let Some(TrialRelease { rollout, release, step, soak, .. }) = &self.state.trial {
            let progress = match *step {
                TrialStep::Confirmed { attempt } => Progress::Healthy { attempt },
                TrialStep::Unpacked | TrialStep::Trying => {
                    Progress::Trying { attempt: soak.map_or(0, |it| it.attempt) }
                }
            };
            self.participation = Participation::new(&release.file, *rollout, progress);
        } else if let Some(FailedTrial { rollout, rejection, .. }) = &self.state.failed_trial {
            let participation = Participation::new(&rejection.file, *rollout, failure(&rejection.message, None));
            self.participation = Participation { has_left: true, ..participation };
        }
    }

    /// Counts a check that began at `passed_ms` towards the soak. Without one, the soak begins again.
    pub(super) async fn advance_soak(&mut self, passed_ms: Option<u64>) {
        let soaking = self.state.trial.as_ref().filter(|trial| trial.step == TrialStep::Trying);
        let Some((Soak { attempt, duration_ms }, passed_ms)) = soaking.and_then(|trial| trial.soak).zip(passed_ms)
        else {
            return self.participation.soak_end_ms = None;
        };
        let first_ms = if duration_ms == 0 { passed_ms } else { self.host.now_ms().saturating_add(duration_ms) };
        if passed_ms >= *self.participation.soak_end_ms.get_or_insert(first_ms) {
            // Saved first, because the server may promote the candidate as soon as it hears of this.
            self.amend(|state| state.trial.iter_mut().for_each(|it| it.step = TrialStep::Confirmed { attempt })).await;
            self.participation.soak_end_ms = None;
            if self.is_on_own_candidate() {
                self.participation.set_progress(Progress::Healthy { attempt });
            }
        }
    }

    fn lease_verdict(&self) -> Option<Verdict> {
        let (trial, attempt) = self.state.trial.as_ref().zip(self.participation.lease)?;
        Some(self.host.wanted().participant.verdict(trial.rollout, attempt, self.host.now_ms()))
    }

    /// Returns when the candidate must be left, unless a server confirms its trial first.
    pub(super) fn lease_end_ms(&self) -> u64 {
        match self.lease_verdict() {
            Some(Verdict::Until(deadline_ms)) => deadline_ms,
            Some(Verdict::Expired) => 0,
            Some(_) | None => u64::MAX,
        }
    }

    /// Returns whether the machine runs the candidate of the rollout that it reports on.
    fn is_on_own_candidate(&self) -> bool {
        self.state.trial.as_ref().is_some_and(|trial| trial.rollout == self.participation.rollout())
    }

    pub(super) fn is_offered(&self, goal: &Goal) -> bool {
        self.host.wanted().candidate.is_some_and(|candidate| candidate.as_ref() == Ok(goal))
    }

    /// Returns whether the version before the candidate has had its attempt, or cannot have one now.
    fn has_base(&self, candidate: &Candidate, wanted: &Wanted) -> bool {
        let latest = wanted.latest.as_ref().filter(|it| it.file == candidate.update.file);
        let is_handled = self.pursuit.outcome.as_ref().map(|outcome| &outcome.update) == latest;
        latest.is_some_and(|it| it.version == candidate.base)
            && (is_handled || wanted.is_stalled || self.pursuit.is_waiting)
            && !(wanted.is_stopping || wanted.is_outdated)
    }

    /// Gives up the rollout that the machine reports on. After an expiry, it may get another grant.
    fn end_participation(&mut self, stop: &Stop) {
        let (reason, expired) = match stop {
            Stop::Failed(reason) => (Some(reason.as_str()), None),
            Stop::Expired(attempt) => (Some("no server confirmed its trial in time"), Some(*attempt)),
            Stop::Cancelled => (None, None),
            Stop::Interrupted => return,
        };
        let headline = reason.map_or("the rollout has ended", headline);
        warn!("[Deploy] leaving the candidate for {}: {headline}", self.target.deployment.name);
        self.participation.has_left = expired.is_none();
        if let Some(reason) = reason {
            self.participation.set_progress(failure(reason, expired));
        }
    }
}

impl<H: Host> Sequence<H> {
    /// Promotes or reverts the running candidate, if its time has come. Other content replaces it directly.
    pub(super) async fn settle_trial(&mut self, id: Id) {
        let (Some(trial), Ok(())) = (self[id].state.trial.clone(), &self[id].loaded) else { return };
        if trial.step == TrialStep::Trying && trial.soak.is_none() {
            return self.leave_candidate(id, &Stop::Failed("the peer restarted during its trial".to_owned())).await;
        }
        let member = &mut self[id];
        let Wanted { latest, is_stalled, version, participant, .. } = member.host.wanted();
        let is_over = latest.as_ref().is_some_and(|it| it.file == trial.release.file && it.version > trial.base);
        match (member.lease_verdict(), member.participation.lease) {
            (Some(Verdict::Expired), Some(attempt)) if !is_over => {
                return self.leave_candidate(id, &Stop::Expired(attempt)).await;
            }
            (Some(Verdict::Until(_)), _) if !is_over => {}
            // Leaving a candidate that works is another change, which needs a turn.
            _ => member.participation.lease = None,
        }
        let newer = version.filter(|goal| goal.update.file != trial.release.file || goal.update.version > trial.base);
        let is_linked = member.link.leads_to(&trial.release);
        let is_promoted =
            |goal: &&Goal| is_linked && goal.content == trial.release.content && member.target.removal.is_none();
        if let Some(goal) = newer.as_ref().filter(is_promoted) {
            member.participation.has_left |= member.is_on_own_candidate();
            member.participation.must_revert = false;
            self.accept(id, goal.label(trial.release)).await;
            self[id].pursuit.restart();
            return self.note_return(id);
        }
        let is_stranded =
            is_stalled && latest.is_some_and(|it| it.version > trial.base && it.content != Some(trial.release.content));
        member.participation.must_revert |= participant.withdraws(trial.rollout, trial.base);
        let must_revert = match newer {
            Some(goal) if member.target.removal.is_none() => {
                // The name that the version waits for may be failing only because of this candidate.
                let is_in_the_way = member.pursuit.awaited.is_some() && member.health > Health::Unknown;
                member.has_failed(&goal)
                    || is_in_the_way
                    || member.state.releases.live.as_ref().is_some_and(|it| it.content == goal.content)
            }
            _ => is_stranded || member.participation.must_revert,
        };
        let is_due = (must_revert || !is_linked) && member.host.now_ms() >= member.participation.drain_due_ms;
        if !is_due || !self.take_turn(id).await {
            return;
        }
        self.publish();
        match self.drain(id, &trial.release).await {
            Err(message) if self[id].health <= Health::Unknown => {
                warn!("[Deploy] {} stays on the candidate: {}", self[id].target.name(), headline(&message));
                self[id].participation.drain_due_ms = self.now_ms() + DRAIN_RETRY_MS;
                self[id].pursuit.fail(message);
            }
            _ if is_linked => self.leave_candidate(id, &Stop::Cancelled).await,
            _ => self.leave_candidate(id, &Stop::Failed("the symlink was changed during the rollout".to_owned())).await,
        }
    }

    /// Takes the next steps in the name's rollout.
    pub(super) async fn follow_offer(&mut self, id: Id) {
        let member = &mut self[id];
        let wanted = member.host.wanted();
        member.participation.awaited = None;
        let participant = &wanted.participant;
        let rollout = participant.rollout();
        if rollout > member.participation.rollout()
            && let Some(file) = participant.file()
        {
            let must_revert = member.participation.must_revert;
            member.participation =
                Participation { must_revert, ..Participation::new(file, rollout, Progress::Preparing) };
        }
        let is_current = rollout == member.participation.rollout() && !member.is_on_own_candidate();
        member.participation.has_left |= is_current && !participant.is_open(rollout);
        self.note_return(id);
        let member = &mut self[id];
        let Some(candidate) = participant.candidate().filter(|_| is_current && !member.participation.has_left) else {
            if member.prepared.is_some() && !member.pursuit.is_waiting {
                member.discard_prepared();
            }
            return;
        };
        let has_failed = |attempt: &u32| match member.participation.progress() {
            Some(Progress::Failed(failure)) => failure.expired.is_none_or(|expired| expired >= *attempt),
            _ => false,
        };
        if let Some(attempt) = participant.confirmed_attempt().filter(|attempt| !has_failed(attempt)) {
            // For example, the server was restored from a backup. It may grant another attempt.
            member.participation.last_attempt = attempt;
            member.participation.set_progress(failure("it no longer runs the candidate", Some(attempt)));
            self.note_return(id);
        }
        let member = &self[id];
        let result = match (member.loaded.clone(), &wanted.candidate) {
            (Err(message), _) => Err(Stop::Failed(message)),
            (_, Some(Err(message))) => Err(Stop::Failed(message.clone())),
            (_, Some(Ok(goal))) if member.has_base(candidate, &wanted) => self.try_candidate(id, candidate, goal).await,
            _ => Ok(()),
        };
        match result {
            Ok(()) => {}
            Err(stop) if self[id].is_on_own_candidate() => self.leave_candidate(id, &stop).await,
            Err(stop) => {
                self[id].end_participation(&stop);
                self.note_return(id);
            }
        }
    }

    /// Prepares the candidate, and changes to it if it has a grant.
    async fn try_candidate(&mut self, id: Id, candidate: &Candidate, goal: &Goal) -> Result<(), Stop> {
        if self[id].prepared.as_ref().is_none_or(|prepared| prepared.goal != *goal) {
            self.publish_one(id);
        }
        let budget_ms = self.budget_ms();
        let missing = self.missing(id).pop();
        // The server withdraws the grant of a name that is moving to another path.
        let is_moving = !self.twins(id).is_empty();
        let member = &mut self[id];
        if let Err(message) = member.prepare(goal).await {
            // Its blob may have been set aside, to be downloaded again.
            return if member.is_offered(goal) { Err(message.into()) } else { Ok(()) };
        }
        if member.state.failed_trial.is_some() {
            member.save(State { failed_trial: None, ..member.state.clone() }).await?;
        }
        member.remember_orders().await;
        let Wanted { participant, awaited, .. } = member.host.wanted();
        let last_attempt = member.participation.last_attempt;
        // A machine that has a grant must use it, or the trial would fail.
        let grant = participant.grant(candidate.rollout, last_attempt, member.host.now_ms());
        let Some(grant) = grant.filter(|_| missing.is_none() && !is_moving) else {
            member.participation.awaited = missing.or(awaited);
            if last_attempt == 0 {
                let is_ready = member.participation.awaited.is_none();
                member.participation.set_progress(if is_ready {
                    Progress::Ready { budget_ms }
                } else {
                    Progress::Preparing
                });
            }
            return Ok(());
        };
        member.participation.last_attempt = grant.attempt;
        member.participation.began_ms = member.host.now_ms();
        member.participation.set_progress(Progress::Trying { attempt: grant.attempt });
        info!("[Deploy] trying the candidate for {}", member.target.deployment.name);
        self.seize_turn(id);
        self.publish_one(id);
        let Prepared { release, unpacked, .. } = self[id].take_prepared(goal, true).await?;
        let Candidate { rollout, base, .. } = *candidate;
        let trial = TrialRelease { rollout, base, release: release.clone(), step: TrialStep::Trying, soak: None };
        let purpose = Purpose::Trial(trial, Soak { attempt: grant.attempt, duration_ms: grant.soak_ms });
        self.change(&Change { id, release, purpose }, Some(&unpacked)).await
    }

    /// Notes that the deployment no longer runs a candidate that it has failed or left, once that is so.
    fn note_return(&mut self, id: Id) {
        // A machine whose turn has failed cannot take another, so its trial lasts until it is undrained, or down.
        let is_out = self[id].state.must_undrain
            && matches!(self[id].turn.claim.need, Need::Failed(_))
            && self.awaits_undrain()
            && self.is_up();
        let member = &mut self[id];
        let is_astray = member.state.releases.previous.as_ref().is_some_and(|failed| member.link.leads_to(failed));
        let has_left = member.participation.has_left;
        let progress = match member.participation.progress() {
            _ if is_astray || is_out || member.is_on_own_candidate() => return,
            // The server ignores an expiry once it has granted another attempt.
            Some(Progress::Failed(Failure { expired: Some(_), .. })) if has_left => Progress::Ended,
            Some(Progress::Failed(failure)) => Progress::Failed(Failure { is_reverted: true, ..failure.clone() }),
            Some(_) if has_left => Progress::Ended,
            Some(_) | None => return,
        };
        member.participation.set_progress(progress);
    }

    /// Returns from the running candidate to the live release, at once.
    pub(super) async fn leave_candidate(&mut self, id: Id, stop: &Stop) {
        let member = &mut self[id];
        let Some(TrialRelease { rollout, release, .. }) = member.state.trial.clone() else { return };
        if member.is_on_own_candidate() {
            member.end_participation(stop);
        }
        let rejection = if let Stop::Failed(reason) = stop { Some(member.reject(&release, reason)) } else { None };
        let failed_trial = rejection.map(|rejection| FailedTrial { rollout, content: release.content, rejection });
        member.participation.must_revert = false;
        let state = State { failed_trial, ..member.state.clone() };
        self.revert(id, release, state).await;
        self[id].pursuit.restart();
        self.note_return(id);
    }
}

pub(super) fn headline(message: &str) -> &str {
    truncated(message.lines().next().unwrap_or_default(), MAX_TEXT_BYTES)
}

fn failure(reason: &str, expired: Option<u32>) -> Progress {
    Progress::Failed(Failure { is_reverted: false, expired, reason: truncated(reason, MAX_TEXT_BYTES).to_owned() })
}
