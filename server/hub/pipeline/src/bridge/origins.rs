//! Keeps fleets without a cluster apart when they share a queue. Only the signatures of a cluster would do so otherwise.

use std::collections::VecDeque;
use std::time::Duration;

use grapevine_net::peer_client::Link;
use grapevine_storage::store::Store;
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

/// How long the bridge holds another fleet's event. RabbitMQ dead-letters it after 20 deliveries, and the other fleet's
/// bridge may be restarting.
const HOLD_TIME: Duration = Duration::from_secs(1);
/// How long `queue_shared` outlasts the latest such event.
const SHARED_FOR: Duration = Duration::from_mins(5);

/// Returns whether `update` belongs to the fleet of the entry peer on `link`. `catalogue` is that of the server in whose
/// process the bridge runs.
pub(super) async fn is_own(update: &FileUpdate, link: &mut Link, catalogue: Option<&Store>) -> bool {
    if link.knows_origin(update) {
        return true;
    }
    // Another host of the database has written it, or this server under an earlier identity.
    if let Some(catalogue) = catalogue
        && catalogue.has_had(update.file.clone()).await.unwrap_or_default()
    {
        return true;
    }
    link.accepts_origin(update).await
}

/// The deliveries of other fleets' events, until they are returned to the queue. Bounded by the prefetch limit.
#[derive(Debug, Default)]
pub(super) struct Strays {
    held: VecDeque<(Instant, u64)>,
    shared_until: Option<Instant>,
}

impl Strays {
    pub(super) fn hold(&mut self, tags: Vec<u64>, now: Instant) {
        self.held.extend(tags.into_iter().map(|tag| (now + HOLD_TIME, tag)));
        self.shared_until = Some(now + SHARED_FOR);
    }

    /// The broker has taken them back, because the subscription has ended.
    pub(super) fn forget(&mut self) {
        self.held.clear();
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<u64> {
        self.held.pop_front_if(|(due, _)| *due <= now).map(|(_, tag)| tag)
    }

    /// Returns `true` once, when no such event has arrived for a while.
    pub(super) fn have_ceased(&mut self, now: Instant) -> bool {
        self.shared_until.take_if(|until| *until <= now).is_some()
    }

    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.held.front().map(|(due, _)| *due).or(self.shared_until)
    }
}
