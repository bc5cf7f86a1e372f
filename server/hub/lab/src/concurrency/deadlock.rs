//! Deadlock demonstration: two threads acquire two locks, first in opposite orders, then in the same order.
//!
//! A deadlock is a cycle in the wait-for graph (Coffman, Elphick and Shoshani, "System Deadlocks", 1971). The thread
//! that would close the cycle releases its lock instead, so the run always finishes.

use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Builder};

use shared::wire::lab::DeadlockOut;

use crate::concurrency::lock;
use crate::concurrency::recorder::Recorder;

const THREADS: [&str; 2] = ["thread 1", "thread 2"];
const LOCKS: [&str; 2] = ["lock A", "lock B"];

/// Runs both lock orders and records the results. Fails if a thread cannot be spawned.
pub(super) fn run(recorder: &Recorder<'_>) -> io::Result<()> {
    for (order, second_order) in [("opposite orders", [1, 0]), ("the same order", [0, 1])] {
        let table = LockTable::default();
        thread::scope(|scope| {
            let start = |(thread, locks)| {
                let table = &table;
                Builder::new()
                    .name(format!("lock-{thread}"))
                    .spawn_scoped(scope, move || table.acquire_both(thread, locks))
            };
            let started = [(0, [0, 1]), (1, second_order)].map(start);
            if started.iter().any(Result::is_err) {
                table.release_barrier();
            }
            started.into_iter().try_for_each(|thread| thread.map(drop))
        })?;
        let State { steps, cycle, .. } = table.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        recorder.deadlock(DeadlockOut { order: order.to_owned(), steps, cycle });
    }
    Ok(())
}

/// Tracks lock holders and waiters to detect deadlocks.
#[derive(Debug, Default)]
struct LockTable {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The thread that holds each lock.
    held_by: [Option<usize>; 2],
    /// The lock that each thread is waiting for.
    waits_for: [Option<usize>; 2],
    /// Number of threads that have requested their first lock or failed to spawn.
    started: usize,
    steps: Vec<String>,
    cycle: Option<String>,
}

impl LockTable {
    fn acquire_both(&self, thread: usize, [first, second]: [usize; 2]) {
        let mut state = lock(&self.state);
        state.started += 1;
        self.changed.notify_all();
        state = self.acquire(state, thread, first);
        // Force contention: otherwise one thread could finish before the other starts.
        state = self.wait_while(state, |state| state.started < THREADS.len());
        if let Some(cycle) = state.cycle_through(thread, second) {
            state.record(format!(
                "{} would deadlock waiting for {} and backs off",
                name(&THREADS, thread),
                name(&LOCKS, second)
            ));
            state.cycle = Some(cycle);
        } else {
            state = self.acquire(state, thread, second);
            state.record(format!("{} holds both locks and is done", name(&THREADS, thread)));
        }
        for holder in state.held_by.iter_mut().filter(|holder| **holder == Some(thread)) {
            *holder = None;
        }
        self.changed.notify_all();
    }

    fn acquire<'a>(&self, mut state: MutexGuard<'a, State>, thread: usize, wanted: usize) -> MutexGuard<'a, State> {
        let (thread_name, lock_name) = (name(&THREADS, thread), name(&LOCKS, wanted));
        if let Some(holder) = state.holder(wanted) {
            state.record(format!("{thread_name} waits for {lock_name}, held by {}", name(&THREADS, holder)));
            put(&mut state.waits_for, thread, Some(wanted));
            state = self.wait_while(state, |state| state.holder(wanted).is_some());
            put(&mut state.waits_for, thread, None);
        }
        put(&mut state.held_by, wanted, Some(thread));
        state.record(format!("{thread_name} acquires {lock_name}"));
        state
    }

    fn wait_while<'a>(
        &self,
        state: MutexGuard<'a, State>,
        condition: impl Fn(&State) -> bool,
    ) -> MutexGuard<'a, State> {
        let waited = self.changed.wait_while(state, |state| condition(state));
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the start barrier after a thread failed to spawn.
    fn release_barrier(&self) {
        lock(&self.state).started = THREADS.len();
        self.changed.notify_all();
    }
}

impl State {
    fn holder(&self, wanted: usize) -> Option<usize> {
        self.held_by.get(wanted).copied().flatten()
    }

    fn record(&mut self, step: String) {
        self.steps.push(step);
    }

    /// Describes the wait-for cycle, if any, that `thread` would create by waiting for lock `wanted`.
    fn cycle_through(&self, thread: usize, wanted: usize) -> Option<String> {
        let mut path = name(&THREADS, thread).to_owned();
        let mut wanted = Some(wanted);
        while let Some(next) = wanted {
            let holder = self.holder(next)?;
            path = format!("{path} → {} → {}", name(&LOCKS, next), name(&THREADS, holder));
            if holder == thread {
                return Some(path);
            }
            wanted = self.waits_for.get(holder).copied().flatten();
        }
        None
    }
}

fn name(names: &[&'static str; 2], number: usize) -> &'static str {
    names.get(number).copied().unwrap_or_default()
}

fn put<T>(slots: &mut [T; 2], slot: usize, value: T) {
    if let Some(slot) = slots.get_mut(slot) {
        *slot = value;
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::lab::LabConfig;

    use super::super::new_run;
    use super::*;

    #[test]
    fn only_opposite_lock_orders_deadlock() {
        for _ in 0..50 {
            let run = Mutex::new(new_run(LabConfig::default()));
            super::run(&Recorder::new(&run, &|_| ())).unwrap();
            let results = run.into_inner().unwrap().deadlocks;
            let [opposite, same] = results.as_slice() else { panic!("{results:?}") };
            let cycle = opposite.cycle.as_ref().unwrap();
            assert!(
                cycle.contains("thread 1 → lock B → thread 2 → lock A → thread 1")
                    || cycle.starts_with("thread 2 → lock A"),
                "{cycle}"
            );
            assert_eq!(opposite.steps.len(), 6, "{opposite:?}");
            assert_eq!(same.cycle, None, "{same:?}");
            assert_eq!(same.steps.iter().filter(|step| step.ends_with("is done")).count(), 2);
        }
    }
}
