//! Manual control of Tokio's clock in tests that use real sockets.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};

use grapevine_testbed::wait::TIMEOUT;
use tokio::task::{JoinHandle, spawn_blocking};

/// Keeps a paused clock from auto-advancing while the test waits for I/O, so only `tokio::time::advance` fires timers.
///
/// Tokio does not auto-advance while a blocking task runs. That task ends after [`TIMEOUT`], so a test cannot hang.
pub(crate) struct ManualClock {
    release: Sender<()>,
    timed_out: JoinHandle<bool>,
}

impl ManualClock {
    /// Requires `#[tokio::test(start_paused = true)]`.
    pub(crate) fn start() -> Self {
        let (release, released) = mpsc::channel();
        let timed_out = spawn_blocking(move || released.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout));
        Self { release, timed_out }
    }

    /// Asserts that the test got here without the clock auto-advancing.
    pub(crate) async fn finish(self) {
        drop(self.release);
        assert!(!self.timed_out.await.unwrap(), "the test was blocked on a timer that was not yet due");
    }
}
