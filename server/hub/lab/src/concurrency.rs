//! The concurrency lab: producer-consumer, lost-update, fairness and deadlock demonstrations on real threads.
//!
//! Steps are reported to the event stream or the terminal as they happen.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use grapevine_base::events::Hub;
use shared::wire::event::Event;
use shared::wire::lab::{LabConfig, LabRunOut, LabState};
use tracing::warn;
use uuid::Uuid;

use self::race::Method;
use self::recorder::Recorder;
use self::stop::StopSignal;

mod deadlock;
mod fairness;
mod pipeline;
mod queue;
mod race;
mod recorder;
mod semaphore;
mod stop;
mod terminal;

/// Number of recent runs retained for lookup. Not tuned.
const MAX_RETAINED_RUNS: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// Another run is in progress, the lab is shutting down, or a thread could not be spawned.
    #[error("the lab is busy; try again when the current run finishes")]
    Busy,
    /// A configuration value is out of range.
    #[error("{0}")]
    Invalid(String),
}

/// Runs concurrency demonstrations, one at a time. Clones share state. Dropping the last clone or calling [`Lab::stop`]
/// stops the threads.
#[derive(Debug, Clone)]
pub struct Lab {
    inner: Arc<LabInner>,
}

#[derive(Debug)]
struct LabInner {
    hub: Hub,
    /// The current and recent lab runs. Locked only briefly, never across an await.
    runs: Mutex<Runs>,
}

#[derive(Debug, Default)]
struct Runs {
    /// The last [`MAX_RETAINED_RUNS`] lab runs, oldest first.
    recent: VecDeque<Arc<Mutex<LabRunOut>>>,
    /// The coordinator thread and stop signal of the latest run.
    coordinator: Option<(JoinHandle<()>, Arc<StopSignal>)>,
    /// Set on shutdown to reject new runs.
    is_closed: bool,
}

impl Lab {
    pub fn new(hub: Hub) -> Self {
        Self { inner: Arc::new(LabInner { hub, runs: Mutex::default() }) }
    }

    /// Starts a run in the background. Poll it with [`Lab::get`].
    ///
    /// # Errors
    /// Fails if a value in `config` is out of range or the lab is busy.
    pub fn start(&self, config: LabConfig) -> Result<LabRunOut, LabError> {
        validate(&config).map_err(LabError::Invalid)?;
        let mut runs = lock(&self.inner.runs);
        let busy = runs.recent.back().is_some_and(|last| lock(last).state == LabState::Running);
        if busy || runs.is_closed {
            return Err(LabError::Busy);
        }
        let started = new_run(config);
        let run = Arc::new(Mutex::new(started.clone()));
        let (hub, record, stop) = (self.inner.hub.clone(), Arc::clone(&run), Arc::<StopSignal>::default());
        let thread_stop = Arc::clone(&stop);
        let coordinator =
            thread::Builder::new().name("lab".to_owned()).spawn(move || coordinate(&hub, &thread_stop, &record));
        let coordinator = coordinator.map_err(|error| {
            warn!(%error, "failed to spawn the lab thread");
            LabError::Busy
        })?;
        runs.coordinator = Some((coordinator, stop));
        if runs.recent.len() == MAX_RETAINED_RUNS {
            runs.recent.pop_front();
        }
        runs.recent.push_back(run);
        Ok(started)
    }

    /// Returns the current state of a run, if it is among the last 16.
    pub fn get(&self, id: &str) -> Option<LabRunOut> {
        let runs = lock(&self.inner.runs);
        runs.recent.iter().map(|run| lock(run)).find(|run| run.id == id).map(|run| run.clone())
    }

    /// Cancels a run without waiting for its threads to exit. Returns whether the run exists.
    pub fn cancel(&self, id: &str) -> bool {
        let runs = lock(&self.inner.runs);
        let is_last = runs.recent.back().is_some_and(|last| lock(last).id == id);
        if let (true, Some((_, stop))) = (is_last, &runs.coordinator) {
            stop.request();
        }
        is_last || runs.recent.iter().any(|run| lock(run).id == id)
    }

    /// Cancels the current run, blocks for the few milliseconds its threads need to exit, and rejects further runs.
    pub fn stop(&self) {
        self.inner.stop();
    }
}

impl LabInner {
    fn stop(&self) {
        let mut runs = lock(&self.runs);
        runs.is_closed = true;
        let Some((coordinator, stop)) = runs.coordinator.take() else { return };
        drop(runs);
        stop.request();
        if coordinator.join().is_err() {
            warn!("a lab thread panicked");
        }
    }
}

impl Drop for LabInner {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs the lab for `grapevine concurrency`, writing progress and results to `out`.
///
/// # Errors
/// Fails if a value in `config` is out of range, a thread cannot be spawned, or writing fails. All threads have exited
/// by then.
pub fn run_in_terminal(config: LabConfig, out: &mut impl Write) -> io::Result<LabRunOut> {
    terminal::run(config, out)
}

/// Runs all demonstrations on the coordinator thread and marks the run as finished.
fn coordinate(hub: &Hub, stop: &StopSignal, run: &Mutex<LabRunOut>) {
    let emit = |event: Event| hub.emit(event);
    let recorder = Recorder::new(run, &emit);
    let result = run_demos(&recorder, stop);
    if let Err(error) = &result {
        warn!(%error, "lab run failed");
        recorder.log(format!("the run ended early: {error}"));
    } else if stop.is_requested() {
        recorder.log("the run was stopped".to_owned());
    }
    recorder.finish(stop.is_requested() || result.is_err());
}

fn run_demos(recorder: &Recorder<'_>, stop: &StopSignal) -> io::Result<()> {
    pipeline::run(recorder, stop)?;
    for method in Method::ALL {
        race::run(method, recorder, stop)?;
    }
    fairness::run(recorder, stop)?;
    if stop.is_requested() { Ok(()) } else { deadlock::run(recorder) }
}

fn new_run(mut config: LabConfig) -> LabRunOut {
    config.seed.get_or_insert_with(|| Uuid::new_v4().as_fields().0);
    LabRunOut {
        id: Uuid::now_v7().to_string(),
        state: LabState::Running,
        stopped: false,
        config,
        log: Vec::new(),
        shared_log: Vec::new(),
        max_active_producers: 0,
        race: Vec::new(),
        turns: Vec::new(),
        deadlocks: Vec::new(),
    }
}

/// Checks the configuration. The error names the first value that is out of range.
fn validate(config: &LabConfig) -> Result<(), String> {
    let numbers: [(&str, u32, RangeInclusive<u32>); 8] = [
        ("producers", config.producers, LabConfig::THREADS),
        ("consumers", config.consumers, LabConfig::THREADS),
        ("packets", config.packets, LabConfig::PACKETS),
        ("permits", config.permits, LabConfig::THREADS),
        ("queue_capacity", config.queue_capacity, LabConfig::PACKETS),
        ("work_ms", config.work_ms, LabConfig::WORK_MS),
        ("race_threads", config.race_threads, LabConfig::THREADS),
        ("race_ms", config.race_ms, LabConfig::RACE_MS),
    ];
    match numbers.iter().find(|(_, number, range)| !range.contains(number)) {
        Some((name, number, range)) => {
            Err(format!("{name} must be from {} to {}, not {number}", range.start(), range.end()))
        }
        None => Ok(()),
    }
}

/// Locks a mutex, ignoring poisoning: the lab's data stays consistent if a thread panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use shared::wire::lab::{LabStep, LabThread};

    use super::*;

    fn quick() -> LabConfig {
        LabConfig { packets: 2, work_ms: 1, race_ms: 5, ..LabConfig::default() }
    }

    fn wait_finished(lab: &Lab, id: &str) -> LabRunOut {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let run = lab.get(id).expect("a new run should be retained");
            if run.state == LabState::Finished {
                return run;
            }
            assert!(Instant::now() < deadline, "run did not finish: {run:?}");
            thread::yield_now();
        }
    }

    #[tokio::test]
    async fn run_emits_every_step_and_finishes() {
        let hub = Hub::new(10, false);
        let mut reader = hub.subscribe();
        reader.next_frame().await;
        let lab = Lab::new(hub);
        let started = lab.start(quick()).unwrap();
        assert_eq!((started.state, started.log.len()), (LabState::Running, 0));
        let mut events = Vec::new();
        while !matches!(events.last(), Some(Event::LabFinished { .. })) {
            let next = tokio::time::timeout(Duration::from_secs(30), reader.next_frame()).await;
            // Some frames are heartbeats without entries.
            events.extend(
                next.expect("timed out waiting for a lab event").entries().iter().map(|entry| entry.event.clone()),
            );
        }
        let run = wait_finished(&lab, &started.id);
        assert_eq!((run.log.len(), run.shared_log.len(), run.race.len()), (12, 6, 5));
        let ended = events.iter().filter(|event| matches!(event, Event::Lab { step: LabStep::Finished, .. }));
        assert_eq!(ended.count(), 5);
        let raced = events.iter().filter_map(|event| match event {
            Event::LabRace { run, result } => Some((run, result)),
            _ => None,
        });
        assert_eq!(raced.collect::<Vec<_>>(), run.race.iter().map(|result| (&run.id, result)).collect::<Vec<_>>());
        let first =
            Event::Lab { run: run.id.clone(), thread: LabThread::Producer(0), step: LabStep::Generated { packet: 0 } };
        assert!(events.contains(&first));
    }

    #[test]
    fn runs_are_exclusive_and_cancelled_on_stop_or_drop() {
        let lab = Lab::new(Hub::new(10, false));
        let slow = LabConfig { packets: 100, work_ms: 1_000, race_ms: 2_000, ..LabConfig::default() };
        let started = lab.start(slow.clone()).unwrap();
        assert!(matches!(lab.start(quick()), Err(LabError::Busy)));
        lab.stop();
        assert!(lab.get(&started.id).unwrap().shared_log.len() < 300, "stop should cancel the producers");
        assert_eq!(lab.get(&started.id).unwrap().state, LabState::Finished);
        assert!(matches!(lab.start(quick()), Err(LabError::Busy)));

        let dropped = Lab::new(Hub::new(10, false));
        dropped.start(slow).unwrap();
        let run = Arc::clone(&lock(&dropped.inner.runs).recent[0]);
        drop(dropped);
        assert_eq!(lock(&run).state, LabState::Finished);
        assert!(lock(&run).shared_log.len() < 300, "drop should cancel the producers");
    }

    #[test]
    fn new_run_can_start_after_cancel() {
        let lab = Lab::new(Hub::new(10, false));
        let slow = LabConfig { packets: 100, work_ms: 1_000, race_ms: 2_000, ..LabConfig::default() };
        let first = lab.start(slow).unwrap();
        assert!(!lab.cancel("another") && lab.cancel(&first.id));
        let cancelled = wait_finished(&lab, &first.id);
        assert!(cancelled.race.is_empty() && cancelled.turns.is_empty() && cancelled.deadlocks.is_empty());
        let second = lab.start(quick()).unwrap();
        assert!(lab.cancel(&first.id), "a finished run should still be found");
        assert_eq!(wait_finished(&lab, &second.id).race.len(), 5);
    }

    #[test]
    fn only_recent_runs_are_retained() {
        let lab = Lab::new(Hub::new(10, false));
        let config = LabConfig { producers: 1, packets: 1, work_ms: 0, race_threads: 1, race_ms: 1, ..quick() };
        let ids: Vec<_> = (0..=MAX_RETAINED_RUNS)
            .map(|_| {
                let id = lab.start(config.clone()).unwrap().id;
                wait_finished(&lab, &id).id
            })
            .collect();
        assert_eq!(lab.get(&ids[0]), None);
        assert!(ids[1..].iter().all(|id| lab.get(id).is_some()));
    }

    #[test]
    fn out_of_range_error_names_the_field() {
        let lab = Lab::new(Hub::new(10, false));
        let error = lab.start(LabConfig { permits: 9, ..LabConfig::default() }).unwrap_err();
        assert_eq!(error.to_string(), "permits must be from 1 to 8, not 9");
        let error = lab.start(LabConfig { race_ms: 0, ..LabConfig::default() }).unwrap_err();
        assert_eq!(error.to_string(), "race_ms must be from 1 to 2000, not 0");
    }
}
