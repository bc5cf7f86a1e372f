//! Monitors RabbitMQ and raises health conditions for resource alarms, dead letters, queues without consumers, lost
//! messages and queues abandoned by earlier runs. Lost changes are republished.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::Store;
use shared::wire::condition::Condition;
use shared::wire::event::Event;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::broker::BrokerError;
use crate::broker::amqp::inspector::{Depth, Depths, Inspector};
use crate::broker::amqp::{Amqp, LEGACY_UNROUTED};
use crate::queue_monitor::loss_detector::{Cause, LossDetector, MAX_ATTEMPTS};
use crate::queue_monitor::republisher::Republisher;

/// A new host's bridge can consume before this host has seen its lease.
const NEW_HOST_TIME: Duration = Duration::from_secs(5);

mod loss_detector;
mod republisher;

#[derive(Debug, Clone)]
pub struct QueueMonitorConfig {
    /// Interval between queue depth polls. `/ready` can be this stale.
    pub look_every: Duration,
    /// Interval between checks for lost messages and abandoned queues.
    pub search_every: Duration,
    /// How long the queue may have no consumer before a condition is raised.
    pub unread_after: Duration,
    /// How long a confirmed change may go unforwarded before it counts as lost.
    pub vanished_after: Duration,
    /// Replaces `vanished_after` if the queue has no consumer, or has consumers besides this process's bridge.
    pub taken_after: Duration,
}

impl Default for QueueMonitorConfig {
    fn default() -> Self {
        Self {
            look_every: Duration::from_secs(2),
            search_every: Duration::from_secs(10),
            // A bridge takes up to 2 s to reconnect and holds deliveries for up to a minute.
            unread_after: Duration::from_secs(10),
            vanished_after: Duration::from_mins(1),
            // An estimate: the local bridge forwards a change, or reports failure, within milliseconds.
            taken_after: Duration::from_secs(5),
        }
    }
}

#[derive(Debug)]
pub struct QueueMonitorDeps {
    pub broker: Amqp,
    pub store: Store,
    pub hub: Hub,
    /// Publishes the queue depths, or `None` while the broker is unreachable.
    pub depths: watch::Sender<Option<Depths>>,
    /// The time after which extra consumers cannot be stale subscriptions of the local bridge. `None` while no local
    /// bridge is subscribed.
    pub alone_from: watch::Receiver<Option<Instant>>,
}

/// Monitors the broker until `token` is cancelled. `origin` fetches the origin peer's trusted catalogue, which shows the
/// changes that have reached the overlay, or `None` if the peer does not respond.
pub async fn run<F>(
    deps: QueueMonitorDeps,
    cluster: Cluster,
    origin: impl Fn() -> F + Send + Sync + 'static,
    config: QueueMonitorConfig,
    token: CancellationToken,
) where
    F: Future<Output = Option<Vec<Arc<FileUpdate>>>> + Send + 'static,
{
    let QueueMonitorDeps { broker, store, hub, depths, alone_from } = deps;
    let alarms = watch_alarms(broker.alarm(), hub.clone());
    let detector = LossDetector::new(config.taken_after, config.vanished_after);
    let republisher =
        Republisher::new(store.clone(), hub.clone(), cluster, Box::new(move || origin().boxed()), detector);
    let monitor = QueueMonitor {
        broker,
        store,
        hub,
        depths,
        alone_from,
        config,
        unread_since: None,
        other_consumers: 0,
        surplus_since: None,
        shared_at: None,
        has_taken_changes: false,
        republisher,
        republish_failures: LogThrottle::default(),
    };
    let both = async { tokio::join!(alarms, monitor.watch_queues()) };
    token.run_until_cancelled_owned(both).await;
}

/// Keeps [`Condition::BrokerAlarm`] raised while RabbitMQ has a resource alarm.
async fn watch_alarms(mut alarm: watch::Receiver<Option<String>>, hub: Hub) -> Infallible {
    loop {
        let reason = alarm.borrow_and_update().clone();
        match reason {
            Some(reason) => hub.raise(
                Condition::BrokerAlarm,
                format!(
                    "RabbitMQ is blocking publishers: {reason}. Uploads are still accepted; their events wait in \
                 the outbox"
                ),
            ),
            None => hub.clear(Condition::BrokerAlarm),
        }
        if alarm.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

struct QueueMonitor {
    broker: Amqp,
    store: Store,
    hub: Hub,
    depths: watch::Sender<Option<Depths>>,
    alone_from: watch::Receiver<Option<Instant>>,
    config: QueueMonitorConfig,
    unread_since: Option<Instant>,
    /// Last logged number of consumers other than the local bridge.
    other_consumers: u32,
    surplus_since: Option<Instant>,
    /// When such a consumer was last seen.
    shared_at: Option<Instant>,
    has_taken_changes: bool,
    republisher: Republisher,
    republish_failures: LogThrottle,
}

impl QueueMonitor {
    async fn watch_queues(mut self) -> Infallible {
        loop {
            let Err(error) = self.poll_queues().await;
            // The relay already reports broker outages.
            debug!("failed to inspect the queues: {}", explain(&error));
            self.publish_depths(None);
            self.unread_since = None;
            sleep(self.config.look_every).await;
        }
    }

    async fn poll_queues(&mut self) -> Result<Infallible, BrokerError> {
        let mut inspector = self.broker.inspector().await?;
        let mut abandoned = self.previous_queues().await;
        let mut search_at = Instant::now();
        loop {
            let depths = inspector.depths().await?;
            self.publish_depths(Some(depths));
            self.check_depths(depths, inspector.dead_letter_queue());
            self.check_other_consumers(depths.bridge);
            let is_due = Instant::now() >= search_at;
            let is_shared = self.shared_at.is_some_and(|at| at.elapsed() <= self.config.vanished_after);
            if is_due || is_shared || depths.bridge.consumers == 0 || self.republisher.is_catching_up() {
                self.check_lost_changes(depths.bridge, is_shared).await;
            }
            if is_due {
                search_at = Instant::now() + self.config.search_every;
                self.check_abandoned_queues(&mut inspector, &mut abandoned).await?;
            }
            sleep(self.config.look_every).await;
            inspector.sort_dead_letters().await?;
        }
    }

    /// Publishes the depths and, on a server without a bridge of its own, changes in the number of consumers.
    fn publish_depths(&self, depths: Option<Depths>) {
        self.depths.send_replace(depths);
        let count = depths.map(|depths| depths.bridge.consumers);
        if self.hub.read(|overview| overview.bridge.is_none() && overview.external_bridges != count) {
            self.hub.emit(Event::ExternalBridges { count });
        }
    }

    fn check_depths(&mut self, depths: Depths, dead_letter_queue: &str) {
        if depths.dead_letters > 0 {
            let detail = format!(
                "the RabbitMQ queue {dead_letter_queue} holds messages that could not be forwarded; their x-death \
                 header gives the reason. Retry them with POST /requeue or from the dashboard"
            );
            self.hub.raise(Condition::DeadLetters, detail);
        } else {
            self.hub.clear(Condition::DeadLetters);
        }
        if depths.bridge.consumers > 0 {
            self.unread_since = None;
            return self.hub.clear(Condition::QueueUnread);
        }
        let since = *self.unread_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= self.config.unread_after {
            let queue = self.broker.queue();
            let detail = format!(
                "no bridge is consuming the RabbitMQ queue {queue}; uploads will not reach peers until one does"
            );
            self.hub.raise(Condition::QueueUnread, detail);
        }
    }

    /// Logs when other consumers share the queue with the local bridge. This is harmless if all of them feed the same
    /// overlay, so no condition is raised until changes go missing. Skipped without a local bridge.
    fn check_other_consumers(&mut self, queue: Depth) {
        if !self.alone_from.borrow().is_some_and(|from| from <= Instant::now()) {
            return;
        }
        // Each host that shares the catalogue may run a bridge.
        let expected = u32::try_from(self.store.other_hosts()).unwrap_or(u32::MAX).saturating_add(1);
        let others = queue.consumers.saturating_sub(expected);
        if others > 0 {
            self.shared_at = Some(Instant::now());
        }
        self.surplus_since = self.shared_at.filter(|_| others > 0).map(|now| self.surplus_since.unwrap_or(now));
        let may_be_host = self.store.is_shared() && self.surplus_since.is_some_and(|at| at.elapsed() < NEW_HOST_TIME);
        if others == self.other_consumers || may_be_host {
            return;
        }
        self.other_consumers = others;
        let queue = self.broker.queue();
        if others > 0 {
            warn!(
                "[Broker] the RabbitMQ queue {queue} has {others} consumer(s) besides this server's bridge. \
                 This is fine for bridges to the same peers, but another server needs its own --queue"
            );
        } else if expected == 1 {
            info!("[Broker] this server's bridge is now the only consumer of the RabbitMQ queue {queue}");
        }
    }

    /// Republishes changes that left the queue without reaching a peer, and raises a condition until they arrive.
    async fn check_lost_changes(&mut self, queue: Depth, is_shared: bool) {
        if let Err(error) = self.republisher.check(queue, is_shared).await
            && let Some(line) = self.republish_failures.failed(&explain(&error), Instant::now())
        {
            warn!("[Broker] failed to republish lost changes: {line}");
        }
        let (taken, vanished) = (self.republisher.lost(Cause::Taken), self.republisher.lost(Cause::Vanished));
        let queue = self.broker.queue();
        // The bridge raises the same condition for the changes of another fleet.
        if std::mem::replace(&mut self.has_taken_changes, taken > 0) || taken > 0 {
            self.set_condition(
                Condition::QueueShared,
                (taken > 0).then(|| {
                    format!(
                        "{taken} change(s) left the RabbitMQ queue {queue} without reaching this server's bridge \
                         or a peer: another consumer took them or is holding them. If it is another server or a \
                         bridge to other peers, give each its own --queue, then run `grapevine republish`"
                    )
                }),
            );
        }
        self.set_condition(
            Condition::ChangesVanished,
            (vanished > 0).then(|| {
                format!(
                    "{vanished} change(s) confirmed by RabbitMQ left the queue {queue} without reaching the \
                     bridge or a peer. The queue was purged or deleted, a bridge to other peers consumed \
                     them, or they were dead-lettered. The server resends each up to {MAX_ATTEMPTS} times; if this \
                     persists, fix the cause and run `grapevine republish`"
                )
            }),
        );
    }

    /// Records the current queue and returns those that earlier runs or releases may have left behind.
    async fn previous_queues(&self) -> BTreeSet<String> {
        let previous = match self.store.use_queue(self.broker.queue().to_owned()).await {
            Ok(previous) => previous,
            Err(error) => {
                warn!(error = &error as &dyn std::error::Error, "failed to load previously used queues");
                Vec::new()
            }
        };
        previous.into_iter().chain([LEGACY_UNROUTED.to_owned()]).collect()
    }

    async fn check_abandoned_queues(
        &self,
        inspector: &mut Inspector,
        abandoned: &mut BTreeSet<String>,
    ) -> Result<(), BrokerError> {
        let (mut previous, mut unrouted) = (Vec::new(), None);
        for queue in abandoned.clone() {
            match inspector.depth(&queue).await? {
                None => {
                    abandoned.remove(&queue);
                    self.forget(queue).await;
                }
                Some(depth) if queue == LEGACY_UNROUTED => unrouted = Some(depth.messages),
                // Still in use, possibly by another server.
                Some(depth) if depth.consumers > 0 => {}
                Some(depth) => previous.push(format!(
                    "{queue} ({} messages), remove with {}",
                    depth.messages,
                    self.broker.removal(&queue)
                )),
            }
        }
        self.set_condition(
            Condition::FormerQueue,
            (!previous.is_empty()).then(|| {
                format!(
                    "queues from earlier --queue settings still exist and have no consumer: {}",
                    previous.join("; ")
                )
            }),
        );
        self.set_condition(
            Condition::UnroutedMessages,
            unrouted.filter(|messages| *messages > 0).map(|messages| {
                let removal = self.broker.removal(LEGACY_UNROUTED);
                format!(
                    "the queue {LEGACY_UNROUTED} holds {messages} unroutable message(s) from an earlier \
                     release. Run `grapevine republish` to resend their changes, then remove the queue with \
                     {removal}"
                )
            }),
        );
        Ok(())
    }

    async fn forget(&self, queue: String) {
        if let Err(error) = self.store.forget_queue(queue).await {
            warn!(error = &error as &dyn std::error::Error, "failed to remove the record of a deleted queue");
        }
    }

    fn set_condition(&self, condition: Condition, detail: Option<String>) {
        match detail {
            Some(detail) => self.hub.raise(condition, detail),
            None => self.hub.clear(condition),
        }
    }
}
