//! Fairness demonstration: threads compete for one permit under barging and FIFO policies.
//!
//! With barging, the releasing thread usually reacquires the permit at once and starves the others.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

use shared::wire::lab::TurnsOut;

use crate::concurrency::recorder::Recorder;
use crate::concurrency::semaphore::Semaphore;
use crate::concurrency::stop::StopSignal;

/// How long a thread holds the permit: much longer than a handover, much shorter than the run.
const HOLD_TIME: Duration = Duration::from_micros(100);

// Policy names as they appear in the API's `served` field.
pub(super) const BARGING: &str = "whoever is there";
const FIFO: &str = "who asked first";

fn policies() -> [(&'static str, Semaphore); 2] {
    [(BARGING, Semaphore::barging(1)), (FIFO, Semaphore::new(1))]
}

/// Runs the barging and FIFO semaphore demos and records the results. Fails, after joining the running threads, if a
/// thread cannot be spawned.
pub(super) fn run(recorder: &Recorder<'_>, stop: &StopSignal) -> io::Result<()> {
    for (served, permits) in policies() {
        let config = recorder.config();
        let done = AtomicBool::new(false);
        let threads = thread::scope(|scope| {
            let start = |number| {
                let (permits, done) = (&permits, &done);
                Builder::new().name(format!("turns-{number}")).spawn_scoped(scope, move || take_turns(permits, done))
            };
            let started: io::Result<Vec<_>> = (0..config.race_threads).map(start).collect();
            if started.is_ok() {
                stop.sleep(Duration::from_millis(config.race_ms.into()));
            }
            done.store(true, Ordering::Relaxed);
            // The panic hook has already reported any panic.
            Ok::<_, io::Error>(started?.into_iter().map(|thread| thread.join().unwrap_or_default()).collect::<Vec<_>>())
        })?;
        if stop.is_requested() {
            break;
        }
        let longest = threads.iter().map(|(_, longest)| *longest).max().unwrap_or_default();
        recorder.turns(TurnsOut {
            served: served.to_owned(),
            turns: threads.into_iter().map(|(turns, _)| turns).collect(),
            longest_wait_us: u64::try_from(longest.as_micros()).unwrap_or(u64::MAX),
        });
    }
    Ok(())
}

/// Acquires the permit repeatedly until stopped. Returns the number of acquisitions and the longest wait.
fn take_turns(permits: &Semaphore, done: &AtomicBool) -> (u64, Duration) {
    let (mut turns, mut longest) = (0, Duration::ZERO);
    while !done.load(Ordering::Relaxed) {
        let requested_at = Instant::now();
        let permit = permits.acquire();
        longest = longest.max(requested_at.elapsed());
        let acquired_at = Instant::now();
        while acquired_at.elapsed() < HOLD_TIME {
            std::hint::spin_loop();
        }
        drop(permit);
        turns += 1;
    }
    (turns, longest)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use shared::wire::lab::LabConfig;

    use super::super::new_run;
    use super::*;

    /// How many turns a thread gets is up to the scheduler. The semaphore's tests check the order of the turns.
    #[test]
    fn each_policy_reports_the_turns_of_every_thread() {
        let run = Mutex::new(new_run(LabConfig { race_threads: 3, race_ms: 20, ..LabConfig::default() }));
        super::run(&Recorder::new(&run, &|_| ()), &StopSignal::default()).unwrap();
        let results = run.into_inner().unwrap().turns;
        let reported: Vec<_> = results.iter().map(|it| (it.served.as_str(), it.turns.len())).collect();
        assert_eq!(reported, [(BARGING, 3), (FIFO, 3)]);
    }

    #[test]
    fn only_the_barging_policy_lets_a_thread_overtake() {
        assert_eq!(policies().map(|(name, permits)| (name, permits.is_barging)), [(BARGING, true), (FIFO, false)]);
    }
}
