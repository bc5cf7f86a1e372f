//! Waits for conditions. The limits only detect hangs, so they are generous enough for a busy machine.

use std::time::{Duration, Instant};

pub const TIMEOUT: Duration = Duration::from_mins(1);
/// For third-party servers. RabbitMQ, the slowest, takes 8 s on an idle machine.
pub(crate) const START_LIMIT: Duration = Duration::from_mins(2);

/// Polls `condition` until it is true. Panics after [`TIMEOUT`].
pub async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait)
        .await
        .unwrap_or_else(|_elapsed| panic!("timed out after {TIMEOUT:?} waiting until {what}"));
}

/// Blocks until `is_ready` returns true.
pub(crate) fn wait_for(what: &str, is_ready: impl Fn() -> bool) {
    let deadline = Instant::now() + START_LIMIT;
    while !is_ready() {
        assert!(Instant::now() < deadline, "timed out after {START_LIMIT:?} waiting for {what}");
        pause(Duration::from_millis(50));
    }
}

#[expect(clippy::disallowed_methods, reason = "the callers are blocking")]
pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}
