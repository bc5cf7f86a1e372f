//! Sums up the activities of the machines as operations: the release of a name, a restart, or a drain.

use grapevine_base::clock;
use grapevine_control::wire::facts::{
    ActivityOut, ActivityState, HealthState, MachineFacts, Operation, OperationKind, OperationState, Purpose, Subject,
};
use grapevine_control::wire::halt::Halt;
use grapevine_control::wire::releases::Origin;
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::service_status::RestartState;
use grapevine_control::wire::wait::Wait;
use grapevine_storage::store::releases::Release;
use shared::format::natural;
use shared::wire::status::NameKey;

use crate::instance::Instance;

/// The machines in an operation so far.
#[derive(Default)]
struct Progress {
    operation: Operation,
    is_awaited: bool,
}

impl Progress {
    /// Counts a machine. One without an `activity` is done, or else absent.
    fn add(&mut self, name: &str, activity: &ActivityOut, is_done: bool) {
        let operation = &mut self.operation;
        operation.total += 1;
        match activity.state {
            ActivityState::Reverting => operation.reverting.push(name.to_owned()),
            ActivityState::Updating | ActivityState::Soaking => operation.active.push(name.to_owned()),
            ActivityState::Failed => {
                operation.failed.push(name.to_owned());
                operation.reason = operation.reason.take().or_else(|| activity.error.clone());
            }
            ActivityState::Waiting | ActivityState::Downloading => {
                self.is_awaited = true;
                operation.wait = operation.wait.take().max(activity.wait.clone().filter(Wait::is_blocked));
            }
            ActivityState::Passed => operation.done += 1,
            ActivityState::None if is_done => operation.done += 1,
            ActivityState::None => operation.absent.push(name.to_owned()),
        }
    }

    fn finish(self) -> Operation {
        let Self { mut operation, is_awaited } = self;
        let Operation { active, reverting, failed, absent, .. } = &mut operation;
        for names in [active, reverting, failed, absent] {
            names.sort_by_cached_key(|name| natural(name));
        }

        let is_running = is_awaited || !operation.active.is_empty() || !operation.reverting.is_empty();
        let state = if !operation.failed.is_empty() {
            OperationState::Failed
        } else if operation.wait.is_some() || operation.halt.is_some() {
            OperationState::Blocked
        } else if is_running {
            OperationState::Running
        } else if operation.absent.is_empty() {
            OperationState::Finished
        } else {
            OperationState::Incomplete
        };
        Operation { state, ..operation }
    }
}

/// Follows a name's latest version, or the rollout on top of it.
pub(super) struct Tally<'a> {
    key: NameKey,
    release: &'a Release,
    progress: Progress,
}

impl<'a> Tally<'a> {
    pub(super) fn new(key: NameKey, release: &'a Release) -> Self {
        Self { key, release, progress: Progress::default() }
    }

    pub(super) fn add(&mut self, instance: &Instance<'_>, facts: &MachineFacts, activity: &ActivityOut) {
        if facts.held {
            return;
        }

        let name = &instance.machine.name;
        let runs = instance.release(self.key);
        let is_present = !is_absent(instance, facts);
        let none = ActivityOut::default();
        let waiting = ActivityOut::of(ActivityState::Waiting);
        let own = if activity.purpose == Purpose::Release { activity } else { &none };
        match &self.release.rollout {
            None => {
                let has_latest = runs.is_some_and(|(version, _)| version == self.release.latest.version);
                let is_busy = !has_latest && activity.purpose != Purpose::Release;
                self.progress.add(name, if is_busy { &waiting } else { own }, has_latest || is_present);
            }
            Some(rollout) if rollout.is_open() => {
                // A machine that takes no part in the stages changes at the promotion.
                let is_idle = own.state == ActivityState::None && is_present;
                self.progress.add(name, if is_idle { &waiting } else { own }, false);
            }
            Some(_) => {
                self.progress.add(name, own, true);
                let is_on_candidate = runs.is_some_and(|(_, is_candidate)| is_candidate);
                if is_on_candidate && own.state != ActivityState::Reverting {
                    self.progress.operation.reverting.push(name.clone());
                }
            }
        }
    }

    /// `stall` is why an open rollout begins no further trial.
    pub(super) fn finish(mut self, stall: Option<Wait>, halt: Option<Halt>) -> Operation {
        let release @ Release { latest, rollout, promoted, note, .. } = self.release;
        let restored = if let Some(Origin::Rollback { version }) = note.origin { Some(version) } else { None };
        let subject = Subject {
            id: latest.id.to_string(),
            name: format!("{}/{}", latest.owner, latest.name),
            version: rollout.as_ref().map_or(latest.version, |it| it.candidate.update.version).0,
            restored,
        };
        let kind = match (rollout.is_some() || promoted.is_some(), restored) {
            (true, _) => OperationKind::Rollout,
            (false, Some(_)) => OperationKind::Rollback,
            (false, None) => OperationKind::Update,
        };

        // A failure in another service of the name blocks nothing here once every machine is done.
        let counted = &mut self.progress.operation;
        if counted.done < counted.total {
            counted.halt = halt;
        }

        let operation =
            Operation { kind, subject: Some(subject), started_at: release.changed_at(), ..self.progress.finish() };
        let Some(rollout) = rollout else { return operation };

        let wait = stall.or(operation.wait);
        let (state, reason) = rollout.summary();
        let state = match state {
            StagesState::Aborted => OperationState::Aborted,
            StagesState::Paused => OperationState::Paused,
            _ if wait.is_some() => OperationState::Blocked,
            _ => OperationState::Running,
        };
        Operation {
            state,
            reason,
            wait,
            stage: Some((rollout.stage_number(), rollout.policy.stages.len())),
            ..operation
        }
    }
}

fn is_absent(instance: &Instance<'_>, facts: &MachineFacts) -> bool {
    !instance.machine.is_online() || facts.health == HealthState::Drained
}

/// Returns `None` if the restart of `service` is for none of the machines.
pub(super) fn restart(rows: &[(Instance<'_>, MachineFacts)], service: &str, counter: u64) -> Option<Operation> {
    let mut progress = Progress::default();
    for (instance, facts) in rows {
        let Some(instance) = instance.within(service) else { continue };
        let Some(state) = instance.restart_state(counter) else { continue };
        let is_absent = is_absent(&instance, facts);
        // The machine keeps its slot until it is back. Without one, an outage is not the restart's.
        let is_unfinished = instance.reports.iter().any(|(service, _)| service.slot.is_some() || service.is_retry);
        // After a failed `check` or `drain`, it still owes the restart. Otherwise, a failure may be that of a later release.
        let is_due = instance.owes_restart(counter);
        let is_at_rest =
            if is_due { !facts.activity.is_changing() } else { facts.activity.state == ActivityState::None };

        let activity = match state {
            RestartState::Failed if is_unfinished && is_at_rest => {
                let error = facts.reason.clone().or_else(|| facts.activity.error.clone());
                ActivityOut { error, ..ActivityOut::of(ActivityState::Failed) }
            }
            _ if facts.activity.purpose == Purpose::Restart => facts.activity.clone(),
            RestartState::Waiting if !is_absent => ActivityOut::of(ActivityState::Waiting),
            _ => ActivityOut::default(),
        };
        let is_done = !(is_due || (is_unfinished && is_absent));
        progress.add(&instance.machine.name, &activity, is_done);
    }

    let operation =
        Operation { kind: OperationKind::Restart, started_at: clock::rfc3339(counter), ..progress.finish() };
    (operation.total > 0).then_some(operation)
}

/// Returns `None` unless a machine is draining, or waits for that.
pub(super) fn drain(rows: &[(Instance<'_>, MachineFacts)]) -> Option<Operation> {
    let mut progress = Progress::default();
    let mut since_ms = None;
    for (instance, facts) in rows.iter().filter(|(_, facts)| facts.activity.purpose == Purpose::Drain && !facts.held) {
        progress.add(&instance.machine.name, &facts.activity, false);
        since_ms = since_ms.max(Some(instance.machine.drain_mark().at_ms));
    }
    Some(Operation { kind: OperationKind::Drain, started_at: clock::rfc3339(since_ms?), ..progress.finish() })
}
