//! Producer-consumer demonstration with a semaphore, a bounded queue and a mutex-protected log.
//!
//! ```text
//! producer: acquire permit, work, generate packet, enqueue, release permit
//! consumer: dequeue, work, lock, write to log, unlock
//! ```
//!
//! Consumers exit once all producers have finished and the queue is empty. A producer keeps its permit while the queue
//! is full. This cannot deadlock, because consumers need no permit.

use std::io;
use std::sync::Mutex;
use std::thread::{self, Builder, Scope};
use std::time::Duration;

use shared::rng::Rng;
use shared::wire::lab::{LabStep, LabThread};

use crate::concurrency::lock;
use crate::concurrency::queue::{Queue, Sender};
use crate::concurrency::recorder::{Recorder, log_line};
use crate::concurrency::semaphore::Semaphore;
use crate::concurrency::stop::StopSignal;

struct Pipeline<'a> {
    recorder: &'a Recorder<'a>,
    stop: &'a StopSignal,
    permits: Semaphore,
    queue: Queue<String>,
    shared_log: Mutex<Vec<String>>,
    seed: u32,
}

/// Runs the producers and consumers to completion. On a stop request, simulated work is skipped, producers exit after
/// their current packet, and consumers drain the queue.
///
/// # Errors
/// Fails if a thread cannot be spawned, after joining those already running.
pub(super) fn run(recorder: &Recorder<'_>, stop: &StopSignal) -> io::Result<()> {
    let pipeline = Pipeline::new(recorder, stop);
    // Create the senders first, or consumers would see a closed queue. A failed spawn drops its sender.
    let senders: Vec<_> = (0..recorder.config().producers).map(|_| pipeline.queue.sender()).collect();
    let started = thread::scope(|scope| pipeline.start(scope, senders));
    let max_active = pipeline.permits.max_held();
    recorder.pipeline(pipeline.shared_log.into_inner().unwrap_or_default(), max_active);
    started
}

impl<'a> Pipeline<'a> {
    fn new(recorder: &'a Recorder<'a>, stop: &'a StopSignal) -> Self {
        let config = recorder.config();
        Self {
            recorder,
            stop,
            permits: Semaphore::new(config.permits),
            queue: Queue::new(config.queue_capacity),
            shared_log: Mutex::default(),
            seed: config.seed.unwrap_or_default(),
        }
    }

    fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        senders: Vec<Sender<'scope, String>>,
    ) -> io::Result<()> {
        for number in 0..self.recorder.config().consumers {
            let thread = Builder::new().name(format!("consumer-{number}"));
            thread.spawn_scoped(scope, move || self.consume(number))?;
        }
        for (number, sender) in (0..).zip(senders) {
            let thread = Builder::new().name(format!("producer-{number}"));
            thread.spawn_scoped(scope, move || self.produce(number, &sender))?;
        }
        Ok(())
    }

    fn produce(&self, number: u32, sender: &Sender<'_, String>) {
        let me = LabThread::Producer(number);
        let record = |step| self.recorder.step(me, step);
        let mut rng = self.thread_rng(u64::from(number));
        for packet in 0..self.recorder.config().packets {
            if self.stop.is_requested() {
                break;
            }
            record(LabStep::WaitsForPermit);
            let permit = self.permits.acquire();
            record(LabStep::Works);
            self.work(&mut rng);
            let generated = LabStep::Generated { packet };
            let message = log_line(me, &generated).unwrap_or_default();
            record(generated);
            sender.put(message, |depth| record(LabStep::Queued { depth }));
            // Record before releasing, so that observers never see more active producers than permits.
            record(LabStep::ReleasedPermit);
            drop(permit);
        }
        record(LabStep::Finished);
    }

    fn consume(&self, number: u32) {
        let record = |step| self.recorder.step(LabThread::Consumer(number), step);
        let mut rng = self.thread_rng(u64::from(number) | 1 << 32);
        loop {
            record(LabStep::WaitsForPacket);
            let Some(entry) = self.queue.take(|depth| record(LabStep::Took { depth })) else { break };
            let half = self.work_time(&mut rng) / 2;
            self.stop.sleep(half);
            record(LabStep::WaitsForLock);
            let mut log = lock(&self.shared_log);
            record(LabStep::Writes);
            self.stop.sleep(half);
            log.push(format!("{number}: {entry}"));
            // Record before unlocking, so that observers never see two lock holders.
            record(LabStep::Logged { entry });
            drop(log);
        }
        record(LabStep::Finished);
    }

    /// Creates a per-thread generator, so that work times do not depend on scheduling.
    fn thread_rng(&self, thread: u64) -> Rng {
        Rng::from_seed(u64::from(self.seed) << 33 | thread)
    }

    fn work(&self, rng: &mut Rng) {
        self.stop.sleep(self.work_time(rng));
    }

    /// Returns a random time from 25% to 100% of `work_ms`, as in the legacy Python demo.
    fn work_time(&self, rng: &mut Rng) -> Duration {
        let longest = Duration::from_millis(u64::from(self.recorder.config().work_ms));
        rng.duration(longest / 4, longest)
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::event::Event;
    use shared::wire::lab::{LabConfig, LabRunOut};

    use super::super::new_run;
    use super::*;

    fn run_observed(config: LabConfig) -> (LabRunOut, Vec<(LabThread, LabStep)>) {
        let (run, steps) = (Mutex::new(new_run(config)), Mutex::new(Vec::new()));
        let emit = |event| {
            if let Event::Lab { thread, step, .. } = event {
                lock(&steps).push((thread, step));
            }
        };
        super::run(&Recorder::new(&run, &emit), &StopSignal::default()).unwrap();
        (run.into_inner().unwrap(), steps.into_inner().unwrap())
    }

    fn contended_config() -> LabConfig {
        LabConfig { producers: 6, consumers: 3, packets: 40, queue_capacity: 3, work_ms: 1, ..LabConfig::default() }
    }

    #[test]
    fn every_packet_is_logged_once() {
        let (run, steps) = run_observed(contended_config());
        let mut expected: Vec<_> = (0..6)
            .flat_map(|producer| {
                (0..40).map(move |packet| format!("[Producer {producer}] generated data packet {packet}"))
            })
            .collect();
        let mut logged: Vec<_> =
            run.shared_log.iter().map(|entry| entry.split_once(": ").unwrap().1.to_owned()).collect();
        expected.sort();
        logged.sort();
        assert_eq!(logged, expected);
        assert_eq!(run.log.len(), 2 * expected.len());
        assert_eq!(steps.iter().filter(|(_, step)| *step == LabStep::Finished).count(), 9);
    }

    #[test]
    fn packets_are_generated_before_being_logged() {
        let (run, _) = run_observed(contended_config());
        for (at, line) in run.log.iter().enumerate() {
            if let Some((_, entry)) = line.split_once("logged message → ") {
                assert!(run.log[..at].iter().any(|earlier| earlier == entry), "{line} came first");
            }
        }
    }

    #[test]
    fn events_respect_permit_lock_and_queue_limits() {
        let (run, steps) = run_observed(contended_config());
        let (mut active, mut most_active, mut depth, mut with_lock) = (0_u32, 0, 0_u32, 0_u32);
        for (_, step) in steps {
            match step {
                LabStep::Works => active += 1,
                LabStep::ReleasedPermit => active -= 1,
                LabStep::Writes => with_lock += 1,
                LabStep::Logged { .. } => with_lock -= 1,
                LabStep::Queued { depth: now } => {
                    assert_eq!(now, depth + 1);
                    depth = now;
                }
                LabStep::Took { depth: now } => {
                    assert_eq!(now + 1, depth);
                    depth = now;
                }
                _ => {}
            }
            assert!(
                active <= 2 && depth <= 3 && with_lock <= 1,
                "{active} active, {depth} queued, {with_lock} with the lock"
            );
            most_active = most_active.max(active);
        }
        assert!(most_active <= run.max_active_producers && run.max_active_producers <= 2);
    }

    #[test]
    fn seed_determines_work_times() {
        let times = |seed| {
            let run = Mutex::new(new_run(LabConfig { work_ms: 1_000, seed, ..LabConfig::default() }));
            let (emit, stop) = (|_| {}, StopSignal::default());
            let recorder = Recorder::new(&run, &emit);
            let pipeline = Pipeline::new(&recorder, &stop);
            let each = (0..4).map(|thread| {
                let mut rng = pipeline.thread_rng(thread);
                (0..20).map(|_| pipeline.work_time(&mut rng)).collect::<Vec<_>>()
            });
            each.collect::<Vec<_>>()
        };
        let first = times(Some(7));
        assert_eq!(first, times(Some(7)));
        assert_ne!(first, times(Some(8)));
        assert_ne!(first[0], first[1], "threads should have different work times");
        assert_ne!(times(None), times(None), "unseeded runs should differ");
    }

    #[test]
    fn stop_drains_the_queue() {
        let run = Mutex::new(new_run(LabConfig { work_ms: 1_000, packets: 100, ..LabConfig::default() }));
        let stop = StopSignal::default();
        let emit = |event: Event| {
            if matches!(event, Event::Lab { step: LabStep::Generated { packet: 0 }, .. }) {
                stop.request();
            }
        };
        super::run(&Recorder::new(&run, &emit), &stop).unwrap();
        let run = run.into_inner().unwrap();
        assert!(!run.shared_log.is_empty() && run.shared_log.len() < 300);
        assert_eq!(run.log.len(), 2 * run.shared_log.len());
    }
}
