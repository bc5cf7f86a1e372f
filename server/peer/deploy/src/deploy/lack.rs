//! Stands in for the sequence of a service whose machine lacks a program, user or group.

use std::sync::Arc;

use futures_util::future::{join_all, select};
use grapevine_base::clock;
use grapevine_control::wire::trial::{Failure, Progress, TrialReport};
use shared::format::truncated;
use shared::wire::status::MAX_TEXT_BYTES;

use crate::deploy::Deployer;
use crate::deploy::sequence::host::{Report, Wanted};
use crate::deploy::status::Slot;

impl Deployer {
    /// Fails what is pushed for the deployments `indices` with `reason`, until they have another definition.
    pub(super) async fn await_lack(&self, indices: &[usize], reason: &str) {
        let is_outdated = |this: &Self| {
            let statuses = this.statuses.lock();
            indices.iter().any(|index| statuses.slots.get(index).is_none_or(|slot| slot.is_outdated))
        };
        let refusals = join_all(indices.iter().map(|index| self.refuse_pushes(*index, reason)));
        select(Box::pin(self.wait_until(is_outdated)), refusals).await;
    }

    /// Suppose that LDAP is late at boot. The live version has not failed, and a rollout that was already open must not
    /// be aborted. So only later pushes count, and the version that a new machine cannot start.
    async fn refuse_pushes(&self, index: usize, reason: &str) {
        let began_ms = clock::now_ms();
        let mut changed = self.candidates.lock().subscribe(index);
        let began_pushes = self.candidates.lock().wanted(index).pushes;
        let Some(artifact) = self.statuses.lock().slots.get(&index).map(|it| Arc::clone(&it.deployment.artifact))
        else {
            return;
        };
        let is_new = self.blocking(move || Ok(!artifact.has_releases())).await == Ok(true);

        let mut refused = None;
        loop {
            let Wanted { version, pushes, participant, orders, .. } = self.candidates.lock().wanted(index);
            if is_new {
                let unstarted = Report { hold: orders.hold, ..Report::default() };
                self.change_slot(index, |slot| slot.unstarted = Some(unstarted));
            }

            let update = version.map(|goal| goal.update);
            if let Some(update) = update.filter(|it| is_new || it.stamp.wall_ms() > began_ms || pushes > began_pushes)
                && refused.replace((Arc::clone(&update), pushes)) != refused
            {
                self.results.publish_deployment(&update, Err(reason));
            }

            if let Some(candidate) = participant.candidate().filter(|it| it.rollout > began_ms) {
                let reason = truncated(reason, MAX_TEXT_BYTES).to_owned();
                let progress = Progress::Failed(Failure { is_reverted: true, expired: None, reason });
                let refusal = TrialReport { file: candidate.update.file.clone(), rollout: candidate.rollout, progress };
                self.change_slot(index, |slot| slot.refusal = Some(refusal));
            }

            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    fn change_slot(&self, index: usize, change: impl FnOnce(&mut Slot)) {
        let mut statuses = self.statuses.lock();
        statuses.slots.entry(index).and_modify(change);
        self.publish(&statuses);
    }
}
