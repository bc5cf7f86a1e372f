//! Waits for conditions. The limits only detect hangs, so they are generous enough for a busy machine.

use std::fmt::Debug;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Pid;

pub const TIMEOUT: Duration = Duration::from_mins(1);
/// For third-party servers. RabbitMQ, the slowest, takes 8 s on an idle machine.
pub(crate) const START_LIMIT: Duration = Duration::from_mins(2);

/// Paces the checks of a condition. The pauses grow with the time waited, so that polling takes little CPU time from
/// the processes that the test is waiting for.
#[derive(Debug)]
pub struct Polling(Instant);

impl Polling {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn has_time(&self) -> bool {
        self.0.elapsed() < TIMEOUT
    }

    pub async fn pause(&self) {
        tokio::time::sleep((self.0.elapsed() / 5).clamp(Duration::from_millis(10), Duration::from_millis(400))).await;
    }
}

/// Polls `condition` until it is true. Panics after [`TIMEOUT`].
pub async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let polling = Polling::start();
    let wait = async {
        while !condition().await {
            polling.pause().await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait)
        .await
        .unwrap_or_else(|_elapsed| panic!("timed out after {TIMEOUT:?} waiting until {what}"));
}

/// Like [`eventually`], but a failure shows the last value.
pub async fn eventually_eq<T: PartialEq + Debug>(observe: impl Fn() -> T, expected: T) {
    let polling = Polling::start();
    loop {
        let found = observe();
        if found == expected {
            return;
        }
        assert!(polling.has_time(), "timed out after {TIMEOUT:?} waiting for {expected:?}; last value: {found:?}");
        polling.pause().await;
    }
}

pub async fn wait_for_content(path: &Path, content: impl AsRef<[u8]>) {
    let has_content = async || std::fs::read(path).is_ok_and(|found| found == content.as_ref());
    eventually(&format!("{} has the expected content", path.display()), has_content).await;
}

/// Blocks until `is_ready` returns true.
pub fn wait_for(what: &str, is_ready: impl Fn() -> bool) {
    let deadline = Instant::now() + START_LIMIT;
    while !is_ready() {
        assert!(Instant::now() < deadline, "timed out after {START_LIMIT:?} waiting for {what}");
        pause(Duration::from_millis(50));
    }
}

/// Blocks until SIGSTOP has reached every thread of a process. The others keep running until one of them is scheduled.
pub(crate) fn wait_until_stopped(process: Pid) {
    let is_running =
        |stat: String| stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['T', 't', 'Z']));
    wait_for("the process to stop", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).unwrap();
        !threads.flatten().any(|thread| std::fs::read_to_string(thread.path().join("stat")).is_ok_and(is_running))
    });
}

#[expect(clippy::disallowed_methods, reason = "the callers are blocking")]
pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}
