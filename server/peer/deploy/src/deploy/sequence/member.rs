//! One deployment in a sequence, with its releases.

use std::sync::Arc;

use futures_util::future::select_all;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::{Rejection, State};
use grapevine_control::wire::slot::Proof;
use grapevine_control::wire::vitals::Work;
use grapevine_tree::unpack::links::Sharer;
use shared::wire::deployment::{DeploymentState, Release};
use shared::wire::status::NameKey;
use tracing::{info, warn};

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::attempts::{Attempts, DRIFT_INTERVAL_MS, Retry};
use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::digest::identity;
use crate::deploy::sequence::host::{Goal, Host, Link, Prepared, Repair, Report, RoomRequest, Task, Wanted};
use crate::deploy::sequence::participation::{Participation, headline};
use crate::deploy::sequence::planner::{Action, Id};
use crate::deploy::service::{Artifact, Removal, Service};

/// An inspection can stay due for a whole change, whose many rounds must not each read every state file.
const REREAD_MS: u64 = 500;

#[derive(Debug)]
pub struct Member<H: Host> {
    pub(super) host: Arc<H>,
    pub(super) deployment: Deployment,
    pub(super) key: NameKey,
    pub(super) check: CheckId,
    /// The first deployment that has the same `reload`.
    pub(super) reloader: Id,
    /// The deployments of its name at the former or the new path.
    pub(super) other_paths: Vec<Id>,
    pub(super) fingerprint: String,
    pub(super) health_fingerprint: String,
    pub(super) budget_ms: u64,
    pub(super) life: Life,
    /// The inputs that the current round began with.
    pub(super) seen: Wanted,
    pub(super) state: State,
    /// The state on the disk. A full disk must not prevent a revert, so it can be out of date.
    pub(super) saved: State,
    /// The result of the latest reading of the state.
    pub(super) loaded: Result<(), String>,
    /// Before this time, only a new input makes it read the disk again.
    reread_ms: u64,
    pub(super) link: Link,
    pub(super) activity: Activity,
    /// The purpose of its latest change.
    pub(super) work: Work,
    /// Why it must leave its current release: [`Action::Revert`] or [`Action::Withdraw`].
    leaving: Option<Action>,
    /// Whether its first release stays linked if it fails, because the service does not work without it either.
    pub(super) stays_linked: bool,
    /// The attempts to do its duty.
    pub(super) recovery: Retry,
    /// The latest restart counter whose change has failed before its reload, and why.
    pub(super) failed_restart: Option<(u64, String)>,
    /// Why the service could not be reloaded with the linked release.
    pub(super) reload_failure: Option<String>,
    pub(super) prepared: Option<Prepared<H::Unpacked>>,
    /// The release that was prepared last, until it is pruned. `undrain` may have no other to run in.
    discarded: Option<Release>,
    pub(super) attempts: Attempts,
    pub(super) participation: Participation,
    /// The directory of a retained release that cannot be used again.
    pub(super) spoiled: Option<String>,
    pub(super) must_prune: bool,
    pub(super) handled_room: Option<RoomRequest>,
}

/// What to return to if the intent of a change cannot be saved.
#[derive(Debug)]
pub(super) struct Checkpoint {
    state: State,
    leaving: Option<Action>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    /// The peer has just started, or the deployment is new. Its state has yet to be read.
    Booting,
    /// It has had another definition. Its state has yet to be read.
    Redefined,
    Running,
    Ended,
}

impl<H: Host> Member<H> {
    /// `former` is its last report in an earlier sequence of this process.
    pub fn new(host: H, deployment: Deployment, former: Option<Report>) -> Self {
        Self {
            host: Arc::new(host),
            key: deployment.name().key(),
            check: CheckId::default(),
            reloader: Id::default(),
            other_paths: Vec::new(),
            fingerprint: deployment.fingerprint(),
            health_fingerprint: deployment.health_fingerprint(),
            budget_ms: deployment.budget_ms(),
            deployment,
            life: if former.is_some() { Life::Redefined } else { Life::Booting },
            seen: Wanted::default(),
            state: State::default(),
            saved: State::default(),
            loaded: Ok(()),
            reread_ms: 0,
            link: Link::default(),
            activity: Activity::Idle,
            work: Work::default(),
            leaving: None,
            stays_linked: false,
            recovery: Retry::default(),
            failed_restart: None,
            reload_failure: None,
            prepared: None,
            discarded: None,
            attempts: Attempts::new(former.as_ref().map_or(0, |report| report.pushes)),
            participation: Participation::after(former.and_then(|report| report.trial)),
            spoiled: None,
            must_prune: true,
            handled_room: None,
        }
    }

    pub(super) fn service(&self) -> &Service {
        &self.deployment.service
    }

    pub(super) fn artifact(&self) -> &Artifact {
        &self.deployment.artifact
    }

    pub(super) fn name(&self) -> &QualifiedName {
        self.deployment.name()
    }

    pub(super) fn removal(&self) -> Option<Removal> {
        self.deployment.removal()
    }

    /// Returns whether its state has been read, and the sequence has yet to continue from it.
    pub(super) fn is_unrecovered(&self) -> bool {
        matches!(self.life, Life::Booting | Life::Redefined) && self.loaded.is_ok()
    }

    /// Returns whether its state has been read, and it has not ended.
    pub(super) fn is_usable(&self) -> bool {
        self.life == Life::Running && self.loaded.is_ok()
    }

    pub(super) fn leaving(&self) -> Option<Action> {
        self.leaving
    }

    pub(super) fn must_revert(&self) -> bool {
        self.leaving == Some(Action::Revert)
    }

    /// Notes that the current release has failed, or is part of a revision that cannot be completed.
    pub(super) fn mark_for_revert(&mut self) {
        self.leaving = Some(Action::Revert);
    }

    /// Notes that the current release is no longer wanted. One that has failed must still be reverted.
    pub(super) fn mark_for_withdrawal(&mut self) {
        self.leaving.get_or_insert(Action::Withdraw);
    }

    /// Notes that the marked release has been left, replaced or accepted.
    pub(super) fn unmark(&mut self) {
        self.leaving = None;
    }

    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { state: self.state.clone(), leaving: self.leaving }
    }

    pub(super) fn restore(&mut self, Checkpoint { state, leaving }: Checkpoint) {
        self.state = state;
        self.leaving = leaving;
    }

    pub(super) fn timers(&self) -> [u64; 5] {
        let Attempts { inspection_ms, ties_due_ms, retry, .. } = &self.attempts;
        [*inspection_ms, *ties_due_ms, retry.due_ms, self.recovery.due_ms, self.participation.deadline_ms]
    }

    /// Returns whether the releases are those of another name that had this path.
    pub(super) fn has_other_name(&self) -> bool {
        self.state.name.as_ref().is_some_and(|name| *name != self.name().to_string())
    }

    pub(super) async fn prune(&mut self) {
        if std::mem::take(&mut self.must_prune) {
            self.discarded = None;
            // The outcome reports an unreadable state.
            drop(self.host.perform(Task::Prune(self.prepared.as_ref().map(|it| it.release.clone()))).await);
        }
    }

    /// Performs a task whose failure must not stop the sequence.
    pub(super) async fn attempt(&self, task: Task<H::Unpacked>) {
        if let Err(message) = self.host.perform(task).await {
            warn!("[Deploy] {message}");
        }
    }

    /// Moves what the service has written in the linked release to the shared directory.
    pub(super) async fn secure(&self) -> Result<(), String> {
        let Some(linked) = self.linked() else { return Ok(()) };
        self.host.perform(Task::Secure(linked.clone())).await
    }

    /// Returns the inputs, with a version that is not stored if a retained release has its content.
    pub(super) fn wanted(&self) -> Wanted {
        let mut wanted = self.host.wanted();
        let is_linked = |goal: &Goal| {
            self.seen.version.as_ref() == Some(goal) && self.linked().is_some_and(|it| self.has_content(it, goal))
        };
        let unstored = wanted.unstored.take_if(|goal| self.retained(goal).is_some() || is_linked(goal));
        Wanted { version: wanted.version.take().or(unstored), ..wanted }
    }

    /// Returns the release that was live before, if it has the content of `goal`.
    fn retained(&self, goal: &Goal) -> Option<&Release> {
        let DeploymentState { live, previous, .. } = &self.state.releases;
        // One with a higher number has failed.
        let was_live =
            |it: &&Release| live.as_ref().is_some_and(|live| live.file == it.file && live.version > it.version);
        let is_idle = |it: &&Release| !self.link.leads_to(it) && self.spoiled.as_ref() != Some(&it.dir);
        previous.as_ref().filter(was_live).filter(is_idle).filter(|it| self.has_content(it, goal))
    }

    /// Undoes writes through hard links, and notes if the service must read the live release again.
    pub(super) async fn repair(&mut self, sharer: Sharer) {
        let Repair { has_new_data, result } = self.host.repair(sharer).await;
        self.attempts.damage = result.err();
        self.state.must_reload |= has_new_data;
    }

    /// Unpacks `goal` in place of any prepared release. A version may take up the retained release instead.
    pub(super) async fn prepare(&mut self, goal: Goal, is_candidate: bool) -> Result<(), String> {
        self.discard_prepared();
        self.discarded = None;
        if !is_candidate && let Some(retained) = self.retained(&goal).cloned() {
            match self.host.revive(&goal, &retained).await {
                Some(unpacked) => {
                    self.prepared = Some(Prepared { release: goal.label(retained), goal, unpacked, has_waited: false });
                }
                None => self.spoiled = Some(retained.dir),
            }
            return Ok(());
        }

        let DeploymentState { live, pending, .. } = &self.state.releases;
        let (release, unpacked) = self.host.unpack(&goal, live.as_ref().or(pending.as_ref())).await?;
        self.prepared = Some(Prepared { goal, release, unpacked, has_waited: false });
        Ok(())
    }

    pub(super) fn discard_prepared(&mut self) {
        self.discarded = self.prepared.take().map(|prepared| prepared.release).or(self.discarded.take());
        self.must_prune = true;
    }

    pub(super) fn has_content(&self, release: &Release, goal: &Goal) -> bool {
        (release.content, release.attributes) == (goal.content, self.artifact().attributes)
    }

    pub(super) fn is_live(&self, release: &Release) -> bool {
        self.state.releases.live.as_ref().is_some_and(|live| live.dir == release.dir)
    }

    /// Returns whether the service may have worked with a release of this deployment.
    pub(super) fn has_run(&self) -> bool {
        self.state.releases.live.is_some() || self.state.trial.is_some() || self.state.replaced.is_some()
    }

    /// Returns the release that the symlink should lead to.
    pub(super) fn current(&self) -> Option<&Release> {
        let DeploymentState { live, pending, .. } = &self.state.releases;
        self.state.trial.as_ref().map(|trial| &trial.release).or(pending.as_ref()).or(live.as_ref())
    }

    /// Returns the current release if it is a version that has yet to pass.
    pub(super) fn unproven(&self) -> Option<&Release> {
        self.state.releases.pending.as_ref().filter(|it| self.state.trial.is_none() && !self.is_live(it))
    }

    /// Returns the release that ran before the current one.
    pub(super) fn base(&self) -> Option<&Release> {
        let DeploymentState { live, pending, .. } = &self.state.releases;
        live.as_ref().or(self.state.trial.as_ref().and(pending.as_ref()))
    }

    /// Returns a release's part in the digest of a revision. A former path has none, or its end would lift all rejections.
    pub(super) fn identity(&self, release: Option<&Release>) -> u64 {
        if self.removal() == Some(Removal::Moved) { 0 } else { release.map_or(0, identity) }
    }

    pub(super) fn linked(&self) -> Option<&Release> {
        let DeploymentState { live, previous, pending } = &self.state.releases;
        let known = [live, pending, previous, &self.state.replaced].into_iter().flatten();
        self.current().into_iter().chain(known).find(|release| self.link.leads_to(release))
    }

    /// Returns the linked release, unless the symlink is left over from an earlier use of the path.
    pub(super) fn in_use(&self) -> Option<&Release> {
        self.current().and(self.linked())
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.in_use().is_some()
    }

    /// Returns whether the service has been asked to run a release of this deployment.
    pub(super) fn is_active(&self) -> bool {
        self.is_in_use() && (self.has_run() || !self.state.must_reload || self.reload_failure.is_some())
    }

    /// Returns the release that its commands run in.
    pub(super) fn workplace(&self) -> Option<&Release> {
        // A service that is to be stopped may still run a release that has been unlinked.
        let is_stopping = self.removal() == Some(Removal::Stopped);
        let unlinked = if is_stopping { &self.state.releases.previous } else { &self.discarded };
        self.linked().or(self.current()).or(self.prepared.as_ref().map(|it| &it.release)).or(unlinked.as_ref())
    }

    /// Forgets all rejections.
    pub(super) fn forget_rejections(&mut self) {
        self.state.rejected = None;
        self.state.failed_trial = None;
        self.state.failed_turn = None;
        self.state.rejected_revisions.clear();
    }

    /// Notes that a release has gone live. It needs an inspection only if its content has another version by now.
    pub(super) fn note_live(&mut self, release: &Release) {
        self.attempts.restart();
        self.attempts.drift = None;
        self.attempts.damage = None;
        self.attempts.must_repair = false;
        if self.seen.version.as_ref().is_some_and(|goal| goal.label(release.clone()) == *release) {
            self.attempts.inspection_ms = self.host.now_ms() + DRIFT_INTERVAL_MS;
        }
    }

    /// Returns why `goal` has failed here, as a version or as a candidate.
    pub(super) fn rejection(&self, goal: &Goal) -> Option<&Rejection> {
        let of_trial = self.state.failed_trial.iter().filter(|trial| trial.content == goal.content);
        self.state.rejected.iter().chain(of_trial.map(|trial| &trial.rejection)).find(|rejection| {
            (&rejection.file, rejection.version) == (&goal.update.file, goal.update.version)
                && rejection.configuration == self.fingerprint
        })
    }

    pub(super) fn log_rejection(&self, Rejection { version, message, .. }: &Rejection) {
        warn!("[Deploy] {} v{version} failed: {}; waiting for a push", self.name(), headline(message));
    }

    /// Returns whether it has a version that it would revert if that failed.
    pub(super) fn is_on_probation(&self) -> bool {
        self.unproven().is_some() && (self.base().is_some() || !self.stays_linked)
    }

    /// Records whether the service works with the latest change that was not a trial.
    pub(super) fn note_result(&mut self, works: bool) {
        self.attempts.is_unchecked = false;
        if self.state.trial.is_none()
            && let Some(made) = self.state.made.as_mut().filter(|it| it.proof != Proof::Settled)
        {
            made.proof = if works { made.proof.max(Proof::None) } else { Proof::Failed };
        }
    }

    /// Reads the inputs, and the disk if they are new or the live release is due for an inspection.
    pub(super) async fn refresh(&mut self, now_ms: u64) {
        let mut wanted = self.wanted();
        if wanted.revision != self.seen.revision || now_ms >= self.attempts.inspection_ms.max(self.reread_ms) {
            self.reread_ms = now_ms + REREAD_MS;
            self.read().await;
            wanted = self.wanted();
        }
        self.seen = wanted;
    }

    pub(super) async fn read(&mut self) {
        let link = self.host.observe().await;
        if std::mem::replace(&mut self.link, link) != self.link {
            self.attempts.restart();
        }
        self.loaded = self.host.load().await.map(|stored| {
            if self.state == self.saved {
                self.state = stored.clone();
            }
            self.saved = stored;
        });
    }

    pub(super) fn log_live(&self, release: &Release) {
        info!("[Deploy] {} v{} is live at {}", self.name(), release.version, self.artifact().path.display());
    }
}

/// Completes at `until_ms`, or once the inputs of any deployment differ from those of this round.
pub(super) async fn changed<H: Host>(members: &[Member<H>], until_ms: u64) {
    select_all(members.iter().map(|it| Box::pin(it.host.changed(it.seen.revision, until_ms)))).await;
}
