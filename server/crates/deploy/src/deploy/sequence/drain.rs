//! Takes the machine out of its load balancer before a change, and puts it back once the service is healthy.

use std::future::pending;

use grapevine_control::wire::deploy_report::Health;
use shared::wire::deployment::Release;
use tracing::warn;

use crate::deploy::sequence::host::{Fault, Host};
use crate::deploy::sequence::{Id, Sequence};
use crate::hook::Step;

impl<H: Host> Sequence<H> {
    /// Keeps one deployment for each distinct command of `step`.
    pub(super) fn distinct(&self, step: Step, ids: impl IntoIterator<Item = Id>) -> Vec<Id> {
        let mut distinct: Vec<Id> = Vec::new();
        for id in ids {
            let program = self[id].target.program(step);
            if program.is_some() && distinct.iter().all(|other| self[*other].target.program(step) != program) {
                distinct.push(id);
            }
        }
        distinct
    }

    /// Returns the deployments whose command of `step` runs. Commands need a release to run in, so one without a symlink
    /// counts only if no other has the command.
    fn runners(&self, step: Step, first: Id) -> Vec<Id> {
        let ids = std::iter::once(self.judge(first)).chain(self.ids());
        let linked = self.distinct(step, ids.clone().filter(|id| self[*id].linked().is_some()));
        if linked.is_empty() { self.distinct(step, ids.filter(|id| self[*id].state.must_undrain)) } else { linked }
    }

    /// Drains for a change of `id` to `next`.
    pub(super) async fn drain(&mut self, id: Id, next: &Release) -> Result<(), String> {
        let has_drain =
            |other: Id| self[other].target.drain.is_some() && (other == id || self[other].linked().is_some());
        if !self.ids().any(has_drain) {
            return Ok(());
        }
        for other in self.ids() {
            if other == id || (self.is_checked(other) && self.must_pass(id, other)) {
                self[other].amend(|state| state.must_undrain = true).await;
            }
        }
        if self.is_drained {
            return Ok(());
        }
        self.health_due_ms = 0;
        self.publish();
        for runner in self.runners(Step::Drain, id) {
            let member = &self[runner];
            match member.host.run(Step::Drain, member.linked().unwrap_or(next), pending()).await {
                Ok(()) => {}
                // The service may not have started yet.
                Err(_) if !self.has_started(id) => return Ok(()),
                Err(fault) => return Err(fault.message),
            }
        }
        self.is_drained = true;
        Ok(())
    }

    /// Returns whether the machine is drained, and no check has found the service unhealthy.
    pub(super) fn awaits_undrain(&self) -> bool {
        let drained = || self.members.iter().filter(|member| member.state.must_undrain);
        drained().count() > 0 && drained().all(|member| member.health <= Health::Unknown)
    }

    /// Returns the deployments whose checks must pass before the machine is undrained.
    pub(super) fn drained(&self) -> Vec<Id> {
        let is_drained =
            |id: &Id| self[*id].state.must_undrain && self[*id].linked().is_some() && !self.is_superseded(*id);
        let mut drained: Vec<_> = self.ids().filter(is_drained).collect();
        // Nothing will start a removed deployment that has never worked, so its check may fail for ever.
        if drained.iter().any(|id| self[*id].has_run()) {
            drained.retain(|id| self[*id].has_run() || self[*id].target.removal.is_none());
        }
        drained
    }

    pub(super) fn can_undrain(&self, id: Id) -> bool {
        self[id].linked().is_some() && self[id].target.undrain.is_some()
    }

    /// Leaves the undraining, and the turn that lasts until then, to the deployments that stay when `leaving` have ended.
    pub(super) async fn hand_over_drain(&mut self, leaving: &[Id]) {
        let heirs: Vec<_> = self.ids().filter(|id| !leaving.contains(id) && self.can_undrain(*id)).collect();
        if heirs.is_empty() || !leaving.iter().any(|id| self[*id].state.must_undrain) {
            return;
        }
        for id in heirs {
            self[id].amend(|state| state.must_undrain = true).await;
            self.seize_turn(id);
        }
        for id in leaving {
            self[*id].amend(|state| state.must_undrain = false).await;
        }
        self.publish();
    }

    /// Returns whether a failure of `drain` ends a change. One that needs the service must not keep a failed release in
    /// place.
    pub(super) fn needs_drain(&self, id: Id, is_new: bool) -> bool {
        self[id].health == Health::Passed || (self[id].health == Health::Unknown && is_new)
    }

    /// `spare` is a release of `id` to run in if no symlink exists.
    pub(super) async fn undrain(&mut self, id: Id, spare: Option<&Release>) -> Result<(), Fault> {
        self.is_drained = false;
        // The `undrain` of a former definition is only for a drain that it has left behind.
        let has_drain = self.members.iter().any(|member| member.target.drain.is_some());
        for runner in self.runners(Step::Undrain, id) {
            let member = &self[runner];
            let release = member.linked().or(spare).or(member.state.releases.previous.as_ref());
            if (member.target.drain.is_some() || !has_drain)
                && let Some(release) = release
            {
                let undrained = member.host.run(Step::Undrain, release, pending()).await;
                undrained.map_err(|fault| Fault { headline: format!("undrain: {}", fault.headline), ..fault })?;
            }
        }
        for member in &mut self.members {
            member.amend(|state| state.must_undrain = false).await;
        }
        Ok(())
    }

    /// Gives a drained machine one more health check if the peer is stopping, as when that has cancelled a change.
    pub(super) async fn undrain_before_stop(&mut self) {
        if !self.members.iter().any(|it| it.state.must_undrain && it.host.wanted().is_stopping) {
            return;
        }
        drop(self.probe(None).await);
        for id in self.ids() {
            self.review_turn(id).await;
        }
        if let Some(drained) = self.members.iter().find(|member| member.state.must_undrain) {
            warn!("[Deploy] {} stays drained, because its health check has not passed", drained.target.name());
        }
    }

    /// Undrains after a change that has left `id` without a symlink, if no health check will do that.
    pub(super) async fn undrain_unlinked(&mut self, id: Id, release: &Release) {
        let is_untouched = self.members.iter().all(|it| it.linked().is_none() || it.health == Health::Passed);
        if self[id].state.must_undrain
            && self[id].linked().is_none()
            && is_untouched
            && !self.ids().any(|other| self.can_undrain(other))
        {
            drop(self.undrain(id, Some(release)).await);
        }
    }
}
