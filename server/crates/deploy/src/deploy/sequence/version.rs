//! Finds what each name wants and must do, retries failures that have not disturbed the service, and looks for drift.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::Rejection;
use grapevine_control::wire::slot::{Cause, Change, Made, Proof};
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use shared::backoff::Backoff;
use shared::gossip::runtime::millis;
use shared::ids::{ContentHash, Version};
use shared::rng::Rng;
use shared::wire::deployment::Release;
use tracing::{info, warn};

use crate::deploy::sequence::digest::{fingerprint, identify};
use crate::deploy::sequence::host::{Goal, Host, Task, Wanted};
use crate::deploy::sequence::planner::{Duty, Origin, Unpacking, Want};
use crate::deploy::sequence::trial::headline;
use crate::deploy::sequence::{Id, Member, Sequence};
use crate::deploy::target::Removal;

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// For a service that may be down.
pub(super) const OUTAGE_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };
/// Each attempt to stop a service drains it.
const STOP_BACKOFF: Backoff = Backoff { first: Duration::from_mins(1), longest: Duration::from_mins(5) };
const TIES_PATIENCE_MS: u64 = 5000;
/// Shortest pause between searches for drift.
const DRIFT_INTERVAL_MS: u64 = 30_000;
/// The pause is also at least this multiple of the time that the last search took.
const DRIFT_IDLE_FACTOR: u64 = 100;

/// Consecutive failures of one task.
#[derive(Debug, Default)]
pub(super) struct Retry {
    pub(super) problem: Option<String>,
    failures: u32,
    pub(super) due_ms: u64,
}

/// The attempts to deploy the latest version.
#[derive(Debug, Default)]
pub(super) struct Pursuit {
    pub(super) goal: Option<Goal>,
    pub(super) pushes: u64,
    pub(super) retry: Retry,
    /// When to compare the live release with the version. 0 until that has been done for `goal`.
    pub(super) inspection_ms: u64,
    /// When a service that needs no slot stops waiting to hear whether `goal` is part of a set.
    pub(super) ties_due_ms: u64,
    pub(super) drift: Option<Drift>,
    /// Why a file that another release has changed through a hard link is not restored yet.
    pub(super) damage: Option<String>,
    /// Whether drift is to be repaired, because the content was pushed again.
    must_repair: bool,
    /// Whether the latest health result is older than `goal`.
    pub(super) is_unchecked: bool,
    pub(super) was_unpublished: bool,
}

impl Retry {
    /// Returns the state after one more failure.
    pub(super) fn next(&self, problem: String, backoff: &Backoff, now_ms: u64, rng: &mut Rng) -> Self {
        let due_ms = now_ms + millis(backoff.delay(self.failures, rng)).max(1);
        Self { problem: Some(problem), failures: self.failures.saturating_add(1), due_ms }
    }
}

impl Pursuit {
    pub(super) fn new(pushes: u64) -> Self {
        Self { pushes, ..Self::default() }
    }

    pub(super) fn restart(&mut self) {
        self.retry = Retry::default();
        self.inspection_ms = 0;
    }

    pub(super) fn is_repairing(&self) -> bool {
        self.must_repair && self.drift.is_some()
    }
}

impl<H: Host> Member<H> {
    /// Forgets all rejections.
    pub(super) fn pardon(&mut self) {
        self.state.rejected = None;
        self.state.failed_trial = None;
        self.state.failed_turn = None;
        self.state.rejected_revisions.clear();
    }

    /// Notes that a release has gone live. It needs an inspection only if its content has another version by now.
    pub(super) fn note_live(&mut self, release: &Release) {
        self.pursuit.restart();
        self.pursuit.drift = None;
        self.pursuit.damage = None;
        self.pursuit.must_repair = false;
        if self.seen.version.as_ref().is_some_and(|goal| goal.label(release.clone()) == *release) {
            self.pursuit.inspection_ms = self.host.now_ms() + DRIFT_INTERVAL_MS;
        }
    }

    /// Returns why `goal` has failed here, as a version or as a candidate.
    pub(super) fn rejection(&self, goal: &Goal) -> Option<&Rejection> {
        let of_trial = self.state.failed_trial.iter().filter(|trial| trial.content == goal.content);
        self.state.rejected.iter().chain(of_trial.map(|trial| &trial.rejection)).find(|rejection| {
            (&rejection.file, rejection.version) == (&goal.update.file, goal.update.version)
                && rejection.configuration == self.target.fingerprint()
        })
    }

    pub(super) fn log_rejection(&self, Rejection { version, message, .. }: &Rejection) {
        warn!("[Deploy] {} v{version} failed: {}; waiting for a push", self.target.name(), headline(message));
    }

    /// Keeps the live release if it has the content of the latest version, unless it has drifted and was pushed again.
    async fn inspect(&mut self) -> Result<(), String> {
        self.repair(Sharer::Failed).await;
        let Some((live, goal)) = self.state.releases.live.clone().zip(self.seen.version.clone()) else { return Ok(()) };
        refuse_downgrade(&live, &goal, &self.seen)?;
        self.host.review_processes().await;
        self.host.perform(Task::Secure(live.clone())).await?;
        if !self.has_content(&live, &goal) {
            if self.rejection(&goal).is_some() || self.pursuit.retry.problem.is_some() {
                self.pursuit.drift = self.host.drift(&live, None).await?;
            }
            return Ok(());
        }

        // A push replaces the whole release.
        if !self.pursuit.must_repair {
            self.pursuit.damage.clone().map_or(Ok(()), Err)?;
        }
        let is_new = (&live.file, live.version) != (&goal.update.file, goal.update.version);
        self.pursuit.must_repair |= is_new;
        match self.host.drift(&live, Some(&goal)).await {
            Ok(drift) => self.pursuit.drift = drift,
            Err(message) if self.pursuit.must_repair => return Err(message),
            // The service does not depend on the blob, which may be under repair.
            Err(_) => {}
        }
        if self.pursuit.is_repairing() {
            if self.pursuit.inspection_ms == 0 {
                warn!("[Deploy] {} was modified locally; deploying it again", self.target.deployment.path.display());
            }
            return Ok(());
        }

        if is_new {
            self.pardon();
            // It has the version without a restart, which shows nothing about the machines that need one.
            let change = Change { version: goal.update.version, cause: Cause::Restart, settings: None };
            self.state.made = Some(Made { change, proof: Proof::Settled });
        }
        let live = Some(goal.label(live));
        self.state.releases.pending = self.state.releases.pending.take().and(live.clone());
        self.state.releases.live = live;
        self.state.name = Some(self.target.name().to_string());
        self.pursuit.must_repair = false;
        Ok(())
    }
}

impl<H: Host> Sequence<H> {
    /// Notes a new version or push, and discards a prepared release that has lost its use.
    pub(super) fn review_version(&mut self, id: Id) {
        let member = &mut self[id];
        let is_pushed = member.seen.pushes > member.pursuit.pushes;
        if is_pushed {
            member.pardon();
            member.pursuit.pushes = member.seen.pushes;
            member.pursuit.must_repair = true;
            // A first release that has failed is still linked, so only a reload can give the push a result.
            member.state.must_reload |= member.recovery.problem.is_some() && member.unproven().is_some();
            member.recovery = Retry::default();
        }
        if is_pushed || member.pursuit.goal != member.seen.version {
            member.pursuit.goal.clone_from(&member.seen.version);
            member.pursuit.restart();
            member.pursuit.is_unchecked = true;
            member.pursuit.ties_due_ms = member.host.now_ms() + TIES_PATIENCE_MS;
            member.must_prune = true;
            // A failed candidate may have been promoted, and the next trial replaces its record.
            if let Some(rejection) = member.seen.version.as_ref().and_then(|goal| member.rejection(goal)).cloned() {
                member.log_rejection(&rejection);
                member.state.rejected = Some(rejection);
            }
            let check = member.check;
            self[check].latest_ms = None;
        }

        let member = &self[id];
        // Up to Grapevine 0.5.0, a rejection names no revision. Each name was tried alone.
        if member.state.rejected_revisions.is_empty()
            && let Some(goal) = member.seen.version.as_ref().filter(|goal| member.rejection(goal).is_some())
        {
            let others = self.ids().filter(|it| *it != id).map(|it| self[it].identity(self[it].current()));
            let digest = others.fold(identify(goal.content, member.target.deployment.attributes), u64::wrapping_add);
            self[id].state.rejected_revisions.push(digest);
        }

        let member = &self[id];
        let is_useful = |goal: &Goal| member.offer() == Some(goal) || self.due_version(id) == Some(goal);
        if member.prepared.as_ref().is_some_and(|it| !is_useful(&it.goal)) {
            self[id].discard_prepared();
        }
        if let Err(message) = self[id].loaded.clone()
            && self.round_ms >= self[id].pursuit.inspection_ms
        {
            self.fail_want(id, false, message);
        }
    }

    /// Makes room for a download, and looks at the live release if that is due.
    pub(super) async fn inspect(&mut self, id: Id) {
        let started_ms = self.now_ms();
        let member = &mut self[id];
        // Until a revert has been reloaded, the service still runs the previous release.
        if let Some(room) =
            member.seen.room.filter(|it| it.is_current(started_ms) && member.saved.releases.pending.is_none())
            && member.handled_room.replace(room) != Some(room)
        {
            // The download reports a lack of space that remains.
            drop(member.host.perform(Task::MakeRoom(room)).await);
            member.read().await;
        }

        let member = &self[id];
        let due_ms = member.pursuit.inspection_ms;
        let is_changing =
            member.state.trial.is_some() || member.unproven().is_some() || (self.is_starting && due_ms > 0);
        if self.round_ms < due_ms || is_changing || member.target.removal.is_some() || member.seen.is_stopping {
            return;
        }
        self.commit().await;
        let result = self[id].inspect().await;
        let now_ms = self.now_ms();
        self[id].pursuit.inspection_ms = now_ms + DRIFT_INTERVAL_MS.max((now_ms - started_ms) * DRIFT_IDLE_FACTOR);
        match result {
            Err(message) => self.fail_want(id, false, message),
            Ok(()) if self.due_version(id).is_none() => self[id].pursuit.retry = Retry::default(),
            Ok(()) => {}
        }
    }

    /// Returns the latest version if it needs a new release.
    pub(super) fn due_version(&self, id: Id) -> Option<&Goal> {
        let member = &self[id];
        let goal = member.seen.version.as_ref()?;
        let is_live = member.state.releases.live.as_ref().is_some_and(|live| member.has_content(live, goal));
        // A service that lacks other names cannot be reloaded, so a lost symlink needs a new release.
        let stays = member.leaving != Some(Duty::Revert) && (member.linked().is_some() || self.missing(id).is_empty());
        let is_covered = match &member.state.trial {
            Some(trial) => member.successor().is_none() || (stays && trial.release.content == goal.content),
            None => stays && member.unproven().is_some_and(|it| member.has_content(it, goal)),
        };
        let is_due = !is_covered && (!is_live || member.pursuit.is_repairing() || self.is_moving(id));
        (is_due && member.target.removal.is_none()).then_some(goal)
    }

    /// Returns whether the service has run this content at any path of the name.
    fn is_running(&self, id: Id, content: ContentHash) -> bool {
        let has =
            |it: &Member<H>| it.state.releases.live.as_ref().or(it.current()).is_some_and(|it| it.content == content);
        self.twins(id).chain([id]).any(|it| has(&self[it]))
    }

    /// Returns whether new content of the name is on its way.
    pub(super) fn is_downloading(&self, id: Id) -> bool {
        let Wanted { unstored, is_stalled, .. } = &self[id].seen;
        !is_stalled
            && self[id].target.removal.is_none()
            && unstored.as_ref().is_some_and(|it| !self.is_running(id, it.content))
    }

    /// Returns the names for which the latest version waits. A rollback must not wait for the name that may have caused it.
    pub(super) fn awaited(&self, id: Id) -> &[QualifiedName] {
        let member = &self[id];
        let is_return = |goal: &Goal| {
            member.has_run()
                && member.rejection(goal).is_none()
                && member.state.releases.previous.as_ref().is_some_and(|it| member.has_content(it, goal))
        };
        let is_new = self.due_version(id).is_some_and(|goal| !self.is_running(id, goal.content) && !is_return(goal));
        if is_new { &member.seen.awaited } else { &[] }
    }

    pub(super) fn want(&self, id: Id) -> Option<Want> {
        let member = &self[id];
        if member.loaded.is_err() || member.seen.is_stopping || member.seen.is_outdated {
            return None;
        }
        let want = |goal: &Goal, origin, has_failed, after| {
            let unpacking = match &member.prepared {
                Some(prepared) if prepared.goal == *goal => Unpacking::Done,
                Some(prepared) if member.offer() == Some(&prepared.goal) => Unpacking::Displaced,
                Some(_) | None => Unpacking::Due,
            };
            Want {
                identity: identify(goal.content, member.target.deployment.attributes),
                origin,
                has_failed,
                after,
                unpacking,
                ..Want::default()
            }
        };
        if let Some((grant, goal)) = self.grant(id).zip(member.offer()) {
            let origin = if grant.has_slot { Origin::Trial } else { Origin::Admission };
            return self.tie(id, want(goal, origin, member.is_on_own_candidate(), Vec::new()));
        }

        let goal = self.due_version(id)?;
        let is_early = !self.missing(id).is_empty();
        // The versions of a service may work only together.
        let is_downloading = |other: Id| self.is_downloading(other);
        if self.round_ms < member.pursuit.retry.due_ms || (!is_early && self.family(id).any(is_downloading)) {
            return None;
        }
        let is_tied = |other: Id| self.needs(id, false).contains(&other) || self.needs(other, false).contains(&id);
        let may_join = |other: &Id| !self[*other].seen.is_unsettled || is_tied(*other);
        let companion = |name| self.ids().filter(|it| self[*it].target.name() == name).find(may_join);
        let after = self.awaited(id).iter().map(companion).collect::<Option<_>>()?;
        self.tie(
            id,
            want(goal, if is_early { Origin::Early } else { Origin::Version }, member.rejection(goal).is_some(), after),
        )
    }

    pub(super) fn duty(&self, id: Id) -> Option<Duty> {
        let member = &self[id];
        if self.drain_bearer() == Some(id) {
            return Some(Duty::Drain);
        }
        if !member.is_usable() || self.round_ms < member.recovery.due_ms {
            return None;
        }
        // A start ends only with a pass or a revert, and a removal waits for that end.
        let has_failed_to_start = self.is_starting && member.leaving == Some(Duty::Revert);
        if member.target.removal == Some(Removal::Stopped) && !has_failed_to_start {
            return (self.family(id).next() == Some(id)).then_some(Duty::Stop);
        }
        let current = member.current()?;

        let is_undone = |goal: &Goal| self.due_version(id).is_none() && !member.has_content(current, goal);
        let is_unwanted = member.target.removal.is_some() || member.seen.version.as_ref().is_some_and(is_undone);
        // No push could replace an omitted release that has never worked, and the service would keep reading it.
        let is_stray =
            member.target.removal == Some(Removal::Omitted) && member.unproven().is_some() && self.has_started(id);
        if member.leaving.is_some()
            || (member.is_on_probation() && is_unwanted)
            || is_stray
            || self.is_candidate_in_the_way(id)
        {
            return member.leaving.or(Some(Duty::Withdraw));
        }

        let is_pending = member.state.releases.pending.is_some();
        let is_stale = member.state.must_reload && (is_pending || member.pursuit.damage.is_none());
        let must_retry = member.recovery.problem.is_some()
            && member.unproven().is_some()
            && self[member.check].health > Health::Unknown;
        let must_restart = member.due_restart().is_some() && self.is_between_changes();
        let is_due = match member.target.removal {
            Some(_) => is_stale && member.has_run() && member.reload_failure.is_none(),
            None => is_stale || must_retry || must_restart || !member.link.leads_to(current),
        };
        (is_due && self.missing(id).is_empty()).then_some(Duty::Reload)
    }

    pub(super) fn describe_version(&self, id: Id) -> Change {
        let member = &self[id];
        let deployment = &member.target.deployment;
        let goal = member.seen.version.as_ref();
        let is_redefined = self.is_moving(id) || member.base().is_some_and(|it| it.attributes != deployment.attributes);
        let settings = || {
            identify(ContentHash([0; 32]), deployment.attributes)
                ^ fingerprint(deployment.path.as_os_str().as_encoded_bytes())
        };
        let cause = match (goal.is_some_and(|goal| self.is_running(id, goal.content)), is_redefined) {
            (true, true) => Cause::Settings,
            (true, false) if member.has_run() => Cause::Repair,
            (true | false, _) => Cause::Version,
        };
        Change {
            version: goal.map_or(Version::FIRST, |goal| goal.update.version),
            cause,
            settings: is_redefined.then(settings),
        }
    }

    /// Returns whether the prepared release is no longer wanted. Its version may also have been deleted or distrusted.
    pub(super) fn is_obsolete(&self, id: Id) -> bool {
        let member = &self[id];
        let now = member.host.wanted();
        let is_wanted = if self.is_granted(id) {
            now.latest == member.seen.latest && now.participant.is_open(member.participation.rollout())
        } else {
            let label = |goal: &Goal| (Arc::clone(&goal.update), goal.publisher.clone());
            now.version.or(now.unstored).as_ref().map(label) == member.seen.version.as_ref().map(label)
        };
        now.is_stopping || !is_wanted
    }

    pub(super) async fn unpack(&mut self, id: Id, is_candidate: bool) {
        self.commit().await;
        let member = &mut self[id];
        let Some(goal) = if is_candidate { member.offer() } else { member.seen.version.as_ref() }.cloned() else {
            return;
        };
        let allowed =
            member.state.releases.live.iter().try_for_each(|live| refuse_downgrade(live, &goal, &member.seen));
        match if allowed.is_ok() || is_candidate { member.prepare(goal, is_candidate).await } else { allowed } {
            Ok(()) => member.participation.has_unpacked |= is_candidate,
            Err(message) => self.fail_want(id, is_candidate, message),
        }
    }

    /// Handles a failure that has left the running release in place. A trial ends, and a version is retried.
    pub(super) fn fail_want(&mut self, id: Id, is_candidate: bool, message: String) {
        let member = &mut self[id];
        member.discard_prepared();
        let now = member.wanted();
        // The blob has been set aside, and is being downloaded again.
        if if is_candidate { now.candidate.is_none() } else { member.seen.version.is_some() && now.version.is_none() } {
            info!("[Deploy] {} waits for its content: {}", member.target.name(), headline(&message));
            member.pursuit.inspection_ms = 0;
        } else if is_candidate {
            member.fail_trial(&message, None);
        } else {
            self[id].pursuit.retry = self.back_off(id, self[id].pursuit.retry.failures, &BACKOFF, message);
            self[id].pursuit.inspection_ms = self[id].pursuit.retry.due_ms;
        }
    }

    pub(super) fn retry_duty(&mut self, id: Id, message: String) {
        let backoff = match self[id].target.removal {
            Some(Removal::Stopped) => &STOP_BACKOFF,
            Some(_) | None if self[id].unproven().is_none() => &OUTAGE_BACKOFF,
            Some(_) | None => &BACKOFF,
        };
        self[id].recovery = self.back_off(id, self[id].recovery.failures, backoff, message);
    }

    fn back_off(&mut self, id: Id, failures: u32, backoff: &Backoff, message: String) -> Retry {
        let now_ms = self.now_ms();
        let retry = Retry { failures, ..Retry::default() }.next(message.clone(), backoff, now_ms, &mut self.rng);
        let delay = Duration::from_millis(retry.due_ms - now_ms);
        let version =
            self[id].seen.version.as_ref().map(|goal| format!(" v{}", goal.update.version)).unwrap_or_default();
        // Further lines repeat a command's output, which is already in the log.
        let explained = self.explain(id, message);
        warn!("[Deploy] {}{version} failed: {}; retrying in {delay:.1?}", self[id].target.name(), headline(&explained));
        retry
    }
}

/// A peer that has lost its catalogue may receive an old version first.
fn refuse_downgrade(live: &Release, goal: &Goal, wanted: &Wanted) -> Result<(), String> {
    let publisher = live.publisher.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(Arc::from);
    let is_newer = live.file == goal.update.file && live.version > goal.update.version;
    if is_newer && !wanted.trust.compare(&goal.publisher, &publisher).is_gt() {
        return Err(format!(
            "refusing to replace the newer v{}; the peers have not delivered it again yet",
            live.version
        ));
    }
    Ok(())
}
