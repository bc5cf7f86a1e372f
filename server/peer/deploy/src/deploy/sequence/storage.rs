//! Writes the group's state, and that of each deployment.

use std::collections::BTreeSet;
use std::path::PathBuf;

use grapevine_control::wire::deploy_state::{Format, GroupRecord, GroupState, Phase};
use tracing::warn;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{GroupHost as _, Host, Task};
use crate::deploy::sequence::member::{Life, Member};

impl<H: Host> Sequence<H> {
    pub(super) fn paths(&self, is_included: impl Fn(&Member<H>) -> bool) -> BTreeSet<PathBuf> {
        self.members.iter().filter(|it| is_included(it)).map(|it| it.artifact().path.clone()).collect()
    }

    /// Writes each state that has changed.
    ///
    /// A group's state is written before its deployments', and reset after them. So a crash between the two leaves a change
    /// open for longer, and never a new release without its slot.
    pub(super) async fn save(&mut self) -> Result<(), String> {
        if self.state == GroupState::default() {
            let deployments = self.save_deployments(true).await;
            self.save_group().await.and(deployments)
        } else {
            let group = self.save_group().await;
            self.save_deployments(group.is_ok()).await.and(group)
        }
    }

    async fn save_group(&mut self) -> Result<(), String> {
        let Some(saved) = &self.saved else { return Ok(()) };
        let is_idle = self.state == GroupState::default() || self.members.iter().all(|it| it.life == Life::Ended);
        let record = (!is_idle).then(|| GroupRecord {
            paths: self.paths(|member| member.life != Life::Ended),
            hold: self.facts().hold_mark(),
            state: self.state.clone(),
        });

        if saved.as_slice() != record.as_slice() {
            self.host.save(&self.paths(|_| true), record.clone()).await?;
            self.saved = Some(Vec::from_iter(record));
        }
        Ok(())
    }

    /// A file that has yet to be migrated may have the only copy of the group's state, unless `may_migrate`.
    async fn save_deployments(&mut self, may_migrate: bool) -> Result<(), String> {
        let has_passed = self.state.phase >= if self.has_drain() { Phase::Undraining } else { Phase::Serving };

        let mut result = Ok(());
        for id in self.ids() {
            let record = self[self[id].check].record.clone();
            let member = &mut self[id];
            if member.life == Life::Running {
                member.state.is_undraining = has_passed && member.unproven().is_some() && !member.state.must_reload;
                if member.is_in_use() {
                    member.state.passed_check = record.passed;
                    member.state.proven_check = record.proven;
                }
            }

            let may_save = member.loaded.is_ok() && (may_migrate || member.saved.format == Format::Releases);
            if may_save && member.state != member.saved {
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
