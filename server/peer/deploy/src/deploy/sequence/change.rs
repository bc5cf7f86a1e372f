//! The one way from one revision to another: check, take the slot, drain, save the intent, swap all, reload.
//!
//! The rounds that follow bring the service back. After a restart, a version repeats its steps from the swap, so its
//! commands run at least once, and a trial that has not reached its reload's end reverts.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;

use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{Phase, TrialRelease};
use grapevine_control::wire::slot::{Made, Proof};
use grapevine_tree::unpack::links::Sharer;
use shared::wire::deployment::{DeploymentState, Release};

use crate::deploy::conflicts::Order;
use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::attempts::Retry;
use crate::deploy::sequence::check::Check;
use crate::deploy::sequence::failure::{Failure, Subject};
use crate::deploy::sequence::host::{Fault, Goal, Host, Link, Prepared, Task};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::blame::Blame;
use crate::deploy::sequence::planner::{Action, Found, Id, Move, Permit};
use crate::deploy::service::Artifact;
use crate::hook::Step;

/// Number of restarts in a row after which a reload is taken to be their cause.
const MAX_RESTARTS: u32 = 3;

/// Why a change has ended before its reload.
#[derive(Debug)]
pub(super) enum Stop {
    /// A step of this deployment has failed, or without one, a step of the service.
    Failed(Option<Id>, String),
    /// The planner would no longer choose it.
    Obsolete,
}

fn of(id: Id) -> impl Fn(String) -> Stop {
    move |message| Stop::Failed(Some(id), message)
}

impl<H: Host> Sequence<H> {
    pub(super) async fn change(&mut self, permit: Permit, mut moves: Vec<Move>) {
        self.sort_by_after(&mut moves, |it| it.id);
        self.checks.iter_mut().for_each(Check::restart);
        let before: Vec<_> = self.members.iter().map(|member| member.activity).collect();
        for &part @ Move { id, action } in &moves {
            let is_forward = part.is_deploy() || (action == Action::Reload && self[id].unproven().is_some());
            self[id].activity = if is_forward { Activity::Activating } else { Activity::Reverting };
            self[id].work = self.facts().work_of(part);
        }
        self.commit().await;

        let result = self.take_steps(permit, &moves).await;
        if result.is_err() || !self.is_starting {
            for (member, before) in self.members.iter_mut().zip(before) {
                member.activity = if self.is_starting { before } else { Activity::Idle };
            }
        }
        if let Err(Stop::Failed(culprit, message)) = result {
            for Move { id, action } in moves.into_iter().filter(|it| culprit.is_none_or(|id| id == it.id)) {
                if action == Action::Deploy {
                    self.fail_want(id, self.facts().is_granted(id), message.clone());
                } else {
                    self.retry_duty(id, message.clone());
                }
            }
        }
    }

    fn sort_by_after<T>(&self, items: &mut [T], id: impl Fn(&T) -> Id) {
        let order = Order::of(items.iter().map(|it| self[id(it)].artifact()));
        items.sort_by_cached_key(|it| order.depth(self[id(it)].artifact()));
    }

    async fn take_steps(&mut self, permit: Permit, moves: &[Move]) -> Result<(), Stop> {
        let new = || moves.iter().filter(|it| it.is_deploy()).map(|it| it.id);
        // Such a check may read the other name through its symlink.
        let checks_late = |id: &Id| {
            let Artifact { check, after, .. } = self[*id].artifact();
            check.is_some() && after.iter().any(|name| new().any(|other| self[other].name() == name))
        };
        let (late, early): (Vec<_>, Vec<_>) = new().partition(checks_late);
        for id in new() {
            self.renew_prepared(id).await?;
        }
        for &id in &early {
            self.check(id).await?;
        }
        if permit == Permit::Down && !self.is_still_down().await {
            return Err(Stop::Obsolete);
        }

        let soak_ms = if permit == Permit::Incomplete { 0 } else { self.take_out(permit, moves).await? };
        if let [Move { id, action: Action::Stop }] = *moves {
            return self.stop(id).await.map_err(of(id));
        }
        if new().any(|id| self.is_obsolete(id)) {
            return Err(Stop::Obsolete);
        }
        for &id in &early {
            self[id].seal().await.map_err(of(id))?;
        }

        let unstarted = late.iter().filter(|id| !self.facts().has_program_run(**id) && self[**id].unproven().is_some());
        let unstarted: Vec<_> = unstarted.map(|id| (*id, self[*id].checkpoint())).collect();
        self.save_intent(moves).await?;
        let swapped = self.swap_all(moves, &late).await;

        // A late check has prevented the swap. The intent has displaced `previous`, whose workers may still be finishing.
        for (id, before) in unstarted {
            if swapped.is_err() && self[id].linked() != self[id].current() {
                self[id].restore(before);
            }
        }
        new().for_each(|id| self[id].discard_prepared());
        swapped.inspect_err(|_| self.abandon())?;
        if permit != Permit::Incomplete {
            // An earlier version that is still unproven keeps its soak.
            let has_others = self.ids().filter(|id| self[*id].unproven().is_some()).count()
                > new().filter(|id| self[*id].unproven().is_some()).count();
            self.state.soak_ms = soak_ms.max(if has_others { self.state.soak_ms } else { 0 });
            self.state.is_first = matches!(permit, Permit::Turn { soak_ms: Some(_) });
            self.reload(moves).await;
        }
        Ok(())
    }

    /// Returns whether the prepared release is no longer wanted. Its version may also have been deleted or distrusted.
    fn is_obsolete(&self, id: Id) -> bool {
        let member = &self[id];
        let now = member.host.wanted();
        let is_wanted = if self.facts().is_granted(id) {
            now.latest == member.seen.latest && now.participant.is_open(member.participation.rollout())
        } else {
            let label = |goal: &Goal| (Arc::clone(&goal.update), goal.publisher.clone());
            now.version.or(now.unstored).as_ref().map(label) == member.seen.version.as_ref().map(label)
        };
        now.is_stopping || !is_wanted
    }

    /// Discards a release that the service has written to while it waited.
    async fn renew_prepared(&mut self, id: Id) -> Result<(), Stop> {
        let member = &mut self[id];
        if let Some(Prepared { unpacked, has_waited: true, .. }) = &member.prepared
            && member.host.is_stale(unpacked).await
        {
            member.discard_prepared();
            return Err(Stop::Obsolete);
        }
        Ok(())
    }

    /// Brings the shared data over from the name's other path.
    async fn inherit(&self, id: Id) -> Result<(), String> {
        for other in self.other_paths(id).collect::<Vec<_>>() {
            self[other].secure().await?;
            self[id].host.perform(Task::Inherit(self[other].artifact().path.clone())).await?;
        }
        Ok(())
    }

    async fn check(&mut self, id: Id) -> Result<(), Stop> {
        let member = &self[id];
        let release = member.prepared.as_ref().ok_or(Stop::Obsolete)?.release.clone();
        self.inherit(id).await.map_err(of(id))?;
        member.secure().await.map_err(of(id))?;
        member.host.perform(Task::Share(release.clone())).await.map_err(of(id))?;
        member.host.perform(Task::Expose(release.clone())).await.map_err(of(id))?;

        let cancel = async {
            let mut revision = member.seen.revision;
            while !self.is_obsolete(id) {
                member.host.changed(revision, u64::MAX).await;
                revision = member.host.wanted().revision;
            }
        };
        let checked = member.host.run(Step::Check, &release, cancel).await;
        let is_obsolete = self.is_obsolete(id);
        let member = &mut self[id];
        member.repair(if checked.is_ok() { Sharer::Stays } else { Sharer::Failed }).await;

        // Whatever its first check has left in a retained release may be in the way of the second.
        let is_spoiled =
            checked.is_err() && member.state.releases.previous.as_ref().is_some_and(|it| it.dir == release.dir);
        if is_spoiled {
            member.spoiled = Some(release.dir);
        }
        if is_obsolete || is_spoiled {
            member.discard_prepared();
            return Err(Stop::Obsolete);
        }
        checked.map_err(|fault| of(id)(fault.message))
    }

    /// Takes the slot and drains. Returns the soak of the change.
    async fn take_out(&mut self, permit: Permit, moves: &[Move]) -> Result<u64, Stop> {
        let before = self.state.clone();
        let soak_ms = self.take_slot(permit, moves);
        let is_failing = |id: Id| self[self[id].check].health > Health::Unknown || self[id].reload_failure.is_some();
        let unfinished = self.ids().filter(|id| self.is_changing(*id) && !is_failing(*id));
        let facts = self.facts();
        // A drain that needs the service must not keep a failed release in place.
        let has_users =
            moves.iter().all(|it| facts.has_program_run(it.id) && !is_failing(it.id) && !self[it.id].must_revert());
        self.state.names = moves.iter().map(|it| it.id).chain(unfinished).map(|id| self[id].key).collect();
        let must_drain = self.has_drain() && before.phase != Phase::Drained;
        self.state.phase = if must_drain { Phase::Draining } else { before.phase.min(Phase::Undrained) };
        self.choose_checks();

        if (must_drain || self.state.slot != before.slot)
            && let Err(message) = self.save().await
            && moves.iter().all(|it| it.is_deploy())
        {
            self.state = before;
            return Err(Stop::Failed(None, message));
        }
        // No check runs while it waits for its connections, which can take minutes.
        self.checks.iter_mut().filter(|check| must_drain && check.decides).for_each(Check::doubt);
        self.publish();
        let drained =
            if must_drain { self.drain_for(moves).await.map(|()| self.state.phase = Phase::Drained) } else { Ok(()) };

        self.well_since_ms = None;
        self.checks.iter_mut().for_each(|check| check.found = Found::Nothing);
        self.begin_start();
        match drained {
            Err(fault) if has_users => Err(Stop::Failed(None, fault.message)),
            Ok(()) | Err(_) => Ok(soak_ms),
        }
    }

    /// Makes the releases of `moves` the current ones. A full disk prevents a new release, but no revert.
    async fn save_intent(&mut self, moves: &[Move]) -> Result<(), Stop> {
        let before: Vec<_> = self.members.iter().map(Member::checkpoint).collect();
        let is_paced = self.facts().is_paced();
        self.drop_tied_bases(moves);
        for &part @ Move { id, action } in moves {
            let trial = if part.is_deploy() { self.trial_of(id) } else { None };
            if trial.is_none() {
                self[id].state.made =
                    is_paced.then(|| Made { change: self.facts().describe(part), proof: Proof::None });
            }
            if self[id].current().is_none() {
                self[id].stays_linked = !self.facts().works_without(id);
            }
            match action {
                Action::Deploy => self[id].advance(trial),
                Action::Revert | Action::Withdraw if self[id].base().is_none() => self.choose_reloader(id),
                Action::Revert | Action::Withdraw => {
                    let linked = self[id].linked().cloned();
                    self[id].retreat(linked).await;
                }
                Action::Reload | Action::Stop => self[id].repeat(),
            }
            self[id].note_restart();
        }
        moves.iter().filter(|it| it.is_deploy()).for_each(|it| self.note_partners(it.id));

        if let Err(message) = self.save().await
            && let Some(new) = moves.iter().find(|it| it.is_deploy())
        {
            self.members.iter_mut().zip(before).for_each(|(member, before)| member.restore(before));
            return Err(Stop::Failed(Some(new.id), message));
        }
        Ok(())
    }

    /// Chooses the deployment whose reload makes the service forget `id`, which is about to be unlinked.
    fn choose_reloader(&mut self, id: Id) {
        self[id].mark_for_revert();
        let runs = |other: &Id| *other != id && self[*other].has_run() && self[*other].linked().is_some();
        let reloader = self.other_paths(id).chain(self.sharing_check(id)).chain(self.ids()).find(runs);
        if let Some(other) = reloader {
            self[other].repeat();
            self[other].activity = self[other].activity.max(Activity::Reverting);
            self.state.names.insert(self[other].key);
        }
    }

    async fn swap_all(&mut self, moves: &[Move], late: &[Id]) -> Result<(), Stop> {
        for &Move { id, action } in moves {
            if late.contains(&id) {
                self.publish();
                match self.check(id).await {
                    // Each further attempt would drain the machine again.
                    Err(Stop::Failed(_, message)) if self.facts().has_program_run(id) => {
                        self.failures.push_back(Failure::of_release(id, &message));
                        return Err(Stop::Obsolete);
                    }
                    checked => checked?,
                }
                self[id].seal().await.map_err(of(id))?;
            }

            let leaves_live = self[id].is_linked_to_live();
            self[id].swap(action != Action::Deploy).await.map_err(of(id))?;
            if action == Action::Deploy {
                if leaves_live {
                    self[id].state.replaced = None;
                }
                self.begin_trial(id);
            }
        }
        Ok(())
    }

    /// Runs the service's `reload` once, after that of each deployment which has its own, such as a unit file.
    async fn reload(&mut self, moves: &[Move]) {
        // At a first start, the other names have only been linked.
        let services: BTreeSet<_> = moves.iter().map(|it| self[it.id].check).collect();
        let is_touched = |id: Id| self.is_changing(id) || services.contains(&self[id].check);
        let mut due: Vec<_> =
            self.ids().filter(|id| self[*id].state.must_reload && self[*id].is_in_use() && is_touched(*id)).collect();
        self.sort_by_after(&mut due, |id| *id);
        due.sort_by_key(|id| self[*id].deployment.inherits_reload());
        for check in self.checks.iter_mut().filter(|check| check.decides) {
            check.health = Health::Unknown;
            check.error = None;
        }
        self.publish();

        // Again, because the service has kept running at the path that it leaves.
        for id in self.ids() {
            if due.contains(&id) && !self.facts().is_superseded(id) {
                drop(self.inherit(id).await);
            } else if self[id].removal().is_some() && self[id].is_in_use() {
                drop(self[id].secure().await);
            }
        }

        let mut has_failed = false;
        while let Some(&first) = due.iter().find(|id| !self.facts().is_superseded(**id)).or(due.first()) {
            let is_shared = |id: Id| self[id].deployment.inherits_reload() && self[first].deployment.inherits_reload();
            let is_covered = |id: &mut Id| {
                *id == first
                    || (self[*id].check == self[first].check && (is_shared(*id) || self.facts().is_superseded(*id)))
            };
            let covered: Vec<_> = due.extract_if(.., is_covered).collect();
            let Err(fault) = self.run_reload(first, &covered).await else { continue };

            let is_new = |id: Id| self[id].is_on_probation() || (self[id].soak_ms().is_none() && self[id].is_trying());
            let check = self[first].check;
            if self.sharing_check(first).any(is_new) && self.facts().blame(check, true) != Blame::Nobody {
                self.failures.push_back(Failure { subject: Subject::Reload(check), fault });
                return self.is_starting = true;
            }
            for id in covered {
                self[id].reload_failure = Some(fault.headline.clone());
                self[id].note_result(false);
                self.retry_duty(id, fault.message.clone());
            }
            has_failed = true;
        }

        self.begin_start();
        if has_failed {
            self.checks.iter_mut().for_each(|check| check.patience_ms = 0);
            self.is_hopeless = true;
        }
    }

    async fn run_reload(&mut self, first: Id, covered: &[Id]) -> Result<(), Fault> {
        let is_fatal = covered.iter().any(|id| self[*id].state.restarts >= MAX_RESTARTS);
        if is_fatal && covered.iter().any(|id| self[*id].is_on_probation()) {
            let headline = format!("the peer restarted {MAX_RESTARTS} times before it finished");
            return Err(Fault::new(Step::Reload, &headline));
        }

        // A command that is given the former path would lead the service back to it.
        let runner = if self[first].deployment.inherits_reload() || self.facts().is_superseded(first) {
            self.facts().runner(first, Step::Reload)
        } else {
            first
        };
        for _ in 0..2 {
            if !is_fatal && let Some(release) = self[runner].linked() {
                self[runner].host.run(Step::Reload, release, pending()).await?;
            }
            for id in covered {
                self[*id].note_reload().await;
            }
            // The release that the service has left may have written to the live one while it stopped.
            if covered.iter().all(|id| !self[*id].state.must_reload) {
                break;
            }
        }
        Ok(())
    }
}

impl<H: Host> Member<H> {
    fn is_linked_to_live(&self) -> bool {
        self.linked().is_some_and(|it| self.is_live(it))
    }

    /// Lets the prepared release supply the shared paths that nothing else has, in place of one that it replaces.
    async fn seal(&self) -> Result<(), String> {
        if let Some(replaced) = self.linked().filter(|it| !self.is_live(it)) {
            self.attempt(Task::Secure(replaced.clone())).await;
            self.attempt(Task::Unseed(replaced.clone())).await;
        }
        let Some(prepared) = &self.prepared else { return Ok(()) };
        self.host.perform(Task::Seal(prepared.unpacked.clone())).await
    }

    /// Makes the prepared release the current one. The linked one stays on disk, because its workers may still be finishing.
    fn advance(&mut self, trial: Option<TrialRelease>) {
        let Some(Prepared { release, .. }) = self.prepared.clone() else { return };
        let left = self.linked().filter(|it| !self.is_live(it)).cloned();
        let has_run = self.has_run();
        let is_on_live = self.is_linked_to_live();
        self.participation.has_left |= trial.is_none() && self.is_on_own_candidate();
        self.unmark();

        let state = &mut self.state;
        state.releases.previous.take_if(|previous| previous.dir == release.dir);
        if has_run {
            // A late check may still prevent the swap. Until then, the workers to protect are those that the live release replaced.
            state.replaced = if is_on_live { state.replaced.take() } else { left };
        } else if trial.is_none() {
            state.releases.previous = left.or(state.releases.previous.take());
        }
        if trial.is_none() {
            state.rejected = None;
            state.releases.pending = Some(release);
        } else if state.releases.live.is_some() {
            state.releases.pending = None;
        }
        state.failed_trial.take_if(|failed| trial.as_ref().is_some_and(|it| it.rollout >= failed.rollout));
        state.trial = trial;
        state.restarts = 0;
        state.must_reload = true;
    }

    /// Returns to the release that ran before the current one, if any. `linked` stays on disk for its workers.
    async fn retreat(&mut self, linked: Option<Release>) {
        self.leave_candidate();
        let base = self.base().cloned();
        let mut left = linked.filter(|it| Some(it) != base.as_ref());
        if let Some(unlinked) = self.current().filter(|it| Some(*it) != left.as_ref()) {
            self.attempt(Task::Unseed(unlinked.clone())).await;
            // The service has run it, and its symlink has gone since.
            let has_failed = self.state.rejected.is_some() && self.link == Link::Missing;
            left = left.or((has_failed || !self.state.must_reload).then(|| unlinked.clone()));
        }

        let left = left.or(self.state.releases.previous.take());
        self.state.must_reload = base.is_some();
        self.state.releases = DeploymentState { live: self.state.releases.live.take(), previous: left, pending: base };
        self.state.trial = None;
        self.state.partners.clear();
        self.state.restarts = 0;
        self.unmark();
        self.attempts.inspection_ms = 0;
    }

    /// Notes that the service must read the current release again.
    fn repeat(&mut self) {
        self.state.must_reload = true;
        if self.state.trial.is_none() {
            self.state.releases.pending = self.current().cloned();
        }
    }

    /// Points the symlink at the current release, and brings the shared directory up to date before the service reads it.
    async fn swap(&mut self, is_retained: bool) -> Result<(), String> {
        // A first release is unlinked before its state changes, in which a restart would find nothing left to undo.
        let release = if self.leaving().is_some() && self.base().is_none() { None } else { self.current().cloned() };
        let former = self.linked().cloned();
        drop(self.secure().await);
        // If the symlink could not be moved away, it cannot be moved back either. A fleet configuration applies with its swap.
        let is_in_place =
            release.as_ref().is_some_and(|it| self.link.leads_to(it)) && !self.service().is_configuration();
        let swapped = if is_in_place { Ok(()) } else { self.host.perform(Task::Swap(release.clone())).await };
        self.link = self.host.observe().await;
        swapped?;
        if release.is_none() {
            self.retreat(former.clone()).await;
        }
        self.reload_failure = None;
        self.must_prune = true;

        // Again, because the service has kept running.
        if let Some(former) = former {
            self.attempt(Task::Secure(former)).await;
        }
        if is_retained {
            drop(self.secure().await);
            if let Some(rejected) = &self.state.releases.previous {
                self.attempt(Task::Unseed(rejected.clone())).await;
            }
        } else {
            self.recovery = Retry::default();
        }
        match release {
            Some(release) if self.is_live(&release) => self.repair(Sharer::Failed).await,
            // A first release may stay linked even if it fails.
            Some(_) if !self.has_run() => self.attempt(Task::KeepSeeds).await,
            Some(_) | None => {}
        }
        Ok(())
    }

    async fn note_reload(&mut self) {
        self.state.must_reload = false;
        self.reload_failure = None;
        if let Some(trial) = &mut self.state.trial {
            trial.soak = trial.soak.or(self.participation.soak);
        }
        if self.current().is_some_and(|it| self.is_live(it)) {
            self.repair(Sharer::Failed).await;
            self.state.releases.pending = None;
        }
        if self.unproven().is_none() {
            self.recovery = Retry::default();
        }
    }
}
