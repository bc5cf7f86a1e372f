//! Cancellation for lab threads, with an interruptible sleep.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::lock;

/// A cancellation flag that wakes sleeping threads.
#[derive(Debug, Default)]
pub(super) struct Stop {
    asked: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    /// Requests a stop. Current and future sleeps return immediately.
    pub(super) fn ask(&self) {
        *lock(&self.asked) = true;
        self.changed.notify_all();
    }

    pub(super) fn asked(&self) -> bool {
        *lock(&self.asked)
    }

    /// Sleeps for `time` or until a stop is requested.
    pub(super) fn pause(&self, time: Duration) {
        let waited = self.changed.wait_timeout_while(lock(&self.asked), time, |asked| !*asked);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }
}
