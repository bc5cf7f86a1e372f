//! Ends the deployments that are no longer defined, and stops a service that has `removed = true`.

use std::future::pending;

use grapevine_control::wire::deploy_state::{GroupState, State};

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Host, Task};
use crate::deploy::sequence::member::{Life, Member};
use crate::deploy::sequence::planner::Id;
use crate::deploy::service::Removal;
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

        // `stop` runs in the first one, so that goes last.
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
            self.state = GroupState::default();
        }
        self.begin_start();
        Ok(())
    }

    /// Ends removed deployments, and returns them.
    pub(super) async fn retire(&mut self, ended: &[Id]) -> Vec<Deployment> {
        let is_alone = ended.len() == self.members.len();
        for id in ended {
            let member = &mut self[*id];
            // A return to this path must reload the service, even if the release here has never been accepted.
            if member.removal() == Some(Removal::Moved)
                && let Some(left) = member.state.releases.pending.take()
            {
                member.state.releases.previous = Some(left);
            }
            // The next name at its path inherits the group's state.
            if !is_alone || member.removal() != Some(Removal::Replaced) {
                member.life = Life::Ended;
                // A fleet configuration that adds it again would otherwise fail without an attempt.
                member.forget_rejections();
                // The restarts until then are not for it.
                member.state.restarted = None;
            }
        }

        self.request = None;
        self.commit().await;
        ended.iter().map(|id| self[*id].deployment.clone()).collect()
    }
}
