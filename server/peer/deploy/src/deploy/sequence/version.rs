//! Follows each name's latest version, retries failures that have not disturbed the service, and looks for drift.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_control::wire::slot::{Cause, Change, Made, Proof};
use grapevine_control::wire::vitals::Work;
use grapevine_tree::unpack::links::Sharer;
use shared::backoff::Backoff;
use shared::wire::deployment::Release;
use tracing::{info, warn};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::attempts::{DRIFT_INTERVAL_MS, Retry};
use crate::deploy::sequence::digest::identify;
use crate::deploy::sequence::host::{Goal, Host, Task, Wanted};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::participation::headline;
use crate::deploy::sequence::planner::Id;
use crate::deploy::service::Removal;

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };
/// For a service that may be down.
pub(super) const OUTAGE_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(10) };
/// Each attempt to stop a service drains it.
const STOP_BACKOFF: Backoff = Backoff { first: Duration::from_mins(1), longest: Duration::from_mins(5) };
const TIES_PATIENCE_MS: u64 = 5000;
/// The pause is also at least this multiple of the time that the last search took.
const DRIFT_IDLE_FACTOR: u64 = 100;

impl<H: Host> Member<H> {
    /// Keeps the live release if it has the content of the latest version, unless it has drifted and was pushed again.
    async fn inspect(&mut self) -> Result<(), String> {
        self.repair(Sharer::Failed).await;
        let Some((live, goal)) = self.state.releases.live.clone().zip(self.seen.version.clone()) else { return Ok(()) };
        refuse_downgrade(&live, &goal, &self.seen)?;
        self.host.review_processes().await;
        self.host.perform(Task::Secure(live.clone())).await?;
        if !self.has_content(&live, &goal) {
            if self.rejection(&goal).is_some() || self.attempts.retry.problem.is_some() {
                self.attempts.drift = self.host.drift(&live, None).await?;
            }
            return Ok(());
        }

        // A push replaces the whole release.
        if !self.attempts.must_repair {
            self.attempts.damage.clone().map_or(Ok(()), Err)?;
        }
        let is_new = (&live.file, live.version) != (&goal.update.file, goal.update.version);
        self.attempts.must_repair |= is_new;
        match self.host.drift(&live, Some(&goal)).await {
            Ok(drift) => self.attempts.drift = drift,
            Err(message) if self.attempts.must_repair => return Err(message),
            // The service does not depend on the blob, which may be under repair.
            Err(_) => {}
        }
        if self.attempts.is_repairing() {
            if self.attempts.inspection_ms == 0 {
                warn!("[Deploy] {} was modified locally; deploying it again", self.artifact().path.display());
            }
            return Ok(());
        }

        if is_new {
            self.forget_rejections();
            // It has the version without a restart, which shows nothing about the machines that need one.
            let change = Change { version: goal.update.version, cause: Cause::Restart, settings: None };
            self.state.made = Some(Made { change, proof: Proof::Settled });
        }
        let live = Some(goal.label(live));
        self.state.releases.pending = self.state.releases.pending.take().and(live.clone());
        self.state.releases.live = live;
        self.state.name = Some(self.name().to_string());
        self.attempts.must_repair = false;
        Ok(())
    }
}

impl<H: Host> Sequence<H> {
    /// Notes each new version or push, and discards the prepared releases that have lost their use.
    pub(super) fn review_versions(&mut self) {
        self.ids().for_each(|id| self.review_version(id));

        let facts = self.facts();
        let is_useless = |id: &Id| {
            let is_useful = |goal: &Goal| self[*id].offer() == Some(goal) || facts.due_version(*id) == Some(goal);
            self[*id].prepared.as_ref().is_some_and(|it| !is_useful(&it.goal))
        };
        for id in self.ids().filter(is_useless).collect::<Vec<_>>() {
            self[id].discard_prepared();
        }
    }

    fn review_version(&mut self, id: Id) {
        let member = &mut self[id];
        let is_pushed = member.seen.pushes > member.attempts.pushes;
        if is_pushed {
            member.forget_rejections();
            member.attempts.pushes = member.seen.pushes;
            member.attempts.must_repair = true;
            // A first release that has failed is still linked, so only a reload can give the push a result.
            member.state.must_reload |= member.recovery.problem.is_some() && member.unproven().is_some();
            member.recovery = Retry::default();
        }
        if is_pushed || member.attempts.goal != member.seen.version {
            member.attempts.goal.clone_from(&member.seen.version);
            member.attempts.restart();
            member.attempts.is_unchecked = true;
            member.attempts.ties_due_ms = member.host.now_ms() + TIES_PATIENCE_MS;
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
            let digest = others.fold(identify(goal.content, member.artifact().attributes), u64::wrapping_add);
            self[id].state.rejected_revisions.push(digest);
        }

        if let Err(message) = self[id].loaded.clone()
            && self.round_ms >= self[id].attempts.inspection_ms
        {
            self.fail_want(id, false, message);
        }
    }

    pub(super) async fn make_room(&mut self, id: Id) {
        let member = &mut self[id];
        member.handled_room = member.seen.room;
        if let Some(room) = member.handled_room {
            // The download reports a lack of space that remains.
            drop(member.host.perform(Task::MakeRoom(room)).await);
            member.read().await;
        }
    }

    /// Reports once for all of them, because an inspection may take long, and each report covers the whole group.
    pub(super) async fn repair(&mut self, ids: &[Id]) {
        self.commit().await;
        for &id in ids {
            if !self[id].host.wanted().is_stopping {
                self.inspect(id).await;
            }
        }
        self.has_looked = true;
    }

    async fn inspect(&mut self, id: Id) {
        let started_ms = self.now_ms();
        let result = self[id].inspect().await;
        let now_ms = self.now_ms();
        self[id].attempts.inspection_ms = now_ms + DRIFT_INTERVAL_MS.max((now_ms - started_ms) * DRIFT_IDLE_FACTOR);
        match result {
            Err(message) => self.fail_want(id, false, message),
            Ok(()) if self.facts().due_version(id).is_none() => self[id].attempts.retry = Retry::default(),
            Ok(()) => {}
        }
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
            info!("[Deploy] {} waits for its content: {}", member.name(), headline(&message));
            member.attempts.inspection_ms = 0;
        } else if is_candidate {
            member.fail_trial(&message, None);
        } else {
            self[id].attempts.retry = self.back_off(id, self[id].attempts.retry.failures, &BACKOFF, message);
            self[id].attempts.inspection_ms = self[id].attempts.retry.due_ms;
        }
    }

    pub(super) fn retry_duty(&mut self, id: Id, message: String) {
        let backoff = match self[id].removal() {
            Some(Removal::Stopped) => &STOP_BACKOFF,
            Some(_) | None if self[id].unproven().is_none() => &OUTAGE_BACKOFF,
            Some(_) | None => &BACKOFF,
        };
        if self[id].work == Work::Restart {
            self[id].failed_restart = self[id].due_restart().map(|counter| (counter, message.clone()));
        }
        self[id].recovery = self.back_off(id, self[id].recovery.failures, backoff, message);
    }

    fn back_off(&mut self, id: Id, failures: u32, backoff: &Backoff, message: String) -> Retry {
        let now_ms = self.now_ms();
        let retry = Retry { failures, ..Retry::default() }.next(message.clone(), backoff, now_ms, &mut self.rng);
        let delay = Duration::from_millis(retry.due_ms - now_ms);
        let version = self[id].seen.version.as_ref().map_or_default(|goal| format!(" v{}", goal.update.version));
        // Further lines repeat a command's output, which is already in the log.
        let explained = self.facts().explain(id, message);
        warn!("[Deploy] {}{version} failed: {}; retrying in {delay:.1?}", self[id].name(), headline(&explained));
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
