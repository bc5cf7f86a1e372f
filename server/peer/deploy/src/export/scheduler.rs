//! Runs one job at a time per key, and retries failed jobs with exponential backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use grapevine_base::deadline::at;
use shared::backoff::Backoff;
use shared::rng::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

const MAX_RUNNING: usize = 256;
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) };

pub(super) struct Scheduler<K> {
    jobs: BTreeMap<K, Job>,
    due: BTreeSet<(Instant, K)>,
    running: JoinSet<(K, Result<(), String>)>,
    rng: Rng,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trigger {
    /// Runs the job, unless it is waiting for a retry.
    Recheck,
    /// The job's input has changed, so its backoff is reset.
    Changed,
}

pub(super) struct Failure<K> {
    pub(super) key: K,
    pub(super) reason: String,
    pub(super) retry_in: Duration,
}

struct Job {
    /// `None` while the job is running.
    due: Option<Instant>,
    failures: u32,
    /// The strongest trigger received while running.
    rerun: Option<Trigger>,
}

impl<K: Ord + Clone + Send + 'static> Scheduler<K> {
    pub(super) fn new(rng: Rng) -> Self {
        Self { jobs: BTreeMap::new(), due: BTreeSet::new(), running: JoinSet::new(), rng }
    }

    pub(super) fn trigger(&mut self, key: K, trigger: Trigger) {
        match self.jobs.get_mut(&key) {
            Some(Job { due: None, rerun, .. }) => *rerun = Some(trigger).max(*rerun),
            Some(job) if trigger == Trigger::Recheck || job.failures == 0 => {}
            Some(_) | None => self.schedule(key, Duration::ZERO, 0),
        }
    }

    /// Runs due jobs until one fails or panics. Cancel-safe.
    pub(super) async fn next_failure<F>(&mut self, start: impl Fn(K) -> F) -> Failure<K>
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        loop {
            while self.next_start().is_some_and(|due| due <= Instant::now())
                && let Some((_, key)) = self.due.pop_first()
            {
                self.jobs.entry(key.clone()).and_modify(|job| job.due = None);
                let job = AssertUnwindSafe(start(key.clone())).catch_unwind();
                self.running.spawn(job.map(|ended| (key, ended.unwrap_or_else(|_| Err("the job panicked".into())))));
            }
            let wake_at = self.next_start();
            tokio::select! {
                Some(Ok((key, result))) = self.running.join_next() => {
                    if let Some(failure) = self.finish(key, result) {
                        return failure;
                    }
                }
                () = at(wake_at) => {}
            }
        }
    }

    /// Waits up to `grace` for the running jobs, then cancels them.
    pub(super) async fn shut_down(mut self, grace: Duration) {
        drop(timeout(grace, async { while self.running.join_next().await.is_some() {} }).await);
        self.running.shutdown().await;
    }

    fn next_start(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due).filter(|_| self.running.len() < MAX_RUNNING)
    }

    fn schedule(&mut self, key: K, delay: Duration, failures: u32) {
        let due = Instant::now() + delay;
        let replaced = self.jobs.insert(key.clone(), Job { due: Some(due), failures, rerun: None });
        if let Some(earlier) = replaced.and_then(|job| job.due) {
            self.due.remove(&(earlier, key.clone()));
        }
        self.due.insert((due, key));
    }

    fn finish(&mut self, key: K, result: Result<(), String>) -> Option<Failure<K>> {
        let job = self.jobs.remove(&key)?;
        match (result, job.rerun) {
            (Ok(()), None) => None,
            (Ok(()), Some(_)) | (Err(_), Some(Trigger::Changed)) => {
                self.schedule(key, Duration::ZERO, 0);
                None
            }
            (Err(reason), None | Some(Trigger::Recheck)) => {
                let retry_in = BACKOFF.delay(job.failures, &mut self.rng);
                self.schedule(key.clone(), retry_in, job.failures.saturating_add(1));
                Some(Failure { key, reason, retry_in })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn panicking_job_is_retried() {
        let mut scheduler = Scheduler::new(Rng::from_seed(1));
        scheduler.trigger("a", Trigger::Changed);
        assert_eq!(scheduler.next_failure(|_| async { panic!("injected") }).await.reason, "the job panicked");
        assert_eq!(scheduler.next_failure(|_| async { Err("retried".into()) }).await.reason, "retried");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_resets_the_backoff() {
        let mut scheduler = Scheduler::new(Rng::from_seed(1));
        for (trigger, waits) in [(Trigger::Recheck, false), (Trigger::Recheck, true), (Trigger::Changed, false)] {
            let start = Instant::now();
            scheduler.trigger("a", trigger);
            scheduler.next_failure(|_| async { Err(String::new()) }).await;
            assert_eq!(Instant::now() > start, waits, "{trigger:?}");
        }
    }
}
