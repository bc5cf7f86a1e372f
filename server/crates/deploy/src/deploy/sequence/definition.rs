//! Follows a changed or removed definition, between two changes of release.

use std::sync::Arc;

use grapevine_control::wire::deploy_report::Health;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::guard::Stop;
use crate::deploy::sequence::host::{Host, Removal};
use crate::deploy::target::Target;

impl<H: Host> Sequence<H> {
    /// Restarts the service only for another owner, group or mode, which need a new release.
    pub(super) async fn adopt(&mut self, definition: &Target) {
        let mut target = definition.clone();
        // The machine would otherwise stay out of its load balancer.
        if self.state.must_undrain && target.undrain.is_none() {
            target.undrain.clone_from(&self.target.undrain);
        }
        if target == *self.target {
            return;
        }
        let former = std::mem::replace(&mut self.target, Arc::new(target));
        self.host.adopt(Arc::clone(&self.target));
        let mut state = self.state.clone();
        let rejections = state.rejected.iter_mut().chain(state.failed_trial.iter_mut().map(|it| &mut it.rejection));
        for rejection in rejections.filter(|rejection| rejection.configuration == former.fingerprint()) {
            rejection.configuration = self.target.fingerprint();
        }
        // A release with other attributes is a new one, which has not failed.
        if former.deployment.attributes != self.target.deployment.attributes {
            state.rejected = None;
            self.discard_prepared();
        }
        if state != self.state {
            self.insist(state).await;
        }
        if former.health != self.target.health {
            self.health_due_ms = 0;
            if matches!(self.health, Health::Unhealthy(_)) {
                self.health = Health::Unknown;
            }
        }
        self.pursuit.restart();
    }

    /// Leaves any candidate, because the machine will not learn how its rollout ends.
    pub(super) async fn retire(&mut self, removal: Removal) {
        if !self.is_held() {
            self.leave_candidate(&Stop::Cancelled).await;
        }
        let mut state = self.state.clone();
        // The other path takes the service over, so a return to this one must reload it.
        if removal == Removal::Moved && state.releases.pending.is_none() && state.trial.is_none() {
            state.releases.pending.clone_from(&state.releases.live);
        }
        if state != self.state {
            self.insist(state).await;
        }
    }
}
