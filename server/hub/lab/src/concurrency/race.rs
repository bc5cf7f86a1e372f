//! Lost-update demonstration: threads increment a shared counter with one racy method and four correct ones.
//!
//! A separate atomic load and store can overwrite another thread's increment. This is a race condition but not a data
//! race, so it needs no `unsafe`. Runs last a fixed time, because on a busy machine a thread could finish a fixed count
//! within one time slice, without contention.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::{self, Builder, ScopedJoinHandle};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use shared::wire::lab::RaceOut;

use crate::concurrency::lock;
use crate::concurrency::recorder::Recorder;
use crate::concurrency::stop::StopSignal;

/// Increments between checks of the stop flag, so that checking does not dominate the measurement. Not tuned.
const BATCH: u32 = 64;
/// Increments buffered in the channel, so that threads do not block on each one. Not tuned.
const CHANNEL_CAPACITY: usize = 1024;

/// A way to increment the shared counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// A separate load and store, which can lose increments.
    LoadStore,
    Mutex,
    FetchAdd,
    CompareAndSwap,
    /// Sends increments to a thread that owns the counter.
    Channel,
}

impl Method {
    /// All methods, in display order.
    pub(super) const ALL: [Self; 5] =
        [Self::LoadStore, Self::Mutex, Self::FetchAdd, Self::CompareAndSwap, Self::Channel];

    /// The name shown in the dashboard and the terminal.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::LoadStore => "load+store",
            Self::Mutex => "mutex",
            Self::FetchAdd => "fetch_add",
            Self::CompareAndSwap => "compare_exchange",
            Self::Channel => "channel",
        }
    }
}

struct RaceResult {
    expected: u64,
    actual: u64,
    elapsed: Duration,
    /// CPU time summed over the incrementing threads.
    cpu_time: Duration,
}

/// Runs one increment method and records the result. On a spawn failure, joins the running threads and fails.
pub(super) fn run(method: Method, recorder: &Recorder<'_>, stop: &StopSignal) -> io::Result<()> {
    let config = recorder.config();
    let runner =
        RaceRunner { threads: config.race_threads, time: Duration::from_millis(u64::from(config.race_ms)), stop };
    let outcome = match method {
        Method::LoadStore => {
            let number = AtomicU64::new(0);
            let add = || number.store(number.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
            runner.run(&|| add, || number.load(Ordering::Relaxed))?
        }
        Method::Mutex => {
            let number = Mutex::new(0_u64);
            let add = || *lock(&number) += 1;
            runner.run(&|| add, || *lock(&number))?
        }
        Method::FetchAdd => {
            let number = AtomicU64::new(0);
            let add = || {
                number.fetch_add(1, Ordering::Relaxed);
            };
            runner.run(&|| add, || number.load(Ordering::Relaxed))?
        }
        Method::CompareAndSwap => {
            let number = AtomicU64::new(0);
            let add = || {
                let mut seen = number.load(Ordering::Relaxed);
                while let Err(other) =
                    number.compare_exchange_weak(seen, seen + 1, Ordering::Relaxed, Ordering::Relaxed)
                {
                    seen = other;
                }
            };
            runner.run(&|| add, || number.load(Ordering::Relaxed))?
        }
        Method::Channel => run_with_channel(&runner)?,
    };
    if stop.is_requested() {
        return Ok(());
    }
    recorder.race(describe(method, runner.threads, &outcome));
    Ok(())
}

fn describe(method: Method, threads: u32, outcome: &RaceResult) -> RaceOut {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let elapsed_us = micros(outcome.elapsed);
    RaceOut {
        method: method.name().to_owned(),
        threads,
        expected: outcome.expected,
        actual: outcome.actual,
        lost: outcome.expected.saturating_sub(outcome.actual),
        elapsed_us,
        per_second: per_second(outcome.actual, elapsed_us),
        at_once_percent: micros(outcome.cpu_time).saturating_mul(100) / elapsed_us.max(1),
    }
}

fn per_second(count: u64, elapsed_us: u64) -> u64 {
    let rate = u128::from(count) * 1_000_000 / u128::from(elapsed_us.max(1));
    u64::try_from(rate).unwrap_or(u64::MAX)
}

fn run_with_channel(runner: &RaceRunner<'_>) -> io::Result<RaceResult> {
    let (sender, receiver) = mpsc::sync_channel::<u64>(CHANNEL_CAPACITY);
    thread::scope(|scope| {
        let owner = Builder::new().name("race-owner".to_owned()).spawn_scoped(scope, || receiver.into_iter().sum())?;
        // The receiver outlives all senders, so sending cannot fail.
        let adder = |sender: SyncSender<u64>| {
            move || {
                let _sent = sender.send(1);
            }
        };
        let raced = runner.run(&|| adder(sender.clone()), || 0);
        // Close the channel so that the owner thread exits.
        drop(sender);
        let actual = owner.join().unwrap_or(0);
        Ok(RaceResult { actual, ..raced? })
    })
}

/// Runs competing threads for a fixed duration.
struct RaceRunner<'a> {
    threads: u32,
    time: Duration,
    stop: &'a StopSignal,
}

impl RaceRunner<'_> {
    /// Starts all threads together, each looping on an increment function built by `adder`. When the time is up, `read`
    /// returns the final count.
    fn run<A: FnMut() + Send>(&self, adder: &dyn Fn() -> A, read: impl FnOnce() -> u64) -> io::Result<RaceResult> {
        let done = AtomicBool::new(false);
        // This thread keeps time and also waits at the barrier.
        let gate = Gate::new(self.threads + 1);
        thread::scope(|scope| {
            let start = |number| {
                let (add, gate, done) = (adder(), &gate, &done);
                Builder::new().name(format!("race-{number}")).spawn_scoped(scope, move || race(add, gate, done))
            };
            let started: io::Result<Vec<ScopedJoinHandle<'_, (u64, Duration)>>> =
                (0..self.threads).map(start).collect();
            let Ok(threads) = started else {
                done.store(true, Ordering::Relaxed);
                gate.open();
                return Err(started.err().unwrap_or_else(|| io::ErrorKind::Other.into()));
            };
            // Start timing before the barrier opens, because this thread may be scheduled last.
            let start_time = Instant::now();
            gate.wait();
            self.stop.sleep(self.time);
            done.store(true, Ordering::Relaxed);
            let (mut expected, mut cpu_time) = (0, Duration::ZERO);
            for (added, time) in threads.into_iter().filter_map(|thread| thread.join().ok()) {
                expected += added;
                cpu_time += time;
            }
            let elapsed = start_time.elapsed();
            Ok(RaceResult { expected, actual: read(), elapsed, cpu_time })
        })
    }
}

/// Calls `add` until the stop flag is set. Returns the number of calls and the CPU time used.
fn race(mut add: impl FnMut(), gate: &Gate, done: &AtomicBool) -> (u64, Duration) {
    gate.wait();
    let (start_time, mut added) = (thread_cpu_time(), 0);
    loop {
        (0..BATCH).for_each(|_| add());
        added += u64::from(BATCH);
        if done.load(Ordering::Relaxed) {
            return (added, thread_cpu_time().saturating_sub(start_time));
        }
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// A barrier that can be opened early if a thread fails to spawn.
struct Gate {
    missing: Mutex<u32>,
    changed: Condvar,
}

impl Gate {
    fn new(expected: u32) -> Self {
        Self { missing: Mutex::new(expected), changed: Condvar::new() }
    }

    /// Blocks until all threads arrive or the barrier is opened.
    fn wait(&self) {
        let mut missing = lock(&self.missing);
        *missing = missing.saturating_sub(1);
        self.changed.notify_all();
        drop(self.changed.wait_while(missing, |missing| *missing > 0).unwrap_or_else(PoisonError::into_inner));
    }

    fn open(&self) {
        *lock(&self.missing) = 0;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::lab::LabConfig;

    use super::super::new_run;
    use super::*;

    fn result(method: Method, race_threads: u32) -> RaceOut {
        let config = LabConfig { race_threads, race_ms: 20, ..LabConfig::default() };
        let run = Mutex::new(new_run(config));
        super::run(method, &Recorder::new(&run, &|_| ()), &StopSignal::default()).unwrap();
        run.into_inner().unwrap().race.remove(0)
    }

    #[test]
    fn synchronised_methods_lose_no_updates() {
        for method in [Method::Mutex, Method::FetchAdd, Method::CompareAndSwap, Method::Channel] {
            let result = result(method, 4);
            assert_eq!((result.actual, result.lost), (result.expected, 0), "{result:?}");
            assert!(result.expected >= 4 * u64::from(BATCH));
        }
    }

    /// The number of lost updates depends on scheduling, so only the bounds are checked.
    #[test]
    fn load_store_never_overcounts() {
        let result = result(Method::LoadStore, 8);
        assert!(result.actual > 0 && result.actual <= result.expected, "{result:?}");
        assert_eq!(result.lost, result.expected - result.actual);
    }

    #[test]
    fn race_lasts_its_time_and_measures_the_cpu_time_of_its_threads() {
        let time = Duration::from_millis(20);
        let runner = RaceRunner { threads: 2, time, stop: &StopSignal::default() };
        let outcome = runner.run(&|| || (), || 0).unwrap();
        assert!(outcome.elapsed >= time && !outcome.cpu_time.is_zero());
    }

    #[test]
    fn rate_is_count_over_elapsed_time() {
        let elapsed = Duration::from_secs(2);
        let outcome = RaceResult { expected: 1000, actual: 600, elapsed, cpu_time: Duration::from_secs(3) };
        let result = describe(Method::LoadStore, 2, &outcome);
        assert_eq!([result.elapsed_us, result.per_second, result.at_once_percent], [2_000_000, 300, 150]);
        assert_eq!(per_second(3, 2_000_000), 1);
        assert_eq!(per_second(u64::MAX / 2, 1_000_000), u64::MAX / 2);
    }

    #[test]
    fn single_thread_loses_no_updates() {
        assert_eq!(result(Method::LoadStore, 1).lost, 0);
    }

    #[test]
    fn opening_the_gate_releases_waiters() {
        let gate = Gate::new(3);
        thread::scope(|scope| {
            scope.spawn(|| gate.wait());
            gate.open();
        });
        gate.wait();
    }
}
