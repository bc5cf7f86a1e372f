//! Runs the service's health checks: while a release starts, during its soak, and for as long as it stays.
//!
//! A declared service has one check. Converted tables each have their own, and their own result.

use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::wire::deploy_report::{Activity, Health};
use shared::gossip::runtime::millis;

use crate::deploy::sequence::guard::{Change, Purpose, Stop};
use crate::deploy::sequence::host::{Fault, Host};
use crate::deploy::sequence::{Id, Sequence};
use crate::deploy::target::Target;
use crate::hook::Step;

/// The pause between the checks of a service that is starting is a tenth of the time so far, within these limits.
const MIN_START_INTERVAL_MS: u64 = 10;
const MAX_START_INTERVAL_MS: u64 = 1000;
/// A soak has about this many checks, at intervals within the two limits.
const CHECKS_PER_SOAK: u64 = 10;
const MIN_SOAK_INTERVAL_MS: u64 = 200;
const CANDIDATE_INTERVAL_MS: u64 = 2000;
const LIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The previous pass stops counting when a check has run for this long, and for twice as long as the previous one.
const OVERDUE_MS: u64 = 5000;
/// How long the workers of a failed release may still answer after the first pass of the release that replaces it.
const OVERLAP_MS: u64 = 2000;

/// The deployments whose check has failed.
pub(super) type Failures = Vec<(Id, Fault)>;

impl<H: Host> Sequence<H> {
    /// Returns whether the service runs the deployment's linked release, as far as that is known.
    pub(super) fn is_checked(&self, id: Id) -> bool {
        self[id].is_active() && !self.is_superseded(id)
    }

    /// Returns whether the name is linked at its new path.
    pub(super) fn is_superseded(&self, id: Id) -> bool {
        self[id].target.removal.is_some() && self.twins(id).into_iter().any(|twin| self[twin].is_in_use())
    }

    /// Returns the deployment in whose release the check of `id` runs.
    pub(super) fn judge(&self, id: Id) -> Id {
        let first = self.family(id).next().unwrap_or(id);
        let present = self.family(id).find(|other| self[*other].is_in_use() && !self.is_superseded(*other));
        self.lead(id, |target| target.health == self[first].target.health).or(present).unwrap_or(id)
    }

    /// Returns the service's first name at the path that the service uses, if it `has_command`. The service's commands run
    /// in that release, whichever name changes.
    pub(super) fn lead(&self, id: Id, has_command: impl Fn(&Target) -> bool) -> Option<Id> {
        let name = self[self.family(id).next()?].target.name();
        let mut paths = self.family(id).filter(|other| self[*other].target.name() == name);
        paths.find(|it| self[*it].is_in_use() && !self.is_superseded(*it) && has_command(&self[*it].target))
    }

    /// Returns whether the check of `id` has never passed. A former path is judged by its service's new check.
    pub(super) fn is_unproven(&self, id: Id) -> bool {
        self[id].is_check_unproven() || (self[id].target.removal.is_some() && self[self.judge(id)].is_check_unproven())
    }

    /// Returns whether a change of `id` needs the check of `other` to pass. A table that was failing before does not count.
    pub(super) fn must_pass(&self, id: Id, other: Id) -> bool {
        id == other || self[id].target.is_declared_with(&self[other].target) || self[other].was_passing()
    }

    /// Tolerates failed checks for the timeout of `id`.
    pub(super) fn begin_start(&mut self, id: Id) {
        self.starting_until_ms = self.now_ms().saturating_add(millis(self[id].target.deployment.timeout));
    }

    /// Runs each check of `subjects` once. Fails if it was cancelled.
    async fn run_checks(&mut self, change: Option<&Change>, subjects: &[Id]) -> Result<Failures, Stop> {
        let started_ms = self.now_ms();
        let overdue_ms = *self.unanswered_since_ms.get_or_insert(started_ms) + OVERDUE_MS.max(2 * self.health_took_ms);
        let mut is_overdue = false;
        let mut judges: Vec<_> = subjects.iter().map(|id| self.judge(*id)).collect();
        judges.sort_by_key(|judge| judge.0);
        judges.dedup();
        let mut failures = Vec::new();
        for judge in judges {
            let Some(release) = self[judge].linked() else { continue };
            let cancel = async {
                if self.wait(change, overdue_ms).await.is_ok() {
                    is_overdue = true;
                    for id in subjects {
                        self[*id].host.report(self.report(*id, &self[*id].health.clone().max(Health::Unknown)));
                    }
                    drop(self.wait(change, u64::MAX).await);
                }
            };
            if let Err(fault) = self[judge].host.run(Step::Health, release, cancel).await {
                failures.extend(subjects.iter().filter(|id| self.judge(**id) == judge).map(|id| (*id, fault.clone())));
                if self.proceed(change).is_err() {
                    break;
                }
            }
        }
        if is_overdue {
            self.void_passes(subjects.iter().copied());
        }
        if failures.is_empty() {
            self.health_took_ms = self.now_ms() - started_ms;
        } else {
            self.proceed(change)?;
        }
        self.unanswered_since_ms = None;
        Ok(failures)
    }

    /// Checks the service once, undrains it if it has passed, and records each pass.
    pub(super) async fn probe(&mut self, change: Option<&Change>) -> Result<Failures, Stop> {
        let started_ms = self.now_ms();
        // A service may still work after a failed swap or reload. Its users get it back, but the failure stays on record.
        let drained = self.drained();
        let is_relevant =
            |id: Id| self[id].health <= Health::Unknown || change.is_none_or(|it| self.must_pass(it.id, id));
        let subjects: Vec<_> =
            self.ids().filter(|id| drained.contains(id) || (self.is_checked(*id) && is_relevant(*id))).collect();
        let mut failures = self.run_checks(change, &subjects).await?;
        let has_passed = |id: &Id, failures: &Failures| failures.iter().all(|(failed, _)| failed != id);
        let is_well = |id: &Id| {
            let has_evidence =
                self[*id].is_active() || self[*id].target.has_health() || self[*id].health == Health::Passed;
            has_evidence && has_passed(id, &failures)
        };
        let first = change.map(|it| it.id).or(subjects.first().copied());
        if let Some(first) = first
            && self.members.iter().any(|member| member.state.must_undrain)
            && drained.iter().all(is_well)
        {
            if let Some(Change { id, purpose: Purpose::Version, .. }) = change {
                self[*id].amend(|state| state.is_undraining = true).await;
            }
            if let Err(fault) = self.undrain(first, None).await {
                self.proceed(change)?;
                failures.extend(drained.into_iter().map(|id| (id, fault.clone())));
            }
        }
        failures.retain(|(id, _)| self.is_checked(*id));
        for id in subjects {
            if self.is_checked(id) && has_passed(&id, &failures) {
                self.note_pass(id).await;
            }
        }
        for id in self.ids() {
            let is_well = failures.iter().all(|(failed, _)| !self.must_pass(id, *failed));
            let is_held = self.is_held();
            let passed_ms = if change.is_some() { self.now_ms() } else { started_ms };
            self[id].advance_soak((is_well && !is_held).then_some(passed_ms)).await;
        }
        if failures.is_empty() {
            let has_candidate = self.members.iter().any(|member| member.state.trial.is_some());
            let is_trial = change.map_or(has_candidate, |it| matches!(it.purpose, Purpose::Trial(..)));
            self.starting_until_ms = self.starting_until_ms.min(self.now_ms() + if is_trial { 0 } else { OVERLAP_MS });
        }
        self.schedule_health();
        Ok(failures)
    }

    async fn note_pass(&mut self, id: Id) {
        let member = &mut self[id];
        member.health = Health::Passed;
        if member.target.health.is_some() {
            let fingerprint = member.health_fingerprint.clone();
            member.amend(|state| state.passed_check = Some(fingerprint)).await;
        }
        // A release that has stayed linked works once its service does, whichever name has completed that.
        if member.activity == Activity::Idle
            && member.state.trial.is_none()
            && let Some(release) = member.state.releases.pending.clone().filter(|pending| !member.is_live(pending))
        {
            self.accept(id, release).await;
            self[id].pursuit.restart();
        }
    }

    /// An overdue check, or a failure of a service that is starting, decides nothing. But an earlier pass no longer counts.
    fn void_passes(&mut self, ids: impl Iterator<Item = Id>) {
        for id in ids {
            self[id].health = self[id].health.clone().max(Health::Unknown);
        }
    }

    async fn note_failures(&mut self, failures: Failures) {
        for (id, fault) in failures {
            self[id].health = Health::Unhealthy(fault.headline);
            if !self.is_unproven(id) {
                self[id].amend(|state| state.passed_check = None).await;
            }
        }
    }

    fn schedule_health(&mut self) {
        let now_ms = self.now_ms();
        let due_ms = |id: Id| {
            let member = &self[id];
            match (member.state.trial.as_ref(), member.participation.soak_end_ms) {
                (Some(trial), Some(end_ms)) => {
                    let interval_ms = trial.soak.map_or(0, |soak| soak.duration_ms / CHECKS_PER_SOAK);
                    end_ms.min(now_ms + interval_ms.clamp(MIN_SOAK_INTERVAL_MS, CANDIDATE_INTERVAL_MS))
                }
                (Some(_), None) => now_ms + CANDIDATE_INTERVAL_MS,
                _ if member.target.has_health() || member.state.must_undrain => now_ms + millis(scaled(LIVE_INTERVAL)),
                _ => u64::MAX,
            }
        };
        self.health_due_ms = self.ids().map(due_ms).fold(u64::MAX, u64::min);
    }

    /// Repeats the checks until they pass, or the deployment's timeout is over.
    pub(super) async fn await_health(&mut self, change: &Change) -> Result<(), Stop> {
        let started_ms = self.now_ms();
        loop {
            let mut failures = self.probe(Some(change)).await?;
            self.void_passes(failures.iter().map(|(id, _)| *id));
            self.publish();
            failures.retain(|(id, _)| self.must_pass(change.id, *id));
            failures.sort_by_key(|(id, _)| *id != change.id);
            let Some((failed, fault)) = failures.first() else { return Ok(()) };
            let now_ms = self.now_ms();
            let elapsed_ms = now_ms - started_ms;
            if elapsed_ms < millis(self[change.id].target.deployment.timeout) {
                let pause_ms = (elapsed_ms / 10).clamp(MIN_START_INTERVAL_MS, MAX_START_INTERVAL_MS);
                self.wait(Some(change), now_ms + pause_ms).await?;
            } else if matches!(change.purpose, Purpose::Revert) {
                // There is nothing to return to, and the cause may be elsewhere.
                self.note_failures(failures).await;
                return Ok(());
            } else {
                return Err(self.blame(change.id, *failed, fault));
            }
        }
    }

    /// Names the table whose check has failed, unless that is the check of `id`.
    fn blame(&self, id: Id, failed: Id, fault: &Fault) -> Stop {
        let other = if self.judge(id) == self.judge(failed) { None } else { Some(self[failed].target.name()) };
        Stop::Failed(format!("{}{}", other.map(|name| format!("{name}: ")).unwrap_or_default(), fault.message))
    }

    /// Checks the service if that is due. Returns `false` if the result is still open.
    pub(super) async fn watch_health(&mut self) -> bool {
        if self.now_ms() < self.health_due_ms {
            return true;
        }
        // The round that follows has more urgent work.
        if self.members.iter().any(|member| member.host.wanted().revision != member.seen.revision) {
            return false;
        }
        let Ok(failures) = self.probe(None).await else { return false };
        if failures.is_empty() {
            return true;
        }
        if self.now_ms() < self.starting_until_ms {
            self.void_passes(failures.iter().map(|(id, _)| *id));
            self.health_due_ms = self.now_ms() + MIN_SOAK_INTERVAL_MS;
            return false;
        }
        match self.suspect(&failures) {
            Some((id, stop)) => self.leave_candidate(id, &stop).await,
            None => self.note_failures(failures).await,
        }
        true
    }

    /// Returns the candidate that a failure counts against: that of the latest trial. A check that has never passed counts
    /// against none.
    fn suspect(&self, failures: &Failures) -> Option<(Id, Stop)> {
        let accuse = |id: Id| {
            let trial = self[id].state.trial.as_ref()?;
            let counts = |(failed, _): &&(Id, Fault)| self.must_pass(id, *failed) && !self.is_unproven(*failed);
            let (failed, fault) = failures.iter().find(counts)?;
            Some(((self[id].participation.began_ms, trial.rollout), id, self.blame(id, *failed, fault)))
        };
        let (_, id, stop) = self.ids().filter_map(accuse).max_by_key(|(began, ..)| *began)?;
        (!self.is_held()).then_some((id, stop))
    }
}
