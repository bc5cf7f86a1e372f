//! The simulator's event queue, ordered by time and then by insertion.

use std::collections::VecDeque;

use crate::time::Instant;

/// Number of radix heap buckets: one for the current time and one per timestamp bit.
const BUCKETS: usize = 65;

/// A radix heap of future events (Ahuja, Mehlhorn, Orlin and Tarjan, "Faster Algorithms for the Shortest Path Problem",
/// JACM 1990, section 2). Relies on monotonic time. Simultaneous events keep their insertion order.
#[derive(Debug)]
pub struct Queue<T> {
    /// Events due at `now`.
    due: VecDeque<T>,
    /// Future events, bucketed by the highest bit in which their time differs from `now`.
    later: Vec<Vec<(Instant, T)>>,
    now: Instant,
}

impl<T> Queue<T> {
    pub fn new() -> Self {
        let later = std::iter::repeat_with(Vec::new).take(BUCKETS).collect();
        Self { due: VecDeque::new(), later, now: Instant::START }
    }

    /// Schedules an event for `at`, or for now if `at` has passed.
    pub fn push(&mut self, at: Instant, event: T) {
        let differs = at.as_micros() ^ self.now.as_micros();
        let bucket = usize::try_from(u64::BITS - differs.leading_zeros()).unwrap_or(0);
        if at <= self.now {
            self.due.push_back(event);
        } else if let Some(bucket) = self.later.get_mut(bucket) {
            bucket.push((at, event));
        }
    }

    /// Pops the next event if it is due before `end`, advancing the queue's clock to it.
    pub(crate) fn pop_before(&mut self, end: Instant) -> Option<(Instant, T)> {
        if self.due.is_empty() {
            self.advance(end)?;
        }
        if self.now >= end {
            return None;
        }
        self.due.pop_front().map(|event| (self.now, event))
    }

    /// Advances to the next event time if it is before `end`.
    fn advance(&mut self, end: Instant) -> Option<()> {
        let index = self.later.iter().position(|bucket| !bucket.is_empty())?;
        let bucket = self.later.get_mut(index)?;
        let next = bucket.iter().map(|(at, _)| *at).min().filter(|next| *next < end)?;
        let mut sooner = std::mem::take(bucket);
        self.now = next;
        for (at, event) in sooner.drain(..) {
            self.push(at, event);
        }
        // Every event moved to a lower bucket. Reuse the allocation.
        self.later.get_mut(index).map(|bucket| *bucket = sooner)
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}
