//! A bounded, blocking queue for multiple producers and consumers.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};

use crate::concurrency::lock;

#[derive(Debug)]
pub(super) struct Queue<T> {
    capacity: u32,
    state: Mutex<State<T>>,
    changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: VecDeque<T>,
    depth: u32,
    senders: u32,
}

impl<T> Queue<T> {
    /// Creates a queue for `capacity` items. It counts as closed until a sender exists.
    pub(super) fn new(capacity: u32) -> Self {
        let state = State { items: VecDeque::new(), depth: 0, senders: 0 };
        Self { capacity, state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Creates a sender. The queue closes when the last sender is dropped.
    pub(super) fn sender(&self) -> Sender<'_, T> {
        lock(&self.state).senders += 1;
        Sender { queue: self }
    }

    /// Blocks for the next item, or returns `None` if the queue is empty and closed. Passes the new depth to the
    /// callback while holding the lock.
    pub(super) fn take(&self, on_depth: impl FnOnce(u32)) -> Option<T> {
        let waited = self.changed.wait_while(lock(&self.state), |state| state.items.is_empty() && state.senders > 0);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let item = state.items.pop_front()?;
        state.depth -= 1;
        on_depth(state.depth);
        self.changed.notify_all();
        Some(item)
    }
}

#[derive(Debug)]
pub(super) struct Sender<'a, T> {
    queue: &'a Queue<T>,
}

impl<T> Sender<'_, T> {
    /// Enqueues an item, blocking while the queue is full. Passes the new depth to the callback while holding the lock.
    pub(super) fn put(&self, item: T, on_depth: impl FnOnce(u32)) {
        let Queue { capacity, state, changed } = self.queue;
        let waited = changed.wait_while(lock(state), |state| state.depth == *capacity);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.items.push_back(item);
        state.depth += 1;
        on_depth(state.depth);
        changed.notify_all();
    }
}

impl<T> Drop for Sender<'_, T> {
    fn drop(&mut self) {
        lock(&self.queue.state).senders -= 1;
        self.queue.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn queue_is_bounded_ordered_and_closes() {
        let queue = Queue::new(3);
        let sender = queue.sender();
        let taken = thread::scope(|scope| {
            scope.spawn(move || {
                for item in 0..1_000 {
                    sender.put(item, |depth| assert!(depth <= 3));
                }
            });
            std::iter::from_fn(|| queue.take(|depth| assert!(depth < 3))).collect::<Vec<_>>()
        });
        assert_eq!(taken, (0..1_000).collect::<Vec<_>>());
        assert_eq!(queue.take(|_| ()), None);
    }
}
