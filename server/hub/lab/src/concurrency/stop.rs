//! Cancellation for lab threads, with an interruptible sleep.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::concurrency::lock;

#[derive(Debug, Default)]
pub(super) struct StopSignal {
    is_requested: Mutex<bool>,
    changed: Condvar,
}

impl StopSignal {
    /// Requests a stop. Current and future sleeps return immediately.
    pub(super) fn request(&self) {
        *lock(&self.is_requested) = true;
        self.changed.notify_all();
    }

    pub(super) fn is_requested(&self) -> bool {
        *lock(&self.is_requested)
    }

    /// Sleeps for `time` or until a stop is requested.
    pub(super) fn sleep(&self, time: Duration) {
        let waited = self.changed.wait_timeout_while(lock(&self.is_requested), time, |requested| !*requested);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }
}
