//! Reports the outbox depth to the event bus whenever it may have changed.

use std::time::Duration;

use grapevine_base::events::Hub;
use grapevine_storage::store::Store;
use shared::wire::stream::OutboxView;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Polling interval while events are pending, short enough for the dashboard to show progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Reports the outbox depth until `token` is cancelled.
pub async fn run(store: Store, hub: Hub, token: CancellationToken) {
    token.run_until_cancelled_owned(count(store, hub)).await;
}

async fn count(store: Store, hub: Hub) {
    let mut changes = store.outbox_changes();
    loop {
        let has_pending = match store.outbox_counts().await {
            Ok((waiting, set_aside)) => {
                hub.count_outbox(OutboxView { waiting, set_aside });
                waiting > 0
            }
            Err(error) => {
                // Debug level suffices: `/ready` and failed writes also report the error.
                debug!(error = &error as &dyn std::error::Error, "failed to count outbox events");
                true
            }
        };
        if !has_pending && changes.changed().await.is_err() {
            return; // The store was dropped, so the process is shutting down.
        }
        // Most events are published within this delay and never show up as a backlog.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
