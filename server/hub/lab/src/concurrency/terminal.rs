//! Terminal output of `grapevine concurrency`, which follows the format of the legacy Python demo.

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread::{self, Builder};

use shared::wire::event::Event;
use shared::wire::lab::{DeadlockOut, LabConfig, LabRunOut, LabState, RaceOut, TurnsOut};

use crate::concurrency::race::{self, Method};
use crate::concurrency::recorder::{Recorder, log_line};
use crate::concurrency::stop::StopSignal;
use crate::concurrency::{deadlock, fairness, lock, new_run, pipeline, validate};

/// Lines buffered before a slow terminal blocks the lab's threads. Not tuned.
const LINE_BUFFER: usize = 64;

pub(super) fn run(config: LabConfig, out: &mut impl Write) -> io::Result<LabRunOut> {
    validate(&config).map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))?;
    let run = Mutex::new(new_run(config));
    print_pipeline(&run, out)?;
    print_race(&run, out)?;
    print_turns(&run, out)?;
    print_deadlocks(&run, out)?;
    let mut run = run.into_inner().unwrap_or_else(PoisonError::into_inner);
    run.state = LabState::Finished;
    Ok(run)
}

fn print_pipeline(run: &Mutex<LabRunOut>, out: &mut impl Write) -> io::Result<()> {
    let stop = StopSignal::default();
    let (sender, receiver) = mpsc::sync_channel(LINE_BUFFER);
    thread::scope(|scope| {
        let stop = &stop;
        let coordinator = Builder::new().name("lab".to_owned()).spawn_scoped(scope, move || {
            let emit = |event| {
                if let Event::Lab { thread, step, .. } = event
                    && let Some(line) = log_line(thread, &step)
                {
                    drop(sender.send(line));
                }
            };
            pipeline::run(&Recorder::new(run, &emit), stop)
        })?;
        // If writing fails, for example on a closed pipe, stop the threads and discard the remaining lines.
        let printed = receiver.into_iter().try_for_each(|line| writeln!(out, "{line}"));
        if printed.is_err() {
            stop.request();
        }
        coordinator.join().map_err(|_panic| io::Error::other("a lab thread panicked"))??;
        printed
    })?;
    writeln!(out, "All messages processed.\nFinal shared_log contents:")?;
    let run = lock(run);
    run.shared_log.iter().try_for_each(|entry| writeln!(out, "  {entry}"))?;
    let LabConfig { producers, permits, .. } = run.config;
    let max_active = run.max_active_producers;
    writeln!(out, "Semaphore of {permits}: at most {max_active} of {producers} producers were active at once.")
}

fn print_race(run: &Mutex<LabRunOut>, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "Running race condition demonstration...")?;
    let (method, threads, expected, actual, lost) = ("method", "threads", "expected", "actual", "lost");
    writeln!(
        out,
        "  {method:<16} {threads:>7} {expected:>13} {actual:>13} {lost:>13} {:>13} {:>12}",
        "increments/s", "parallelism"
    )?;
    let stop = StopSignal::default();
    for method in Method::ALL {
        race::run(method, &Recorder::new(run, &|_| ()), &stop)?;
        if let Some(result) = lock(run).race.last() {
            writeln!(out, "{}", row(result))?;
        }
    }
    writeln!(out, "{}", conclusion(&lock(run).race))
}

fn print_turns(run: &Mutex<LabRunOut>, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "Running fairness demonstration (all threads compete for one permit)...")?;
    fairness::run(&Recorder::new(run, &|_| ()), &StopSignal::default())?;
    for TurnsOut { served, turns, longest_wait_us } in &lock(run).turns {
        let turns = turns.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let policy = if served == fairness::BARGING { "barging" } else { "FIFO" };
        writeln!(out, "  {policy}: {turns} acquisitions; longest wait {} ms", longest_wait_us / 1000)?;
    }
    Ok(())
}

fn print_deadlocks(run: &Mutex<LabRunOut>, out: &mut impl Write) -> io::Result<()> {
    deadlock::run(&Recorder::new(run, &|_| ()))?;
    for DeadlockOut { order, steps, cycle } in &lock(run).deadlocks {
        writeln!(out, "Two threads take two locks in {order}...")?;
        steps.iter().try_for_each(|step| writeln!(out, "  {step}"))?;
        let end = cycle.as_ref().map_or("no deadlock".to_owned(), |cycle| format!("deadlock: {cycle}"));
        writeln!(out, "  {end}")?;
    }
    Ok(())
}

fn row(result: &RaceOut) -> String {
    let RaceOut { method, threads, expected, actual, lost, per_second, .. } = result;
    format!(
        "  {method:<16} {threads:>7} {expected:>13} {actual:>13} {lost:>13} {per_second:>13} {:>12}",
        result.at_once()
    )
}

/// Summarises in one sentence which methods lost updates.
fn conclusion(results: &[RaceOut]) -> String {
    let (losing, safe): (Vec<_>, Vec<_>) = results.iter().partition(|result| result.lost > 0);
    let safe = safe.iter().map(|result| result.method.as_str()).collect::<Vec<_>>().join(", ");
    let Some(worst) = losing.first() else {
        return format!(
            "Race condition demo finished: nothing was lost this time ({safe}); only load+store can lose updates, when \
             another thread writes between the load and the store."
        );
    };
    let per_mille = worst.lost.saturating_mul(1_000) / worst.expected.max(1);
    format!(
        "Race condition demo finished: {} lost {} of {} updates ({}.{} %), overwritten between load and store; lost \
         nothing: {safe}.",
        worst.method,
        worst.lost,
        worst.expected,
        per_mille / 10,
        per_mille % 10,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quick() -> LabConfig {
        LabConfig { packets: 2, work_ms: 1, race_ms: 5, ..LabConfig::default() }
    }

    #[test]
    fn output_follows_the_legacy_format() {
        let mut out = Vec::new();
        let run = run(quick(), &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[..12], run.log);
        assert!(run.log.iter().any(|line| line == "[Producer 2] generated data packet 1"));
        assert!(text.contains("] logged message → [Producer 0] generated data packet 0\n"));
        assert_eq!(lines[12..14], ["All messages processed.", "Final shared_log contents:"]);
        let shared: Vec<_> = run.shared_log.iter().map(|entry| format!("  {entry}")).collect();
        assert_eq!(lines[14..20], shared);
        assert_eq!(
            lines[20],
            format!("Semaphore of 2: at most {} of 3 producers were active at once.", run.max_active_producers)
        );
        assert_eq!(lines[21], "Running race condition demonstration...");
        assert_eq!(lines[29], "Running fairness demonstration (all threads compete for one permit)...");
        assert!(lines[30].starts_with("  barging: "), "{text}");
        assert!(text.contains("\nTwo threads take two locks in opposite orders...\n"));
        assert!(text.contains("\n  deadlock: thread ") && text.ends_with("\n  no deadlock\n"), "{text}");
        assert_eq!((run.state, run.race.len()), (LabState::Finished, 5));
    }

    #[test]
    fn conclusion_reports_lost_updates() {
        let result = |method: &str, lost| RaceOut {
            method: method.to_owned(),
            threads: 2,
            expected: 1_000,
            actual: 1_000 - lost,
            lost,
            elapsed_us: 500,
            per_second: 2_000_000,
            at_once_percent: 190,
        };
        let lossy = conclusion(&[result("load+store", 345), result("mutex", 0), result("channel", 0)]);
        assert!(lossy.contains("load+store lost 345 of 1000 updates (34.5 %)"), "{lossy}");
        assert!(lossy.ends_with("lost nothing: mutex, channel."), "{lossy}");
        assert!(conclusion(&[result("load+store", 0)]).contains("nothing was lost this time (load+store)"));
        assert!(row(&result("mutex", 0)).ends_with("  2000000          1.9"));
    }

    #[test]
    fn closed_pipe_stops_the_run() {
        struct Closed;
        impl Write for Closed {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let slow = LabConfig { packets: 100, work_ms: 1_000, ..LabConfig::default() };
        assert_eq!(run(slow, &mut Closed).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn out_of_range_value_is_rejected() {
        let error = run(LabConfig { consumers: 0, ..quick() }, &mut Vec::new()).unwrap_err();
        assert_eq!(error.to_string(), "consumers must be from 1 to 8, not 0");
    }
}
