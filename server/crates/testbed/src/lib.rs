//! Private servers on loopback, for tests and benchmarks. Every failure panics.
#![expect(clippy::unwrap_used, clippy::missing_panics_doc, reason = "test support")]

pub mod ports;
pub mod postgres;
pub mod process_group;
pub mod proxy;
pub mod seaweed;

use std::time::{Duration, Instant};

const START_LIMIT: Duration = Duration::from_mins(2);

fn wait_for(what: &str, is_ready: impl Fn() -> bool) {
    let deadline = Instant::now() + START_LIMIT;
    while !is_ready() {
        assert!(Instant::now() < deadline, "{what} did not start within {START_LIMIT:?}");
        pause(Duration::from_millis(50));
    }
}

#[expect(clippy::disallowed_methods, reason = "this crate has no runtime")]
fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Returns a name that no other call returns, valid for both a database and a bucket.
fn unique_name() -> String {
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    format!("test{}", NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed))
}
