//! Writes the deployments' state files, which also hold the service's state.

use grapevine_control::wire::deploy_state::{Phase, ServiceState};
use tracing::warn;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Host, Task};
use crate::deploy::sequence::member::Life;

impl<H: Host> Sequence<H> {
    /// Writes each state that has changed.
    pub(super) async fn save(&mut self) -> Result<(), String> {
        // Without a service's state, a release that waits for a slot would be read as a turn of Grapevine 0.5.0.
        let is_unfinished = self.members.iter().any(|it| it.state.releases.pending.is_some() || it.is_trying());
        let service = (is_unfinished || self.state != ServiceState::default()).then(|| self.state.clone());
        let first = self.ids().find(|id| self[*id].is_usable());
        let has_passed = self.state.phase >= if self.has_drain() { Phase::Undraining } else { Phase::Serving };

        let mut result = Ok(());
        for id in self.ids() {
            let has_service_state = Some(id) == first || self.is_changing(id) || self[id].state.service.is_some();
            let record = self[self[id].check].record.clone();
            let member = &mut self[id];
            if member.life == Life::Running {
                member.state.service = if has_service_state { service.clone() } else { None };
                // It is part of the service's state by now, and the next start must not convert it again.
                member.state.must_undrain = false;
                member.state.is_undraining = has_passed && member.unproven().is_some() && !member.state.must_reload;
                if member.is_in_use() {
                    member.state.passed_check = record.passed;
                    member.state.proven_check = record.proven;
                }
            }

            if member.state != member.saved && member.loaded.is_ok() {
                match member.host.perform(Task::Save(Box::new(member.state.clone()))).await {
                    Ok(()) => member.saved = member.state.clone(),
                    Err(message) => result = Err(message),
                }
            }
        }
        result
    }

    /// Saves the state if the disk allows, and reports it.
    pub(super) async fn commit(&mut self) {
        let failure = self.save().await.err();
        if let Some(message) = failure.as_ref().filter(|it| self.save_failure.as_ref() != Some(it)) {
            warn!("[Deploy] {message}");
        }
        self.save_failure = failure;
        self.publish();
    }
}
