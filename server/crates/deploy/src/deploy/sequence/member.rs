//! One deployment in a service's sequence, with its releases and its saved state.

use std::sync::Arc;

use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{State, TrialStep};
use grapevine_tree::unpack::inventory::Drift;
use grapevine_tree::unpack::links::Sharer;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::warn;

use crate::deploy::sequence::host::{Goal, Host, Link, Prepared, Repair, RoomRequest, Task, Wanted};
use crate::deploy::sequence::trial::Participation;
use crate::deploy::sequence::turn::Turn;
use crate::deploy::sequence::version::Pursuit;
use crate::deploy::target::Target;

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Member<H: Host> {
    pub(super) host: H,
    pub(super) target: Arc<Target>,
    pub(super) health_fingerprint: String,
    /// The inputs that the current round began with.
    pub(super) seen: Wanted,
    pub(super) state: State,
    /// The result of the latest reading of the state.
    pub(super) loaded: Result<(), String>,
    pub(super) has_loaded: bool,
    /// Whether `state` is newer than the disk's, as after a revert on a full disk.
    is_unsaved: bool,
    pub(super) link: Link,
    pub(super) activity: Activity,
    /// Of the linked release.
    pub(super) health: Health,
    pub(super) is_reloading: bool,
    /// Whether this sequence has reloaded the service with the linked release.
    pub(super) is_reloaded: bool,
    /// Whether an earlier sequence has left a change unfinished, whose reload has yet to be repeated.
    pub(super) is_resumed: bool,
    pub(super) drift: Option<Drift>,
    pub(super) turn: Turn,
    pub(super) prepared: Option<Prepared<H::Unpacked>>,
    pub(super) pursuit: Pursuit,
    pub(super) participation: Participation,
    /// The directory of a retained release that cannot be used again.
    pub(super) spoiled: Option<String>,
    /// Whether the repair of the live release waits for the latest version to be downloaded again.
    awaits_source: bool,
    pub(super) must_prune: bool,
    handled_room: Option<RoomRequest>,
    /// Whether a removed deployment has done what it must, apart from undraining.
    pub(super) has_retired: bool,
    /// Why its service could not be stopped.
    pub(super) stop_failure: Option<String>,
}

impl<H: Host> Member<H> {
    /// `pushes` is that of the latest report of an earlier sequence.
    pub fn new(host: H, target: Arc<Target>, pushes: u64) -> Self {
        Self {
            host,
            health: if target.has_health() { Health::Unknown } else { Health::Passed },
            health_fingerprint: target.health_fingerprint(),
            target,
            seen: Wanted::default(),
            state: State::default(),
            loaded: Ok(()),
            has_loaded: false,
            is_unsaved: false,
            link: Link::default(),
            activity: Activity::Idle,
            is_reloading: false,
            is_reloaded: false,
            is_resumed: false,
            drift: None,
            turn: Turn::default(),
            prepared: None,
            pursuit: Pursuit::new(pushes),
            participation: Participation::default(),
            spoiled: None,
            awaits_source: false,
            must_prune: false,
            handled_room: None,
            has_retired: false,
            stop_failure: None,
        }
    }

    /// Reads the symlink and the state. Returns whether that has succeeded for the first time.
    pub(super) async fn refresh(&mut self) -> bool {
        self.link = self.host.observe().await;
        self.loaded = self.load().await;
        if self.loaded.is_err() || std::mem::replace(&mut self.has_loaded, true) {
            return false;
        }
        let mut state = self.state.clone();
        state.trial.take_if(|trial| trial.step == TrialStep::Unpacked);
        // A rejection belongs to the content and the definition together.
        let fingerprint = self.target.fingerprint();
        if state.rejected.take_if(|rejection| rejection.configuration != fingerprint).is_some() {
            state.failed_turn = None;
        }
        if self.has_other_name() {
            state.failed_turn = None;
            state.policy = None;
        }
        if state != self.state {
            self.insist(state).await;
        }
        true
    }

    async fn load(&mut self) -> Result<(), String> {
        let state = self.host.load().await?;
        if self.is_unsaved {
            self.insist(self.state.clone()).await;
        } else {
            self.state = state;
        }
        Ok(())
    }

    pub(super) async fn await_orphan(&mut self) {
        self.loaded = self.host.perform(Task::AwaitOrphan).await;
    }

    /// Returns whether the releases are those of another name that had this path.
    pub(super) fn has_other_name(&self) -> bool {
        self.state.name.as_ref().is_some_and(|name| *name != self.target.name().to_string())
    }

    pub(super) async fn make_room(&mut self) {
        let (Some(room), Ok(())) = (self.seen.room, &self.loaded) else { return };
        // Until a revert has been reloaded, the service still runs the previous release.
        let may_delete = self.state.releases.pending.is_none();
        if self.handled_room.replace(room) != Some(room) && room.is_current(self.host.now_ms()) && may_delete {
            // The download reports a lack of space that remains.
            drop(self.host.perform(Task::MakeRoom(room)).await);
            drop(self.load().await);
        }
    }

    pub(super) async fn prune(&mut self) {
        if std::mem::take(&mut self.must_prune) {
            // The attempt has reported an unreadable state.
            drop(self.host.perform(Task::Prune(self.prepared.as_ref().map(|it| it.release.clone()))).await);
        }
    }

    pub(super) async fn save(&mut self, state: State) -> Result<(), String> {
        self.host.perform(Task::Save(Box::new(state.clone()))).await?;
        self.state = state;
        self.is_unsaved = false;
        Ok(())
    }

    /// Adopts `state` even if it cannot be saved, because a full disk must not prevent a revert.
    pub(super) async fn insist(&mut self, state: State) {
        if self.save(state.clone()).await.is_err() {
            self.state = state;
            self.is_unsaved = true;
        }
    }

    /// Like [`Self::insist`], for a change that may leave the state as it is.
    pub(super) async fn amend(&mut self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.clone();
        change(&mut state);
        if state != self.state {
            self.insist(state).await;
        }
    }

    /// Performs a task whose failure must not stop the sequence.
    pub(super) async fn attempt_task(&self, task: Task<H::Unpacked>) {
        if let Err(message) = self.host.perform(task).await {
            warn!("[Deploy] {message}");
        }
    }

    /// Returns the inputs, with a version that is not stored if a retained release has its content.
    pub(super) fn wanted(&self) -> Wanted {
        let mut wanted = self.host.wanted();
        let unstored = wanted.unstored.take().filter(|goal| self.retained(goal).is_some());
        Wanted { version: wanted.version.take().or(unstored), ..wanted }
    }

    /// Returns the release that was live before, if it has the content of the version `goal`.
    pub(super) fn retained(&self, goal: &Goal) -> Option<&Release> {
        let DeploymentState { live, previous, .. } = &self.state.releases;
        // One with a higher number has failed.
        let was_live =
            |it: &&Release| live.as_ref().is_some_and(|live| live.file == it.file && live.version > it.version);
        let is_idle = |it: &&Release| !self.link.leads_to(it) && self.spoiled.as_ref() != Some(&it.dir);
        let previous = previous.as_ref().filter(was_live).filter(is_idle).filter(|it| self.has_content(it, goal));
        if self.host.wanted().latest.as_ref() == Some(&goal.update) { previous } else { None }
    }

    /// Undoes writes through hard links, and notes if the service must read the live release again.
    pub(super) async fn repair(&mut self, sharer: Sharer) -> Result<(), String> {
        let Repair { has_new_data, result } = self.host.repair(sharer).await;
        self.awaits_source = result.is_err() && self.host.wanted().version.is_none();
        self.amend(|state| state.must_reload |= has_new_data).await;
        result
    }

    /// Returns whether that version has arrived since.
    pub(super) fn can_repair(&self) -> bool {
        self.awaits_source && self.state.trial.is_none() && self.host.wanted().version.is_some()
    }

    /// Returns the release of `goal`, and unpacks it unless that has been done.
    pub(super) async fn prepare(&mut self, goal: &Goal) -> Result<Prepared<H::Unpacked>, String> {
        if let Some(prepared) = self.prepared.clone().filter(|prepared| prepared.goal == *goal) {
            return Ok(prepared);
        }
        self.discard_prepared();
        if let Some(retained) = self.retained(goal).cloned() {
            if let Some(unpacked) = self.host.revive(goal, &retained).await {
                let release = goal.label(retained);
                return Ok(self.prepared.insert(Prepared { goal: goal.clone(), release, unpacked }).clone());
            }
            self.spoiled = Some(retained.dir);
        }
        let DeploymentState { live, pending, .. } = &self.state.releases;
        let (release, unpacked) = self.host.unpack(goal, live.as_ref().or(pending.as_ref())).await?;
        Ok(self.prepared.insert(Prepared { goal: goal.clone(), release, unpacked }).clone())
    }

    /// Takes the release of `goal` in order to change to it. The service may have written to it while it waited.
    pub(super) async fn take_prepared(
        &mut self,
        goal: &Goal,
        has_waited: bool,
    ) -> Result<Prepared<H::Unpacked>, String> {
        let mut prepared = self.prepare(goal).await?;
        if has_waited && self.host.is_stale(&prepared.unpacked).await {
            self.discard_prepared();
            prepared = self.prepare(goal).await?;
        }
        self.discard_prepared();
        Ok(prepared)
    }

    pub(super) fn discard_prepared(&mut self) {
        self.prepared = None;
        self.must_prune = true;
    }

    pub(super) fn is_live(&self, release: &Release) -> bool {
        self.state.releases.live.as_ref().is_some_and(|live| live.dir == release.dir)
    }

    /// Returns whether the service may have worked with a release of this deployment.
    pub(super) fn has_run(&self) -> bool {
        self.state.releases.live.is_some() || self.state.trial.is_some() || self.state.replaced.is_some()
    }

    pub(super) fn linked(&self) -> Option<&Release> {
        let DeploymentState { live, previous, pending } = &self.state.releases;
        let candidate = self.state.trial.iter().map(|trial| &trial.release);
        [live, pending, previous, &self.state.replaced]
            .into_iter()
            .flatten()
            .chain(candidate)
            .find(|release| self.link.leads_to(release))
    }

    /// Returns whether it has a symlink that is not left over from an earlier use of the path.
    pub(super) fn is_in_use(&self) -> bool {
        self.linked().is_some() && (self.has_run() || self.state.releases.pending.is_some())
    }

    /// Returns whether the service has been reloaded with the linked release.
    pub(super) fn is_active(&self) -> bool {
        let is_settled = |it: &Release| self.is_live(it) && self.state.releases.pending.is_none();
        self.linked().is_some_and(|it| self.state.trial.is_some() || self.is_reloaded || is_settled(it))
    }

    pub(super) fn is_check_unproven(&self) -> bool {
        self.state.passed_check.as_ref().is_some_and(|passed| *passed != self.health_fingerprint)
    }

    /// Returns whether the present health check has passed, and has not failed since.
    pub(super) fn was_passing(&self) -> bool {
        self.state.passed_check.is_some() && !self.is_check_unproven()
    }

    /// Begins the message of a failed version with the state of the live release, if that does not work either.
    pub(super) fn explain(&self, message: String) -> String {
        let Some(Release { version, .. }) = &self.state.releases.live else { return message };
        match &self.health {
            Health::Passed | Health::Unknown => message,
            Health::Unhealthy(reason) => {
                format!("the service may be down: v{version} is unhealthy: {reason}\n{message}")
            }
            Health::ReloadFailed(reason) => {
                format!("the service may be down: reloading v{version} fails: {reason}\n{message}")
            }
        }
    }
}
