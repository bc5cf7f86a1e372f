//! Compares the catalogue with the versions that peers have received, and republishes changes that RabbitMQ lost.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use grapevine_base::clock::now_ms;
use grapevine_base::events::Hub;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::hybrid_clock::{Clock, Stamp};
use shared::ids::Version;
use shared::wire::condition::Condition;
use shared::wire::event::{PartState, PeerState};
use shared::wire::file_view::FileView;
use shared::wire::overview::Overview;
use shared::wire::update::FileUpdate;
use tokio::time::Instant;
use tracing::warn;

use crate::broker::amqp::inspector::Depth;
use crate::queue_monitor::loss_detector::{Cause, EmptyQueue, LossDetector};

/// Maximum undelivered changes kept between checks. Later ones wait until some arrive or run out of attempts.
const MAX_TRACKED: usize = 50_000;
/// Interval between full scans. They find changes that were stamped before the cursor because the clock was set back.
const RESCAN_INTERVAL: Duration = Duration::from_hours(1);
/// Allowance for slow transactions and for the difference between hosts' clocks.
const MAX_COMMIT_DELAY_MS: u64 = 30_000;

/// Fetches the origin peer's trusted catalogue, or `None` if the peer does not respond.
pub(super) type OriginCatalogue = Box<dyn Fn() -> BoxFuture<'static, Option<Vec<Arc<FileUpdate>>>> + Send + Sync>;

pub(super) struct Republisher {
    store: Store,
    hub: Hub,
    cluster: Cluster,
    origin: OriginCatalogue,
    detector: LossDetector,
    /// The last change read. Each run starts at the beginning, to find changes lost while the server was down.
    cursor: Option<Stamp>,
    scan_started: Instant,
    /// Start of this run, in Unix milliseconds.
    started_ms: u64,
    is_catching_up: bool,
}

impl Republisher {
    pub(super) fn new(
        store: Store,
        hub: Hub,
        cluster: Cluster,
        origin: OriginCatalogue,
        detector: LossDetector,
    ) -> Self {
        Self {
            store,
            hub,
            cluster,
            origin,
            detector,
            cursor: None,
            scan_started: Instant::now(),
            started_ms: now_ms(),
            is_catching_up: false,
        }
    }

    /// Returns whether the last check stopped before the end of the catalogue.
    pub(super) fn is_catching_up(&self) -> bool {
        self.is_catching_up
    }

    pub(super) fn lost(&self, cause: Cause) -> usize {
        self.detector.lost(cause)
    }

    /// Republishes overdue changes. Does nothing while messages are queued or held, because they may still arrive.
    pub(super) async fn check(&mut self, queue: Depth, is_shared: bool) -> Result<(), StoreError> {
        if queue.messages > 0 || self.hub.read(may_bridge_hold_changes) {
            return Ok(());
        }
        let is_observable = self.hub.read(can_observe_delivery);
        self.track_new_changes(is_observable).await?;
        // The hub cannot tell a signed copy from an unsigned or stale one.
        if !self.cluster.requires_signatures() {
            self.hub.read(|overview| {
                self.detector.forget_if(|file, version, stamp| {
                    let is_from_this_run = stamp.wall_ms() >= self.started_ms;
                    overview.files.get(file).is_some_and(|view| is_delivered(view, version, is_from_this_run))
                });
            });
        }
        if self.detector.tracked() == 0 {
            return Ok(());
        }
        let Some(updates) = (self.origin)().await else { return Ok(()) };
        for update in updates {
            self.detector.delivered(&update.file, update.version, update.stamp);
        }
        let in_outbox = self.store.outbox_files().await?;
        self.detector.evict_exhausted(MAX_TRACKED, is_observable);
        let queue = EmptyQueue { has_consumers: queue.consumers > 0, is_shared, is_observable };
        let due = self.detector.due(queue, |file| in_outbox.contains(file), Instant::now());
        if !due.is_empty() {
            self.store.republish_files(&due).await?;
            self.detector.republished(&due);
            warn!("[Broker] republished {} change(s) that left the queue and that no peer is known to have", due.len());
        }
        Ok(())
    }

    async fn track_new_changes(&mut self, is_observable: bool) -> Result<(), StoreError> {
        if !self.is_catching_up && self.scan_started.elapsed() >= RESCAN_INTERVAL {
            (self.cursor, self.scan_started) = (None, Instant::now());
        }
        let capacity = MAX_TRACKED.saturating_sub(self.detector.pending(is_observable));
        let changes = self.store.changes_after(self.cursor, u32::try_from(capacity).unwrap_or(u32::MAX)).await?;
        self.is_catching_up = capacity > 0 && changes.len() == capacity;
        for (file, version, stamp) in changes {
            self.detector.track(file, version, stamp);
            self.cursor = Some(stamp);
        }
        // In a shared catalogue, a change may commit after one with a later stamp.
        if self.store.is_shared() && !self.is_catching_up {
            let settled = Clock::after(Stamp(0)).tick(now_ms().saturating_sub(MAX_COMMIT_DELAY_MS));
            self.cursor = self.cursor.map(|cursor| cursor.min(settled));
        }
        Ok(())
    }
}

fn may_bridge_hold_changes(overview: &Overview) -> bool {
    overview.bridge.as_ref().is_some_and(|state| *state != PartState::Up)
        || overview.conditions.contains_key(&Condition::ChangesDeferred)
}

/// Returns whether this process has a bridge, a local peer or an origin peer that is linked to the overlay.
fn can_observe_delivery(overview: &Overview) -> bool {
    overview.bridge.is_some()
        || overview.running() > 0
        || overview.peers.values().any(|peer| peer.state == PeerState::Origin && !peer.neighbours.is_empty())
}

/// Returns whether the event hub shows that a version reached a peer. The hub omits the origin peer and older files.
/// It also omits stamps, and an earlier run's change may have been restamped, so it counts only if its arrival was seen.
fn is_delivered(view: &FileView, version: Version, is_from_this_run: bool) -> bool {
    (view.version >= version && view.forwarded_ms.is_some())
        || view.holders.values().any(|held| held.version >= version && (is_from_this_run || held.since_ms.is_some()))
}

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;
    use shared::wire::file_view::Holding;

    use super::*;

    #[test]
    fn holder_does_not_prove_delivery_of_a_change_from_an_earlier_run() {
        let version = Version(1);
        let mut view = FileView::new(version);
        view.holders.insert(PeerId([1; 32]), Holding { version, since_ms: None });
        assert!(is_delivered(&view, version, true));
        assert!(!is_delivered(&view, version, false));
        view.forwarded_ms = Some(1);
        assert!(is_delivered(&view, version, false));
    }
}
