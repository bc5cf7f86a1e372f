//! State of the concurrency lab's latest run, rebuilt from its events.

use std::collections::VecDeque;

use shared::wire::event::{Entry, Event};
use shared::wire::lab::{LabStep, LabThread, RaceOut};

use crate::small_map::SmallMap;

/// Number of log lines kept: the last few screens. The largest run (8 producers, 100 packets) logs 1,600.
const LINE_LIMIT: usize = 500;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LabView {
    /// Run ID. `None` before the first run.
    pub run: Option<String>,
    pub finished: bool,
    /// Start of the run, in Unix milliseconds on the server's clock.
    pub began_ms: u64,
    /// Time of the latest thread step, in Unix milliseconds on the server's clock.
    pub now_ms: u64,
    /// Current and past activity of each thread.
    pub lanes: SmallMap<LabThread, Lane>,
    /// The threads' log lines, oldest first.
    pub lines: VecDeque<String>,
    /// Last reported number of packets in the queue.
    pub depth: u32,
    /// Results of the counter race variants that have finished.
    pub race: Vec<RaceOut>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lane {
    /// The thread's latest step.
    pub step: LabStep,
    /// Time and new value of each change of [`step_category`], oldest first. A run has at most a few thousand steps.
    pub past: Vec<(u64, &'static str)>,
}

impl LabView {
    /// Applies a lab event. Other events are ignored.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        match &entry.event {
            Event::Lab { run, thread, step } => {
                self.enter(run, entry.at_ms);
                self.now_ms = entry.at_ms;
                self.step(*thread, step);
            }
            Event::LabRace { run, result } => {
                self.enter(run, entry.at_ms);
                self.race.push(result.clone());
            }
            Event::LabFinished { run } => {
                self.enter(run, entry.at_ms);
                self.finished = true;
            }
            _ => {}
        }
    }

    /// Returns the producers that hold a semaphore permit.
    pub fn with_permit(&self) -> Vec<LabThread> {
        let holds =
            |step: &&LabStep| matches!(step, LabStep::Works | LabStep::Generated { .. } | LabStep::Queued { .. });
        let producers = self.lanes.entries().iter().filter(|(thread, _)| matches!(thread, LabThread::Producer(_)));
        producers.filter(|(_, lane)| holds(&&lane.step)).map(|(thread, _)| *thread).collect()
    }

    /// Returns the lab thread that holds the lock on the shared log.
    pub fn with_lock(&self) -> Option<LabThread> {
        let has_it = |(_, lane): &&(LabThread, Lane)| lane.step == LabStep::Writes;
        self.lanes.entries().iter().find(has_it).map(|(thread, _)| *thread)
    }

    fn enter(&mut self, run: &str, at_ms: u64) {
        if self.run.as_deref() != Some(run) {
            *self = Self { run: Some(run.to_owned()), began_ms: at_ms, ..Self::default() };
        }
    }

    fn step(&mut self, thread: LabThread, step: &LabStep) {
        if let LabStep::Queued { depth } | LabStep::Took { depth } = step {
            self.depth = *depth;
        }
        let line = match step {
            LabStep::Generated { .. } | LabStep::Logged { .. } => Some(format!("{thread} {step}")),
            _ => None,
        };
        if let Some(line) = line {
            if self.lines.len() == LINE_LIMIT {
                self.lines.pop_front();
            }
            self.lines.push_back(line);
        }
        let mut past = self.lanes.take(&thread).map_or(Vec::new(), |lane| lane.past);
        if past.last().is_none_or(|(_, last)| *last != step_category(step)) {
            past.push((self.now_ms, step_category(step)));
        }
        self.lanes.put(thread, Lane { step: step.clone(), past });
    }
}

/// Describes a step as the log does, omitting the text of a logged message. A thread also ends when its run is stopped.
pub fn step_label(step: &LabStep) -> String {
    match step {
        LabStep::Logged { .. } => "logged message".to_owned(),
        LabStep::Finished => "ended".to_owned(),
        _ => step.to_string(),
    }
}

/// Returns the category that sets a step's colour: `wait`, `work`, `lock` or `done`.
pub(crate) fn step_category(step: &LabStep) -> &'static str {
    match step {
        LabStep::WaitsForPermit | LabStep::WaitsForPacket | LabStep::WaitsForLock => "wait",
        LabStep::Works
        | LabStep::Generated { .. }
        | LabStep::Queued { .. }
        | LabStep::Took { .. }
        | LabStep::Logged { .. } => "work",
        LabStep::Writes => "lock",
        LabStep::ReleasedPermit | LabStep::Finished => "done",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(view: &mut LabView, run: &str, steps: impl IntoIterator<Item = (LabThread, LabStep)>) {
        for (seq, (thread, step)) in (1..).zip(steps) {
            view.apply(&Entry { seq, at_ms: 0, event: Event::Lab { run: run.to_owned(), thread, step } });
        }
    }

    #[test]
    fn thread_steps_update_view() {
        let mut view = LabView::default();
        let (first, second) = (LabThread::Producer(0), LabThread::Producer(1));
        feed(
            &mut view,
            "a",
            [
                (first, LabStep::Works),
                (second, LabStep::WaitsForPermit),
                (first, LabStep::Generated { packet: 0 }),
                (first, LabStep::Queued { depth: 3 }),
                (LabThread::Consumer(1), LabStep::Writes),
            ],
        );
        assert_eq!(view.with_lock(), Some(LabThread::Consumer(1)));
        assert_eq!(view.lines, ["[Producer 0] generated data packet 0"]);
        assert_eq!((view.with_permit().len(), view.depth, view.lanes.entries().len()), (1, 3, 3));
    }

    #[test]
    fn new_run_resets_view() {
        let mut view = LabView::default();
        feed(&mut view, "a", [(LabThread::Consumer(0), LabStep::Finished)]);
        view.apply(&Entry { seq: 9, at_ms: 0, event: Event::LabFinished { run: "a".to_owned() } });
        assert!(view.finished);
        feed(&mut view, "b", [(LabThread::Consumer(1), LabStep::WaitsForPacket)]);
        assert_eq!((view.run.as_deref(), view.finished, view.lanes.entries().len()), (Some("b"), false, 1));
    }
}
