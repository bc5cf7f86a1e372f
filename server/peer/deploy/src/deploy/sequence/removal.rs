//! Ends the deployments that are no longer defined, and stops a service that has `removed = true`.

use std::future::pending;
use std::sync::Arc;

use grapevine_control::wire::deploy_state::{ServiceState, State};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Host, Task};
use crate::deploy::sequence::member::{Life, Member};
use crate::deploy::sequence::planner::{Drain, Id};
use crate::deploy::target::{Removal, Target};
use crate::hook::Step;

impl<H: Host> Sequence<H> {
    /// Stops the drained service of `id`, and deletes the releases of all its deployments.
    pub(super) async fn stop(&mut self, id: Id) -> Result<(), String> {
        let all: Vec<_> = self.sharing_check(id).collect();
        for id in &all {
            let member = &mut self[*id];
            member.loaded.clone()?;
            // The service may be defined again before its releases are gone, and must then be started.
            member.state.must_reload |= member.state.releases.live.is_some();
        }
        let check = self[id].check;
        self[check].doubt();
        self.commit().await;

        let places = all.iter().filter_map(|id| Some((&self[*id], self[*id].workplace()?)));
        if let Some((member, release)) = places.min_by_key(|(member, _)| member.linked().is_none()) {
            member.host.run(Step::Stop, release, pending()).await.map_err(|fault| fault.message)?;
        }

        // The first one has the service's state, so it goes last.
        for id in all.into_iter().rev() {
            let member = &mut self[id];
            member.secure().await?;
            member.host.perform(Task::Delete).await?;
            member.state = State::default();
            member.saved = State::default();
            member.life = Life::Ended;
        }

        // It will never be back. But another service may share its drain, and keeps the slot until that is undone.
        if !self.members.iter().any(Member::is_active) {
            self.state = ServiceState::default();
        }
        self.begin_start();
        Ok(())
    }

    /// Ends the removed deployments that have nothing left to do, and returns them.
    pub(super) fn end_removed(&mut self) -> Vec<Arc<Target>> {
        let ended: Vec<_> = self.ids().filter(|id| self.has_ended(*id)).collect();
        let is_alone = ended.len() == self.members.len();
        for id in &ended {
            let member = &mut self[*id];
            // A return to this path must reload the service, even if the release here has never been accepted.
            if member.target.removal == Some(Removal::Moved)
                && let Some(left) = member.state.releases.pending.take()
            {
                member.state.releases.previous = Some(left);
            }
            // The next name at its path inherits the service's state.
            if !is_alone || member.target.removal != Some(Removal::Replaced) {
                member.life = Life::Ended;
                member.state.service = None;
                // A fleet configuration that adds it again would otherwise fail without an attempt.
                member.forget_rejections();
                // The restarts until then are not for it.
                member.state.restarted = None;
            }
        }
        ended.into_iter().map(|id| Arc::clone(&self[id].target)).collect()
    }

    fn has_ended(&self, id: Id) -> bool {
        let member = &self[id];
        let Some(removal) = member.target.removal else { return false };
        if removal == Removal::Stopped {
            return member.life == Life::Ended;
        }

        // The check of a removed table must not keep the others out of their load balancer.
        let can_undrain = |it: &Member<H>| {
            it.target.removal.is_none() && it.is_active() && (it.target.undrain.is_some() || !self.is_drained())
        };
        let is_out = self.is_drained() || self.state.slot.is_some_and(|slot| !slot.has_failed);
        let must_come_back = is_out && member.is_active() && !self.members.iter().any(can_undrain);
        let has_users = match removal {
            Removal::Stopped | Removal::Replaced | Removal::Ended => false,
            Removal::Omitted => must_come_back,
            // Until the service has been reloaded at the new path, it may write to its shared data at this one.
            Removal::Moved => {
                let has_left =
                    self.other_paths(id).any(|other| self[other].is_in_use() && !self[other].state.must_reload);
                let may_write = member.linked().is_some() && !member.target.shared.is_empty() && !has_left;
                // The new path may never get a release, so this one waits for that only if it may have something to pass on:
                // a release, shared data, or the only record of the service's policy.
                let is_needed = member.is_in_use() || !member.target.shared.is_empty() || !self.has_started(id);
                member.has_run() || may_write || (is_needed && !self.is_superseded(id))
            }
        };
        let has_work = self.duty(id).is_some() || self.drain() == Drain::Due(id);
        let is_busy = self.is_starting || member.state.trial.is_some() || member.is_on_probation() || has_work;
        member.loaded.is_err() || !(is_busy || has_users)
    }
}
