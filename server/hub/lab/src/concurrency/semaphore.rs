//! A counting semaphore with FIFO or barging admission.
//!
//! FIFO order prevents starvation. With barging, a thread that releases a permit and immediately reacquires it can
//! overtake waiting threads indefinitely.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::concurrency::lock;

#[derive(Debug)]
pub(super) struct Semaphore {
    total: u32,
    /// Whether a new request may overtake waiting threads.
    pub(super) is_barging: bool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    held: u32,
    max_held: u32,
    next_ticket: u64,
    now_serving: u64,
}

impl Semaphore {
    /// Creates a FIFO semaphore with `total` permits.
    pub(super) fn new(total: u32) -> Self {
        Self { total, is_barging: false, state: Mutex::default(), changed: Condvar::new() }
    }

    pub(super) fn barging(total: u32) -> Self {
        Self { is_barging: true, ..Self::new(total) }
    }

    /// Blocks until a permit is available.
    pub(super) fn acquire(&self) -> Permit<'_> {
        let mut state = lock(&self.state);
        let number = state.next_ticket;
        state.next_ticket += 1;
        let is_my_turn = |state: &State| self.is_barging || state.now_serving == number;
        let can_acquire = |state: &mut State| is_my_turn(state) && state.held < self.total;
        let waited = self.changed.wait_while(state, |state| !can_acquire(state));
        state = waited.unwrap_or_else(PoisonError::into_inner);
        state.now_serving += 1;
        state.held += 1;
        state.max_held = state.max_held.max(state.held);
        // A permit may also be available for the next waiter.
        self.changed.notify_all();
        Permit { permits: self }
    }

    /// The most permits that were held at once.
    pub(super) fn max_held(&self) -> u32 {
        lock(&self.state).max_held
    }
}

/// A semaphore permit, released on drop.
#[derive(Debug)]
pub(super) struct Permit<'a> {
    permits: &'a Semaphore,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        lock(&self.permits.state).held -= 1;
        self.permits.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::{Duration, Instant};

    use super::*;

    fn wait_for_tickets(permits: &Semaphore, tickets: u64) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while lock(&permits.state).next_ticket < tickets {
            assert!(Instant::now() < deadline, "thread did not request a permit");
            thread::yield_now();
        }
    }

    #[test]
    fn permits_are_granted_in_fifo_order() {
        let permits = Semaphore::new(1);
        let served = Mutex::new(Vec::new());
        thread::scope(|scope| {
            let held = permits.acquire();
            for number in 0..8_u64 {
                let (permits, served) = (&permits, &served);
                scope.spawn(move || {
                    let _permit = permits.acquire();
                    lock(served).push(number);
                });
                wait_for_tickets(permits, number + 2);
            }
            drop(held);
        });
        assert_eq!(served.into_inner().unwrap(), (0..8).collect::<Vec<_>>());
        assert_eq!(permits.max_held(), 1);
    }

    #[test]
    fn reacquiring_does_not_overtake_waiters() {
        let permits = Semaphore::new(1);
        let served = Mutex::new(Vec::new());
        thread::scope(|scope| {
            let held = permits.acquire();
            scope.spawn(|| {
                let _permit = permits.acquire();
                lock(&served).push("waited");
            });
            wait_for_tickets(&permits, 2);
            drop(held);
            let _again = permits.acquire();
            lock(&served).push("asked again");
        });
        assert_eq!(served.into_inner().unwrap(), ["waited", "asked again"]);
    }

    #[test]
    fn permit_limit_is_never_exceeded() {
        let permits = Semaphore::new(2);
        thread::scope(|scope| {
            for _ in 0..6 {
                scope.spawn(|| {
                    for _ in 0..200 {
                        let _permit = permits.acquire();
                        assert!(lock(&permits.state).held <= 2);
                        thread::yield_now();
                    }
                });
            }
        });
        assert_eq!(lock(&permits.state).held, 0);
        assert!(permits.max_held() <= 2);
    }
}
