//! Reads a service's inputs, and continues from the state that an earlier sequence has saved.
//!
//! Every state file is written before the step that depends on it. So after a crash, each has the state from either before or
//! after the last save, and the service can continue from any of them.

use grapevine_control::wire::deploy_state::{HeldSlot, Phase, ServiceState, State, TrialStep};
use grapevine_control::wire::slot::Maintenance;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Host, Task};
use crate::deploy::sequence::member::{Life, Member};
use crate::deploy::sequence::planner::Id;

impl<H: Host> Member<H> {
    /// Returns the revisions in which it has failed, if its definition has changed since.
    fn redefined_revisions(&self) -> &[u64] {
        let is_redefined = self.state.rejected.as_ref().is_some_and(|it| it.configuration != self.target.fingerprint());
        if is_redefined { &self.state.rejected_revisions } else { &[] }
    }

    /// Forgets what does not apply to this definition, and finds the steps that a crash may have cut short.
    fn take_up(&mut self, is_one_run: bool, redefined: &[u64]) {
        let fingerprint = self.target.fingerprint();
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
        if has_other_name || has_lapsed || state.rejected.as_ref().is_none_or(|it| it.configuration != fingerprint) {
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
    /// Reads the inputs, and the disk of each deployment for which something is new or due.
    pub(super) async fn refresh(&mut self) {
        let now_ms = self.round_ms;
        for member in self.members.iter_mut().filter(|member| member.life != Life::Ended) {
            let mut wanted = member.wanted();
            if wanted.revision != member.seen.revision || now_ms >= member.attempts.inspection_ms {
                member.read().await;
                wanted = member.wanted();
            }
            member.seen = wanted;
        }

        let is_new = |id: &Id| matches!(self[*id].life, Life::Booting | Life::Redefined) && self[*id].loaded.is_ok();
        let new: Vec<_> = self.ids().filter(is_new).collect();
        if new.is_empty() {
            return;
        }

        let is_boot = self.members.iter().all(|member| member.life == Life::Booting);
        self.take_up(&new);
        // Servers need the live versions now, although the rest may take long.
        self.publish();
        for id in new {
            self[id].loaded = self[id].host.perform(Task::AwaitOrphan).await;
        }
        if is_boot {
            self.recall_slot().await;
            // The service may be starting too. Only a change that it still has a slot for is under way.
            self.begin_start();
            self.is_starting &= self.state.slot.is_some() || !self.is_paced();
        }
    }

    /// Continues where an earlier sequence has stopped.
    fn take_up(&mut self, new: &[Id]) {
        let is_unconverted = self.members.iter().all(|member| member.state.service.is_none());
        let is_one_run = self.is_one_run;
        let mark = self.members.iter().map(|member| member.state.hold).max().unwrap_or_default();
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
            self.recall_trial(id);
            if let Some(stored) = if is_unconverted { self.convert(id) } else { self[id].state.service.clone() } {
                // The load balancer may have taken the machine back, as after a reboot.
                let phase = if stored.phase == Phase::Drained { Phase::Draining } else { stored.phase };
                let must_drain = stored.maintenance.is_active() && phase == Phase::Draining;
                let mut names = [&self.state.names[..], &stored.names].concat();
                names.sort();
                names.dedup();
                self.state = ServiceState {
                    phase: phase.min(self.state.phase),
                    maintenance: if must_drain {
                        Maintenance::Draining
                    } else {
                        stored.maintenance.max(self.state.maintenance)
                    },
                    // A crash may have left a slot in one file after its revocation was saved in another.
                    slot: self.state.slot.or(if self[id].state.hold == mark { stored.slot } else { None }),
                    names,
                    ..stored
                };
            }
        }

        self.recall_checks();
        for &id in new {
            self[id].stays_linked = !self.works_without(id);
        }
        // A crash between two swaps has left half a revision, which the service must not load.
        if self.members.iter().any(|it| it.unproven().is_some_and(|release| !it.link.leads_to(release))) {
            self.abandon();
        }
    }

    /// Derives the service's state from the flags that Grapevine 0.5.0 stored for each name.
    fn convert(&self, id: Id) -> Option<ServiceState> {
        let member = &self[id];
        let State { releases, trial, must_undrain, is_undraining, .. } = &member.state;
        let is_swapping = trial.as_ref().map_or(releases.pending.is_some() && member.has_run(), |it| {
            it.step == TrialStep::Trying && it.soak.is_none()
        });
        let phase = match (must_undrain, is_undraining) {
            (true, true) => Phase::Undraining,
            (true, false) => Phase::Draining,
            (false, _) => Phase::Undrained,
        };
        let slot = self.is_paced().then_some(HeldSlot { number: self.number, soak_ms: 0, has_failed: false });
        (*must_undrain || is_swapping).then(|| ServiceState {
            phase,
            slot,
            names: vec![member.key],
            ..ServiceState::default()
        })
    }
}
