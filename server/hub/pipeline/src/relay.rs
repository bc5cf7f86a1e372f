//! Publishes outbox rows to the broker in order, with a bounded number in flight. A row is deleted once the broker or
//! its consumer has taken responsibility for it. During a broker outage, rows stay on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use grapevine_base::deadline::at;
use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::{OutboxRow, Store};
use shared::rng::Rng;
use shared::wire::event::{Event, PartState};
use shared::wire::queue::ChangeKind;
use shared::wire::seal::Seal;
use shared::wire::signed::Signature;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use uuid::Uuid;

use crate::broker::{Broker, BrokerError, Message, Outcome, Publisher, RECONNECT_BACKOFF, WINDOW};
use crate::message_body;

/// Interval for polling the outbox in the absence of change notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After publishing two or more rows at once, the relay waits until no change has come for this long. The changes of a
/// burst then travel together, so that every peer handles them with one sync instead of many.
const QUIET_TIME: Duration = Duration::from_millis(20);
/// The longest that a change waits for others.
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// Publishes outbox rows until `token` is cancelled, and signs each update if `cluster` requires it. Signs at
/// publication, so that a row that waited through a CA key rotation is still valid.
///
/// `content_at` holds the address of the peer that serves this server's uploads, while that peer is reachable.
pub async fn run<B: Broker>(
    cluster: Cluster,
    store: Store,
    broker: B,
    hub: Hub,
    content_at: watch::Receiver<Option<SocketAddr>>,
    token: CancellationToken,
) {
    let changes = store.outbox_changes();
    let mut seed = [0; 8];
    if let Err(error) = getrandom::fill(&mut seed) {
        warn!(%error, "failed to get a random seed for backoff jitter");
    }
    let rng = Rng::from_seed(u64::from_le_bytes(seed));
    let relay = Relay {
        broker_name: String::new(),
        lost_quorum: None,
        cluster,
        store,
        hub,
        changes,
        rng,
        failures: 0,
        retry_at: None,
        pause: None,
        outage: LogThrottle::default(),
        state: None,
        in_flight: BTreeMap::new(),
        cursor: 0,
        content_at,
    };
    token.run_until_cancelled_owned(relay.supervise(broker)).await;
}

#[derive(Debug, thiserror::Error)]
enum RelayError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error("failed to access the outbox")]
    Store(#[from] StoreError),
    #[error("failed to sign an update with this machine's key")]
    Sign(#[source] io::Error),
}

struct Relay {
    broker_name: String,
    /// The report of a lost quorum. Only a delivery disproves it: a node without quorum still accepts connections, and
    /// refuses messages as if the queue were full.
    lost_quorum: Option<String>,
    cluster: Cluster,
    store: Store,
    hub: Hub,
    changes: watch::Receiver<u64>,
    rng: Rng,
    /// Consecutive failures since a message was last settled.
    failures: u32,
    /// When to resume sending after the broker refused a message.
    retry_at: Option<Instant>,
    pause: Option<Pause>,
    outage: LogThrottle,
    /// The relay's last reported state.
    state: Option<PartState>,
    /// Messages sent but not settled. At most [`WINDOW`].
    in_flight: BTreeMap<Uuid, InFlight>,
    /// Sequence number of the last row sent.
    cursor: i64,
    content_at: watch::Receiver<Option<SocketAddr>>,
}

/// The wait for further changes of a burst.
#[derive(Clone, Copy)]
struct Pause {
    began_at: Instant,
    changed_at: Instant,
}

impl Pause {
    fn end(self) -> Instant {
        (self.changed_at + QUIET_TIME).min(self.began_at + MAX_PAUSE)
    }
}

struct InFlight {
    row: OutboxRow,
    /// Whether the publication has been reported on the event bus.
    reported: bool,
}

impl Relay {
    async fn supervise<B: Broker>(mut self, broker: B) {
        loop {
            // Resend everything that was in flight. Consumers deduplicate by message ID.
            self.in_flight.clear();
            self.cursor = 0;
            let Err(error) = self.connect_and_pump(&broker).await;
            if matches!(error, RelayError::Broker(BrokerError::NoQuorum { .. })) {
                self.lost_quorum = Some(explain(&error));
            }
            sleep(self.back_off(explain(&error))).await;
        }
    }

    /// Reports a failure and returns the delay before the next attempt.
    fn back_off(&mut self, reason: String) -> Duration {
        self.report(PartState::Down { reason });
        let delay = RECONNECT_BACKOFF.delay(self.failures, &mut self.rng);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    async fn connect_and_pump<B: Broker>(&mut self, broker: &B) -> Result<std::convert::Infallible, RelayError> {
        let mut publisher = broker.publisher().await?;
        self.broker_name = broker.place();
        // A shared outbox can be unavailable too.
        self.fill(&mut publisher).await?;
        if self.lost_quorum.is_none() {
            self.report(PartState::Up);
        }
        let mut poll = interval(POLL_INTERVAL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.fill(&mut publisher).await?;
            // Another host may have delivered the rows, or may be failing to.
            if self.lost_quorum.is_some() && self.store.outbox_counts().await?.0 == 0 {
                self.lost_quorum = None;
                self.report(PartState::Up);
            }
            tokio::select! {
                outcomes = publisher.settled() => self.settle(outcomes?).await?,
                () = changed(&mut self.changes) => self.pause = self.pause.map(|it| Pause { changed_at: Instant::now(), ..it }),
                () = at(self.retry_at) => self.retry_at = None,
                () = at(self.pause.map(Pause::end)) => self.pause = None,
                _ = poll.tick() => {}
            }
        }
    }

    /// Sends pending rows until the window is full.
    async fn fill(&mut self, publisher: &mut impl Publisher) -> Result<(), RelayError> {
        let capacity = WINDOW.saturating_sub(self.in_flight.len());
        if capacity == 0 || self.retry_at.is_some() || self.pause.is_some() {
            return Ok(());
        }
        if self.in_flight.is_empty() {
            // With nothing in flight, rescanning cannot cause duplicates and picks up any missed row.
            self.cursor = 0;
        }
        let rows = self.store.outbox_pending(self.cursor, u32::try_from(capacity).unwrap_or(u32::MAX)).await?;
        // A backlog is sent without pauses.
        if (2..capacity).contains(&rows.len()) {
            self.pause = Some(Pause { began_at: Instant::now(), changed_at: Instant::now() });
        }
        let mut messages = Vec::with_capacity(rows.len());
        for mut row in rows {
            self.cursor = row.seq;
            if self.in_flight.contains_key(&row.message_id) {
                continue;
            }
            let has_content = row.event.manifest.is_some() || Seal::is_applied(&row.event);
            row.event.content_at = self.content_at.borrow().filter(|_| has_content);
            // A version signed before enforcement could later be replayed over a newer, unsigned one.
            let update = self.cluster.requires_signatures().then(|| row.event.to_update()).flatten();
            let signature = update.map_or(Ok(None), |update| self.cluster.sign_update(&update));
            match message(&row, signature.map_err(RelayError::Sign)?.as_ref()) {
                Ok(message) => {
                    messages.push(message);
                    self.in_flight.insert(row.message_id, InFlight { row, reported: false });
                }
                Err(error) => {
                    let reason = format!("failed to encode the event as JSON: {error}");
                    self.report_dead_letter(row.message_id, &reason);
                    self.dead_letter(row.message_id, reason).await?;
                }
            }
        }
        if !messages.is_empty() {
            publisher.send(messages).await?;
        }
        Ok(())
    }

    async fn settle(&mut self, outcomes: Vec<(Uuid, Outcome)>) -> Result<(), RelayError> {
        let mut confirmed = BTreeSet::new();
        let mut refusal = None;
        for (id, outcome) in outcomes {
            match outcome {
                Outcome::Held => self.report_published(id),
                Outcome::Taken => {
                    self.report_published(id);
                    confirmed.insert(id);
                }
                Outcome::Rejected(reason) => self.dead_letter(id, reason).await?,
                Outcome::DeadLettered(reason) => {
                    self.report_dead_letter(id, &reason);
                    self.dead_letter(id, reason).await?;
                }
                Outcome::NotTaken(reason) => {
                    self.in_flight.remove(&id);
                    refusal = Some(reason);
                }
            }
        }
        if !confirmed.is_empty() {
            self.failures = 0;
            self.lost_quorum = None;
            self.store.outbox_sent(confirmed.iter().copied().collect()).await?;
            self.in_flight.retain(|id, _| !confirmed.contains(id));
        }
        if let Some(reason) = refusal {
            self.cursor = 0;
            let reason = self.lost_quorum.clone().unwrap_or_else(|| format!("the broker refused a message: {reason}"));
            self.retry_at = Some(Instant::now() + self.back_off(reason));
        } else if !confirmed.is_empty() {
            self.report(PartState::Up);
        }
        Ok(())
    }

    /// Marks an outbox row as a dead letter so that it is not sent again.
    async fn dead_letter(&mut self, id: Uuid, reason: String) -> Result<(), StoreError> {
        self.failures = 0;
        self.in_flight.remove(&id);
        self.store.outbox_dead(id, reason).await
    }

    fn report_dead_letter(&self, id: Uuid, reason: &str) {
        warn!(message.id = %id, reason, "event was dead-lettered");
        self.hub.emit(Event::DeadLettered { message_id: id.to_string(), reason: reason.to_owned() });
    }

    fn report_published(&mut self, id: Uuid) {
        let Some(in_flight) = self.in_flight.get_mut(&id).filter(|in_flight| !in_flight.reported) else { return };
        in_flight.reported = true;
        let event = &in_flight.row.event;
        if event.event != ChangeKind::Shared {
            let (file, owner) = (event.file_id.clone(), event.owner.clone());
            self.hub.emit(Event::FilePublished { file, version: event.version, owner });
        }
    }

    fn report(&mut self, state: PartState) {
        if let PartState::Down { reason } = &state
            && let Some(line) = self.outage.failed(reason, Instant::now())
        {
            warn!("[Broker] unavailable: {line}");
        }
        if self.state.as_ref() == Some(&state) {
            return;
        }
        if state == PartState::Up {
            let again = self.outage.over(Instant::now()).map(|line| format!(" again, {line}"));
            info!("[Broker] connected{} to {}", again.unwrap_or_default(), self.broker_name);
        }
        self.hub.emit(Event::Broker { state: state.clone() });
        self.state = Some(state);
    }
}

fn message(row: &OutboxRow, signature: Option<&Signature>) -> Result<Message, serde_json::Error> {
    let body = message_body::encode(&row.event, signature)?;
    Ok(Message { id: row.message_id, routing_key: row.event.event.routing_key().to_owned(), body })
}

/// Waits for an outbox change. Never completes once the store is dropped, which happens only at shutdown.
async fn changed(changes: &mut watch::Receiver<u64>) {
    if changes.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
