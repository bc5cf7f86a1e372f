//! Continues from the state that an earlier sequence has saved.
//!
//! Every state file is written before the step that depends on it. So after a crash, each has the state from either before or
//! after the last save, and the group can continue from any of them.

use grapevine_control::wire::deploy_state::{Format, GroupRecord, GroupState, Phase, State, TrialStep};
use grapevine_control::wire::slot::Maintenance;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{GroupHost as _, Host, Task};
use crate::deploy::sequence::member::{Life, Member};
use crate::deploy::sequence::planner::Id;

impl<H: Host> Member<H> {
    /// Returns the revisions in which it has failed, if its definition has changed since.
    fn redefined_revisions(&self) -> &[u64] {
        let is_redefined = self.state.rejected.as_ref().is_some_and(|it| it.configuration != self.fingerprint);
        if is_redefined { &self.state.rejected_revisions } else { &[] }
    }

    /// Forgets what does not apply to this definition, and finds the steps that a crash may have cut short.
    fn take_up(&mut self, is_one_run: bool, redefined: &[u64]) {
        let has_other_name = self.has_other_name();
        let state = &mut self.state;
        state.trial.take_if(|trial| trial.step == TrialStep::Unpacked);
        if has_other_name {
            state.policy = None;
            state.made = None;
        }

        // A rejection belongs to the content and the definition together. Suppose that a new key has failed beside settings with
        // a wrong `mode`. If the key stayed rejected, it would fail the fleet configuration that corrects the mode.
        let has_lapsed = state.rejected_revisions.last().is_some_and(|revision| redefined.contains(revision));
        if has_other_name || has_lapsed || state.rejected.as_ref().is_none_or(|it| it.configuration != self.fingerprint)
        {
            state.rejected = None;
            state.failed_turn = None;
        }
        if is_one_run {
            self.forget_rejections();
        }

        let State { releases, trial, is_undraining, must_reload, restarts, .. } = &mut self.state;
        if releases.pending.is_some() && trial.is_none() && !*is_undraining {
            *must_reload = true;
            *restarts += u32::from(self.life == Life::Booting && releases.live.is_some());
        }
        if self
            .unproven()
            .zip(self.state.rejected.as_ref())
            .is_some_and(|(it, rejection)| it.version == rejection.version)
        {
            self.mark_for_revert();
        }
    }
}

impl<H: Host> Sequence<H> {
    /// Takes up the deployments whose states have just been read, and waits for what an earlier run may have left running.
    pub(super) async fn recover(&mut self, new: &[Id]) {
        let is_boot = self.members.iter().all(|member| member.life == Life::Booting);
        let records = if self.saved.is_none() { self.load_records(is_boot).await } else { Vec::new() };
        self.take_up(new, records);

        // Servers need the live versions now, although the rest may take long.
        self.publish();
        for &id in new {
            self[id].loaded = self[id].host.perform(Task::AwaitOrphan).await;
        }
        if is_boot {
            self.recall_slot().await;
            // The service may be starting too. Only a change that it still has a slot for is under way.
            self.begin_start();
            self.is_starting &= self.state.slot.is_some() || !self.facts().is_paced();
        }
    }

    /// Suppose that a machine is drained, and gets an empty data directory. It would never return to its load balancer, so a
    /// group whose record may have been lost is undrained once it is healthy.
    async fn load_records(&mut self, is_boot: bool) -> Vec<GroupRecord> {
        if let Some(records) = self.host.load(&self.paths(|_| true)).await {
            return self.saved.insert(records).clone();
        }

        let may_be_drained =
            |it: &Member<H>| it.state.format == Format::Releases && it.is_in_use() && it.service().undrain.is_some();
        let phase = if is_boot && self.members.iter().any(may_be_drained) { Phase::Undraining } else { Phase::Serving };
        // It has no paths, so the next save differs from it, and makes the group's paths known.
        self.saved = Some(vec![GroupRecord::default()]);
        vec![GroupRecord { state: GroupState { phase, ..GroupState::default() }, ..GroupRecord::default() }]
    }

    fn take_up(&mut self, new: &[Id], records: Vec<GroupRecord>) {
        let is_one_run = self.is_one_run;
        let budget_ms = self.facts().budget_ms();
        // A name that is added again remembers a pass from before its removal, which says nothing about a failing service.
        let continued = self.members.iter().filter(|it| it.life == Life::Redefined && it.is_in_use());
        let is_failing = continued.map(|it| it.state.passed_check.is_none()).min() == Some(true);
        let redefined: Vec<_> = self.members.iter().flat_map(Member::redefined_revisions).copied().collect();

        for &id in new {
            if is_failing {
                self[id].state.passed_check = None;
            }
            self[id].take_up(is_one_run, &redefined);
            self[id].life = Life::Running;
            self.recall_trial(id, budget_ms);
        }
        let migrated = self.migrate(new);
        self.join(records.into_iter().chain(migrated));
        self.recall_checks();

        let facts = self.facts();
        for (id, works_without) in new.iter().map(|id| (*id, facts.works_without(*id))).collect::<Vec<_>>() {
            self[id].stays_linked = !works_without;
        }
        // A crash between two swaps has left half a revision, which the service must not load.
        if self.members.iter().any(|it| it.unproven().is_some_and(|release| !it.link.leads_to(release))) {
            self.abandon();
        }
    }

    /// Continues the changes of the groups that its services have been in. The one that is furthest out counts.
    fn join(&mut self, records: impl Iterator<Item = GroupRecord>) {
        let mark = self.facts().hold_mark();
        for GroupRecord { hold, state: stored, .. } in records {
            let own = std::mem::take(&mut self.state);
            // The load balancer may have taken the machine back, as after a reboot.
            let phase = if stored.phase == Phase::Drained { Phase::Draining } else { stored.phase };
            let must_drain = stored.maintenance.is_active() && phase == Phase::Draining;

            self.state = GroupState {
                phase: phase.min(own.phase),
                maintenance: if must_drain { Maintenance::Draining } else { stored.maintenance.max(own.maintenance) },
                // The slot may have stayed on the disk after its revocation was saved.
                slot: own.slot.or(stored.slot.filter(|_| hold >= mark)),
                names: &own.names | &stored.names,
                ..stored
            };
        }
    }
}
