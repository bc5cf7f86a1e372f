//! Polls files that a CLI command may change while a server is using them.

use std::convert::Infallible;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::blocking::spawn_blocking;
use crate::log_throttle::LogThrottle;
use crate::private_file::FileStamp;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the callback when the file at `path` is first seen and whenever it changes, retrying after errors. The callback
/// may block.
pub async fn watch_file<E: Error + Send + 'static>(
    path: &Path,
    reload: impl Fn() -> Result<(), E> + Send + Sync + 'static,
) -> Infallible {
    let (reload, mut seen, mut throttle) = (Arc::new(reload), None, LogThrottle::default());
    loop {
        sleep(POLL_INTERVAL).await;
        let stamp = FileStamp::of(path).ok();
        if stamp == seen {
            continue;
        }
        let reload = Arc::clone(&reload);
        match spawn_blocking(move || reload()).await {
            Ok(Ok(())) => (seen, throttle) = (stamp, LogThrottle::default()),
            Ok(Err(error)) => {
                if let Some(report) = throttle.failed(&error.to_string(), Instant::now()) {
                    warn!(error = &error as &dyn Error, "failed to reload {}: {report}", path.display());
                }
            }
            // The runtime has already reported the panic.
            Err(_panicked) => {}
        }
    }
}
