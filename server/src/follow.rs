//! Polls files that a CLI command may change while a server is using them.

use std::convert::Infallible;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::outage::Outage;
use crate::private_file::Mark;

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs the callback when the file at `path` is first seen and whenever it changes, retrying after errors. The callback
/// may block.
pub async fn follow<E: Error + Send + 'static>(
    path: &Path,
    look: impl Fn() -> Result<(), E> + Send + Sync + 'static,
) -> Infallible {
    let (look, mut seen, mut outage) = (Arc::new(look), None, Outage::default());
    loop {
        sleep(LOOK_EVERY).await;
        let now = Mark::of(path).ok();
        if now == seen {
            continue;
        }
        let look = Arc::clone(&look);
        match spawn_blocking(move || look()).await {
            Ok(Ok(())) => (seen, outage) = (now, Outage::default()),
            Ok(Err(error)) => {
                if let Some(news) = outage.failed(&error.to_string(), Instant::now()) {
                    warn!(error = &error as &dyn Error, "failed to reload {}: {news}", path.display());
                }
            }
            // The runtime has already reported the panic.
            Err(_panicked) => {}
        }
    }
}
