//! Sends the stored messages of one receiver in order, and retries them.

use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::timers::scaled;
use grapevine_control::notify::backlog::Attempt;
use grapevine_control::wire::notification::Backlogs;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::backoff::Backoff;
use shared::gossip::runtime::millis;
use shared::rng::Rng;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::monitor::Monitor;
use crate::notify::receiver::{Failure, REQUEST_TIMEOUT, Receiver};

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(1) };
/// How often to look for a message that is due, or that another host has left behind.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A refused message is sent again after this time, after a restart, or when another follows it.
const REFUSAL_PAUSE: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) receiver: Receiver,
    pub(super) store: Store,
    pub(super) monitor: Monitor,
}

impl Sender {
    /// `stored` announces each new message.
    pub(super) async fn run(&self, mut stored: watch::Receiver<()>) {
        let mut rng = Rng::from_seed(clock::now_ms());
        let mut failures = 0;
        loop {
            stored.mark_unchanged();
            // The store reports outages and full disks.
            let result = self.send_next(BACKOFF.delay(failures, &mut rng)).await.ok().flatten();
            failures = match result {
                None => failures,
                Some((Attempt::Delivered, _)) => 0,
                Some(_) => failures.saturating_add(1),
            };
            let pause = match result {
                Some((Attempt::Delivered, _) | (_, true)) => continue,
                Some((Attempt::Refused, _)) => REFUSAL_PAUSE,
                Some(_) | None => POLL_INTERVAL,
            };
            drop(timeout(pause, stored.changed()).await);
        }
    }

    /// Makes an attempt if one is due. Also returns whether its message was dropped.
    async fn send_next(&self, backoff: Duration) -> Result<Option<(Attempt, bool)>, StoreError> {
        let index = self.receiver.number - 1;
        if self.store.backlogs().await?.receivers.get(index).is_none_or(|backlog| backlog.messages.is_empty()) {
            // Another host may have delivered what this one could not.
            self.monitor.set_receiver_failure(self.receiver.number, None);
            return Ok(None);
        }
        let lease_ms = millis(scaled(REQUEST_TIMEOUT) + POLL_INTERVAL);
        let begin = move |all: &mut Backlogs, now_ms| all.receivers.get_mut(index)?.begin(now_ms, lease_ms);
        let Some(message) = self.store.change_backlogs(begin).await? else { return Ok(None) };
        let failure = self.receiver.post(&message).await.err();
        let (attempt, pause) = match &failure {
            None => (Attempt::Delivered, Duration::ZERO),
            Some(Failure { attempt: Attempt::Refused, .. }) => (Attempt::Refused, Duration::ZERO),
            Some(Failure { attempt, retry_after, .. }) => (*attempt, backoff.max(*retry_after)),
        };
        self.monitor.set_receiver_failure(self.receiver.number, failure.map(|it| it.reason));
        let text = message.text.clone();
        let end = move |all: &mut Backlogs, now_ms| {
            all.receivers.get_mut(index).is_some_and(|backlog| backlog.end(&message, attempt, millis(pause), now_ms))
        };
        let is_dropped = self.store.change_backlogs(end).await?;
        if is_dropped {
            warn!("[Notify] dropped a message for receiver {}: {text}", self.receiver.number);
        }
        Ok(Some((attempt, is_dropped)))
    }
}
