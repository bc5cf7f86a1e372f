//! Measures an operation's progress on the machines, and chooses the operation that a summary shows.

mod part;
mod tally;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use grapevine_base::clock;
use grapevine_base::names::name_key;
use grapevine_control::wire::facts::Changing;
use grapevine_control::wire::operation::{
    Operation, OperationId, OperationKind, OperationOutcome, OperationState, Subject,
};
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::rollout::{Rollout, StagesState};
use grapevine_control::wire::wait::WaitReason;
use grapevine_storage::store::releases::Release;
use shared::ids::{FileId, PeerId, Version};

pub(crate) use self::part::Part;
use self::tally::Tally;
use crate::instance::Instance;
use crate::roster::Roster;

/// An operation's progress at one instant.
#[derive(Debug)]
pub(crate) struct Measure {
    /// With the stored outcome.
    pub(crate) operation: Operation,
    /// The machines that have finished for good, including those that the record has.
    pub(crate) finished: BTreeSet<PeerId>,
    pub(crate) changing: Vec<Changing>,
    pub(crate) course: Course,
}

/// Where an operation is heading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Course {
    Going,
    /// Every expected machine has finished.
    Complete,
    /// A machine has failed and no other can make progress, or no machine is expected.
    Failing,
    /// A change without an operation has replaced it.
    Replaced,
}

impl Roster {
    /// Lets the hints about a version name its operation.
    pub(crate) fn set_watched<'a>(&mut self, operations: impl Iterator<Item = &'a Operation>) {
        let of_artifacts = |operation: &'a Operation| {
            operation
                .artifacts()
                .filter_map(|it| Some(((it.id.parse().ok()?, Version(it.version)), (operation.id?, operation.kind))))
        };
        self.watched = operations.filter(|it| it.stage.is_none()).flat_map(of_artifacts).collect();
    }

    pub(super) fn operation_of(&self, file: &FileId, version: Version) -> Option<(OperationId, OperationKind)> {
        self.watched.get(&(file.clone(), version)).copied()
    }

    /// Tells the dashboards of the artifacts that an operation concerns.
    pub(crate) fn announce_operation(&self, operation: &Operation) {
        let of_service = operation.service.iter().flat_map(|service| {
            self.machines.values().flat_map(|machine| machine.records_of(service)).map(|record| record.name)
        });
        let machine = operation.machine.iter().filter_map(|it| self.machines.get(&it.id));
        let names: BTreeSet<_> = machine.flat_map(|it| it.info.deployments.iter().copied()).chain(of_service).collect();

        names.into_iter().filter_map(|name| self.file_of(name)).for_each(|file| self.announce_progress(file));
        operation.artifacts().filter_map(|it| it.id.parse().ok()).for_each(|file| self.announce_progress(&file));
    }

    /// Returns an operation as users see it: with its present progress for as long as that can change, and otherwise as it
    /// has ended. `releases` has some of its artifacts.
    pub(crate) fn describe_operation(&self, record: &Record, releases: &[&Release]) -> (Operation, Vec<Changing>) {
        let stored = &record.operation;
        let keeps_candidate = releases.iter().flat_map(|it| &it.rollout).any(|it| record.has_rollout(it));
        let may_revert = stored.outcome == OperationOutcome::Aborted && keeps_candidate;
        if !record.is_watched && !may_revert {
            return (stored.clone(), Vec::new());
        }

        let Measure { operation, changing, .. } = self.measure(record, releases);
        if stored.outcome == OperationOutcome::Failed {
            let Operation { reverting, wait, halt, .. } = operation;
            return (Operation { reverting, wait, halt, ..stored.clone() }, changing);
        }
        (operation, changing)
    }

    /// Returns the most urgent of the operations on `releases`, and of those `orders` that concern the `instances` in their
    /// `services`. Of several that are over, it returns the latest.
    pub(super) fn foremost(
        &self,
        releases: &[&Release],
        (orders, services): (&[Record], &[String]),
        instances: &[&Instance<'_>],
    ) -> Option<Operation> {
        let of_release = |release: &&Release| {
            let stored = release.operation.as_ref().filter(|record| is_current(record, release));
            let record = stored.cloned().or_else(|| Some(unrecorded(release, release.rollout.as_ref()?)))?;
            let is_member = |it: &&Release| record.operation.artifact(it.latest.id.as_str()).is_some();
            let members: Vec<_> = releases.iter().copied().filter(is_member).collect();
            Some(self.describe_operation(&record, &members).0.about(release.latest.id.as_str()))
        };
        let is_own = |Record { operation, .. }: &&Record| match &operation.machine {
            Some(machine) => instances.iter().any(|it| it.id == machine.id && !it.machine.is_held()),
            None => operation.service.as_ref().is_some_and(|service| services.contains(service)),
        };

        let orders = orders.iter().filter(is_own).map(|record| self.describe_operation(record, &[]).0);
        let all = releases.iter().filter_map(of_release).chain(orders);
        all.min_by_key(|it| (!it.is_open_rollout(), it.state.min(OperationState::Finished), Reverse(it.id)))
    }

    pub(crate) fn measure(&self, record: &Record, releases: &[&Release]) -> Measure {
        let Operation { service, machine, .. } = &record.operation;
        let mut tally = Tally::new(record);

        if let Some(service) = service {
            if self.restarts.get(service) > Some(&record.mark) {
                return tally.replaced();
            }
            for (id, machine) in &self.machines {
                let names: Vec<_> = machine.records_of(service).map(|record| record.name).collect();
                if let Some(instance) = Instance::of_service(*id, machine, service, &names) {
                    tally.add(*id, machine, Part::in_restart(&instance, record.mark));
                }
            }
        } else if let Some(subject) = machine {
            if let Some(machine) = self.machines.get(&subject.id) {
                if machine.drain_mark().at_ms > record.mark {
                    return tally.replaced();
                }
                tally.add(subject.id, machine, Part::in_drain(machine, record.mark));
            }
        } else {
            return self.measure_release(record, releases);
        }
        tally.finish(None)
    }

    fn measure_release(&self, record: &Record, releases: &[&Release]) -> Measure {
        let mut tally = Tally::new(record);
        if !releases.iter().all(|release| is_current(record, release)) {
            return tally.replaced();
        }

        // Until the promotion, the unchanged members of a set have nothing to do.
        let is_staged = |it: &&Release| it.rollout.as_ref().is_some_and(|rollout| record.has_rollout(rollout));
        let staged: Vec<_> = releases.iter().copied().filter(is_staged).collect();
        let members = if staged.is_empty() { releases } else { &staged };
        let deliveries: Vec<_> = members.iter().map(|it| self.delivery_of(&it.latest, it.latest.version)).collect();

        for (id, machine) in &self.machines {
            let parts = members.iter().zip(&deliveries).map(|(release, delivery)| {
                if staged.is_empty() {
                    Part::in_delivery(delivery, (*id, machine), release)
                } else {
                    Part::in_rollout(delivery, (*id, machine), release)
                }
            });
            if let Some(part) = parts.min_by_key(Part::rank) {
                tally.add(*id, machine, part);
            }
        }

        let measure = tally.finish(deliveries.into_iter().find_map(|it| it.halt));
        match staged.first().and_then(|release| Some((release, release.rollout.as_ref()?))) {
            Some((release, rollout)) => self.with_stages(measure, release, rollout),
            None => measure,
        }
    }

    /// The rollout decides by itself whether it has failed or passed.
    fn with_stages(&self, measure: Measure, Release { latest, .. }: &Release, rollout: &Rollout) -> Measure {
        let stall = if rollout.is_open() { self.blockage(name_key(&latest.owner, &latest.name), true) } else { None };
        let wait = stall.or(measure.operation.wait);
        let (state, reason) = rollout.summary();
        let state = match state {
            StagesState::Aborted => OperationState::Aborted,
            StagesState::Paused => OperationState::Paused,
            _ if wait.is_some() => OperationState::Blocked,
            _ => OperationState::Running,
        };

        let position = (rollout.stage_number(), rollout.policy.stages.len());
        let operation = Operation { state, stage: Some(position), reason, wait, ..measure.operation };
        Measure { operation, course: Course::Going, ..measure }
    }
}

/// Returns whether the operation is still about the artifact's candidate or, if there is none, its latest version.
fn is_current(record: &Record, Release { latest, rollout, promoted, .. }: &Release) -> bool {
    let Some(subject) = record.operation.artifact(latest.id.as_str()) else { return false };
    let has_content = latest.content.is_some_and(|hash| hash.to_string() == subject.content_hash);
    match rollout {
        // The rest of a discarded set keeps its candidates for another moment.
        Some(rollout) => rollout.candidate.rollout == record.mark,
        None => has_content && (subject.version == latest.version.0 || *promoted == Some(record.mark)),
    }
}

/// Stands in for the operation of a rollout that Grapevine 0.7.0 has begun.
fn unrecorded(Release { latest, note, .. }: &Release, rollout: &Rollout) -> Record {
    let asker = Asker { user: note.publisher.clone(), message: note.message.clone(), is_now: false };
    let mut record = Record::new(OperationKind::Push, asker);
    record.stage(rollout);

    let name = format!("{}/{}", latest.owner, latest.name);
    let version = rollout.candidate.update.version.0;
    record.operation.subject = Some(Subject { id: latest.id.to_string(), name, version, ..Subject::default() });
    record.operation.started_at = clock::rfc3339(rollout.candidate.rollout);
    if !rollout.is_open() {
        record.operation.outcome = OperationOutcome::Aborted;
    }
    record
}

/// Returns whether a wait lasts until the failure that causes it has been repaired.
fn is_caused_by_failure(reason: WaitReason) -> bool {
    matches!(reason, WaitReason::Failed | WaitReason::Halted)
}
