//! Records the steps of a lab run and emits them as events in the same order.

use std::sync::Mutex;

use shared::wire::event::Event;
use shared::wire::lab::{DeadlockOut, LabConfig, LabRunOut, LabState, LabStep, LabThread, RaceOut, TurnsOut};

use crate::concurrency::lock;

pub(super) struct Recorder<'a> {
    id: String,
    config: LabConfig,
    run: &'a Mutex<LabRunOut>,
    emit: &'a (dyn Fn(Event) + Sync),
}

impl<'a> Recorder<'a> {
    pub(super) fn new(run: &'a Mutex<LabRunOut>, emit: &'a (dyn Fn(Event) + Sync)) -> Self {
        let (id, config) = {
            let run = lock(run);
            (run.id.clone(), run.config.clone())
        };
        Self { id, config, run, emit }
    }

    pub(super) fn config(&self) -> &LabConfig {
        &self.config
    }

    pub(super) fn step(&self, thread: LabThread, step: LabStep) {
        let line = log_line(thread, &step);
        let mut run = lock(self.run);
        run.log.extend(line);
        // Emit under the lock, so that the log and the events have the same order.
        (self.emit)(Event::Lab { run: self.id.clone(), thread, step });
    }

    /// Appends a line about the run as a whole to the log.
    pub(super) fn log(&self, line: String) {
        lock(self.run).log.push(line);
    }

    pub(super) fn pipeline(&self, shared_log: Vec<String>, max_active_producers: u32) {
        let mut run = lock(self.run);
        run.shared_log = shared_log;
        run.max_active_producers = max_active_producers;
    }

    pub(super) fn race(&self, result: RaceOut) {
        let mut run = lock(self.run);
        run.race.push(result.clone());
        (self.emit)(Event::LabRace { run: self.id.clone(), result });
    }

    pub(super) fn turns(&self, result: TurnsOut) {
        lock(self.run).turns.push(result);
    }

    pub(super) fn deadlock(&self, result: DeadlockOut) {
        lock(self.run).deadlocks.push(result);
    }

    pub(super) fn finish(&self, was_stopped: bool) {
        let mut run = lock(self.run);
        run.stopped = was_stopped;
        run.state = LabState::Finished;
        (self.emit)(Event::LabFinished { run: self.id.clone() });
    }
}

/// Returns the log line for a step, if it has one, worded as in the legacy Python demo.
pub(super) fn log_line(thread: LabThread, step: &LabStep) -> Option<String> {
    match step {
        LabStep::Generated { .. } | LabStep::Logged { .. } => Some(format!("{thread} {step}")),
        _ => None,
    }
}
