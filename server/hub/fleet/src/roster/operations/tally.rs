//! Sums up the machines' parts in an operation.

use std::collections::BTreeSet;

use grapevine_control::wire::facts::{ActivityState, Changing};
use grapevine_control::wire::halt::Halt;
use grapevine_control::wire::operation::{Operation, OperationState};
use grapevine_control::wire::record::Record;
use grapevine_control::wire::wait::Wait;
use shared::format::natural;
use shared::ids::PeerId;
use shared::wire::fleet::{RolloutCounts, RolloutState};
use shared::wire::status::MAX_ITEMS;

use super::{Course, Measure, Part, is_caused_by_failure};
use crate::machine::Machine;

pub(super) struct Tally<'a> {
    operation: Operation,
    finished: BTreeSet<PeerId>,
    changing: Vec<Changing>,
    /// The machines that had finished, and fail now.
    relapsed: Vec<(&'a Machine, Part)>,
    /// Whether a machine is making progress, and whether one waits for its turn and nothing else.
    is_moving: bool,
    is_queued: bool,
    /// Whether a machine waits, for whatever reason.
    is_awaited: bool,
}

impl<'a> Tally<'a> {
    pub(super) fn new(record: &Record) -> Self {
        let operation = Operation {
            done: 0,
            total: 0,
            counts: RolloutCounts::default(),
            active: Vec::new(),
            reverting: Vec::new(),
            failed: Vec::new(),
            absent: Vec::new(),
            reason: None,
            wait: None,
            halt: None,
            ..record.operation.clone()
        };
        let finished = record.finished.clone();
        Self {
            operation,
            finished,
            changing: Vec::new(),
            relapsed: Vec::new(),
            is_moving: false,
            is_queued: false,
            is_awaited: false,
        }
    }

    pub(super) fn add(&mut self, id: PeerId, machine: &'a Machine, part: Part) {
        match part.state {
            RolloutState::Failed if self.finished.contains(&id) => self.relapsed.push((machine, part)),
            _ if self.finished.contains(&id) => self.count_done(),
            RolloutState::Done if !part.activity.is_changing() => {
                self.finished.insert(id);
                self.count_done();
            }
            _ => self.count(machine, part),
        }
    }

    fn count_done(&mut self) {
        self.operation.counts.add(RolloutState::Done);
        self.operation.done += 1;
    }

    fn count(&mut self, Machine { name, .. }: &Machine, Part { state, activity }: Part) {
        let operation = &mut self.operation;
        operation.counts.add(state);
        if activity.is_changing() {
            self.changing.push(Changing { name: name.clone(), activity: activity.clone() });
        }

        match (state, activity.state) {
            (RolloutState::Skipped, _) => {}
            // One that is still soaking may yet revert, and so has not finished for good.
            (RolloutState::Done, _) | (_, ActivityState::Passed) => operation.done += 1,
            (RolloutState::Failed, _) | (_, ActivityState::Failed) => {
                operation.failed.push(name.clone());
                operation.reverting.extend((activity.state == ActivityState::Reverting).then(|| name.clone()));
                operation.reason = operation.reason.take().or(activity.error);
            }
            (_, ActivityState::Reverting) => operation.reverting.push(name.clone()),
            (_, ActivityState::Updating | ActivityState::Soaking) => operation.active.push(name.clone()),
            (_, ActivityState::Downloading) => {}
            (_, ActivityState::Waiting) => {
                let blockage = activity.wait.filter(Wait::is_blocked);
                self.is_awaited = true;
                self.is_queued |= blockage.is_none() && activity.awaited.is_none();
                operation.wait = operation.wait.take().max(blockage);
            }
            (_, ActivityState::None) => operation.absent.push(name.clone()),
        }

        let is_unfinished = matches!(state, RolloutState::Pending | RolloutState::Fetching);
        let is_working =
            matches!(activity.state, ActivityState::Downloading) || activity.state <= ActivityState::Soaking;
        self.is_moving |= is_unfinished && is_working;
    }

    pub(super) fn finish(mut self, halt: Option<Halt>) -> Measure {
        // A failure in another service of the name blocks nothing once every machine is done.
        self.operation.halt = halt.filter(|_| self.operation.done < self.operation.counts.expected);

        // Suppose that web-1 has finished a rollback, and then becomes unhealthy on it. That halts the other machines, so the
        // rollback has failed, although web-1 would otherwise stay finished.
        let is_halted = self.operation.halt.is_some()
            || self.operation.wait.as_ref().is_some_and(|it| is_caused_by_failure(it.reason));
        for (machine, part) in std::mem::take(&mut self.relapsed) {
            if is_halted { self.count(machine, part) } else { self.count_done() }
        }

        let Self { mut operation, finished, mut changing, is_moving, is_queued, is_awaited, .. } = self;
        let Operation { active, reverting, failed, absent, .. } = &mut operation;
        for names in [active, reverting, failed, absent] {
            names.sort_by_cached_key(|name| natural(name));
        }
        let is_soaking = changing.iter().any(|it| it.activity.state == ActivityState::Soaking);
        changing.sort_by_cached_key(|it| (it.activity.seconds_left.is_none(), natural(&it.name)));
        changing.truncate(MAX_ITEMS);

        let is_hopeless = !operation.failed.is_empty() && !is_moving && (is_halted || !is_queued);
        let course = match operation.counts {
            counts if counts.is_complete() && !is_soaking => Course::Complete,
            counts if counts.expected == 0 || is_hopeless => Course::Failing,
            _ => Course::Going,
        };
        operation.total = operation.counts.expected;
        operation.state = match &operation {
            Operation { failed, .. } if !failed.is_empty() => OperationState::Failed,
            Operation { wait, halt, .. } if wait.is_some() || halt.is_some() => OperationState::Blocked,
            Operation { absent, .. } if !absent.is_empty() && !is_moving && !is_awaited => OperationState::Incomplete,
            _ => OperationState::Running,
        };
        Measure { operation, finished, changing, course }
    }

    pub(super) fn replaced(self) -> Measure {
        let operation = Operation { state: OperationState::Superseded, ..self.operation };
        Measure { operation, finished: self.finished, changing: Vec::new(), course: Course::Replaced }
    }
}
