//! Ends the deployments that are no longer defined, and stops a service that has `removed = true`.

use std::future::pending;

use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::State;
use grapevine_control::wire::turn::Need;
use tracing::warn;

use crate::deploy::sequence::host::{Host, Task};
use crate::deploy::sequence::{Id, Sequence};
use crate::deploy::target::Removal;
use crate::hook::Step;

/// Pause after a failure to stop a service.
const STOP_RETRY_MS: u64 = 60_000;

impl<H: Host> Sequence<H> {
    /// Leaves any candidate, because the machine will not learn how its rollout ends, and finishes an interrupted change.
    pub(super) async fn retire(&mut self, id: Id) {
        if self[id].has_retired || self.is_ending() {
            return;
        }
        if self[id].target.removal == Some(Removal::Stopped) {
            return self.stop(id).await;
        }
        if self[id].state.trial.is_some() {
            self[id].participation.must_revert = true;
            return self.settle_trial(id).await;
        }
        let state = self[id].state.clone();
        if let Some(pending) = state.releases.pending.clone()
            && (state.releases.live.is_some() || self.is_moving(id))
        {
            self.revert(id, pending, state).await;
        }
        self[id].has_retired = true;
    }

    /// Drains and stops the declared service of `id`, and deletes the releases of all its deployments.
    async fn stop(&mut self, id: Id) {
        let family: Vec<_> = self.family(id).collect();
        // Another service may share its drain.
        let is_alone = family.len() == self.members.len();
        if self.now_ms() < self.stop_due_ms || family.first() != Some(&id) || !(is_alone || self.take_turn(id).await) {
            return;
        }
        if let Err(message) = self.stop_family(&family).await {
            let headline = message.lines().next().unwrap_or_default();
            warn!("[Deploy] failed to remove the service of {}: {headline}", self[id].target.name());
            self[id].stop_failure = Some(message);
            self.stop_due_ms = self.now_ms() + STOP_RETRY_MS;
        }
    }

    async fn stop_family(&mut self, family: &[Id]) -> Result<(), String> {
        family.iter().try_for_each(|id| self[*id].loaded.clone())?;
        if let Some((id, release)) = family.iter().find_map(|id| Some((*id, self[*id].linked()?.clone()))) {
            if let Err(message) = self.drain(id, &release).await
                && self[id].health == Health::Passed
            {
                return Err(message);
            }
            // The service may be defined again before its releases are gone, and must then be started.
            for other in family {
                self[*other].amend(|state| state.must_reload |= state.releases.live.is_some()).await;
            }
            self[id].host.run(Step::Stop, &release, pending()).await.map_err(|fault| fault.message)?;
        }
        self.hand_over_drain(family).await;
        for id in family {
            let member = &mut self[*id];
            if let Some(linked) = member.linked() {
                member.host.perform(Task::Secure(linked.clone())).await?;
            }
            member.host.perform(Task::Delete).await?;
            member.state = State::default();
            member.turn.claim.need = Need::None;
            member.must_prune = false;
            member.has_retired = true;
        }
        Ok(())
    }

    pub(super) fn removal_due_ms(&self, id: Id) -> u64 {
        let member = &self[id];
        let due_ms = match member.target.removal {
            Some(Removal::Stopped) => self.stop_due_ms,
            _ if member.state.trial.is_some() => member.participation.drain_due_ms,
            _ if member.has_retired => u64::MAX,
            _ => return 0,
        };
        if due_ms > self.now_ms() { due_ms } else { u64::MAX }
    }

    /// Returns whether a removed deployment has nothing left to do.
    pub(super) fn has_ended(&self, id: Id) -> bool {
        let member = &self[id];
        let Some(removal) = member.target.removal else { return false };
        let is_idle = member.state.trial.is_none() && member.state.releases.pending.is_none();
        let has_retired = member.has_retired || (self.is_held() && is_idle && removal != Removal::Stopped);
        // The check of a removed table must not keep the others out of their load balancer.
        let is_heir = |other: Id| {
            self.can_undrain(other) && self[other].target.removal.is_none() && self[other].target.has_health()
        };
        let has_heir = member.state.must_undrain && self.ids().any(is_heir);
        let is_drained = member.state.must_undrain && member.linked().is_some() && !has_heir;
        let has_users = match removal {
            Removal::Stopped | Removal::Replaced | Removal::Ended => false,
            Removal::Omitted => is_drained,
            // Until the service has been reloaded at the new path, it may write to its shared data at this one.
            Removal::Moved => {
                let has_left = self.twins(id).into_iter().any(|twin| self[twin].is_active());
                let may_write = member.linked().is_some() && !member.target.shared.is_empty() && !has_left;
                is_drained || member.has_run() || may_write || !self.is_superseded(id)
            }
        };
        let is_unreadable = member.loaded.is_err() && removal != Removal::Stopped;
        is_unreadable || (has_retired && !has_users && (has_heir || member.turn.claim.need != Need::Taken))
    }
}
