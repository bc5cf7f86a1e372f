//! Forwards changes from the broker to an entry peer of the overlay. A message is acknowledged only after a peer
//! accepts it.
//!
//! If the peer is slow, the change is hedged to a second peer and the first response wins. If the peer is down, the
//! bridge holds its deliveries and tries the next one. Malformed messages are dead-lettered immediately.
//!
//! The bridge passes signatures on unchanged. The entry peer verifies them. Outside a cluster, it returns the events of
//! other fleets to the queue.
//!
//! ```text
//! bridge -> peer   Hello{listen: None}, Submit{1}, Submit{2}, Submit{3}, Pong
//! peer -> bridge   Hello, Accepted{1}, Refused{2}, Deferred{3}, Ping, Goodbye
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use grapevine_base::deadline::at;
use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::log_lines::Line;
use grapevine_base::log_throttle::LogThrottle;
use grapevine_net::dial::HostPort;
use grapevine_net::peer_client::LinkError;
use grapevine_net::pki::Cluster;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::{Credentials, CredentialsError};
use grapevine_storage::store::Store;
use shared::gossip::latency::RttEstimator;
use shared::rng::Rng;
use shared::wire::condition::Condition;
use shared::wire::event::{Event, PartState};
use shared::wire::peer::{Fingerprint, Partner, PeerMessage};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use uuid::Uuid;

use crate::bridge::links::{HEDGE_DELAY, LinkEvent, LinkId, Links};
use crate::bridge::origins::Strays;
use crate::bridge::pending::{Forwarded, MessageKey, Pending};
use crate::bridge::subscription::{Subscription, SubscriptionEvent};
use crate::broker::{Broker, BrokerError, Delivery, PREFETCH};
use crate::message_body;

mod links;
mod origins;
mod pending;
mod subscription;

/// How long deliveries are held with no entry peer before being requeued. Well below RabbitMQ's 30-minute consumer
/// timeout and well above a peer restart, so an outage costs at most one redelivery.
const HOLD_TIMEOUT: Duration = Duration::from_mins(1);
/// Minimum delay before also submitting a change to a second peer (hedging). Estimated as a few disk writes.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(50);
/// Number of deferred changes above which their timeout shrinks, so that they do not fill the prefetch window.
const DEFERRED_THRESHOLD: usize = PREFETCH as usize / 2;
/// Maximum pending changes, in multiples of [`PREFETCH`]: one window each for the current and a lost subscription.
const MAX_PENDING_WINDOWS: usize = 2;
/// How long RabbitMQ may keep counting a lost subscription as a consumer: two heartbeats plus a margin.
const STALE_CONSUMER_GRACE: Duration = Duration::from_secs(20);
/// Timeout for querying the queue depth for a log message.
const DEPTH_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct BridgeConfig {
    /// Cluster name. Entry peers in other clusters are rejected.
    pub cluster: String,
    /// Authenticates the bridge to entry peers.
    pub credentials: Credentials,
    /// Publishes the time after which extra consumers on the queue cannot be this bridge's own stale subscriptions.
    /// `None` while not subscribed.
    pub alone_from: watch::Sender<Option<Instant>>,
    /// The catalogue of the server in whose process the bridge runs.
    pub catalogue: Option<Store>,
}

impl BridgeConfig {
    /// Creates the configuration for forwarding to peers of `cluster`.
    ///
    /// # Errors
    /// Fails if bridge credentials are unavailable.
    pub fn new(cluster: &Cluster, alone_from: watch::Sender<Option<Instant>>) -> Result<Self, CredentialsError> {
        let credentials = cluster.passing(LeafKind::Bridge)?;
        Ok(Self { cluster: cluster.name().to_string(), credentials, alone_from, catalogue: None })
    }
}

/// Forwards messages from `broker` to one of the current `entries` until `token` is cancelled.
pub async fn run<B: Broker>(
    broker: B,
    entries: watch::Receiver<Vec<HostPort>>,
    hub: Option<Hub>,
    config: BridgeConfig,
    token: CancellationToken,
) {
    let mut rng = Rng::from_seed(getrandom::u64().unwrap_or_default());
    let bridge = Bridge {
        links: Links::new(config.credentials, config.cluster, entries, Rng::from_seed(rng.any())),
        alone_from: config.alone_from,
        catalogue: config.catalogue,
        strays: Strays::default(),
        stray_log: LogThrottle::default(),
        has_subscribed: false,
        disconnected_since: Some(Instant::now()),
        hub,
        source: Subscription::new(broker.clone(), Rng::from_seed(rng.any())),
        rng,
        broker,
        pending: BTreeMap::new(),
        last_request: 0,
        response_time: RttEstimator::default(),
        forwarded: Forwarded::default(),
        state: None,
        entry_outage: LogThrottle::default(),
        recovering: false,
        broker_outage: LogThrottle::default(),
        deferrals: LogThrottle::default(),
    };
    token.run_until_cancelled_owned(bridge.supervise()).await;
}

struct Bridge<B: Broker> {
    links: Links,
    alone_from: watch::Sender<Option<Instant>>,
    catalogue: Option<Store>,
    strays: Strays,
    stray_log: LogThrottle,
    has_subscribed: bool,
    /// When the bridge lost its last link. `None` while connected, or once held deliveries have been requeued.
    disconnected_since: Option<Instant>,
    hub: Option<Hub>,
    rng: Rng,
    broker: B,
    source: Subscription<B>,
    /// Changes awaiting an entry peer's response, by request ID. Bounded by [`MAX_PENDING_WINDOWS`].
    pending: BTreeMap<u64, Pending>,
    last_request: u64,
    response_time: RttEstimator,
    forwarded: Forwarded,
    /// The bridge's last reported state.
    state: Option<PartState>,
    entry_outage: LogThrottle,
    /// Whether a link was lost and no change has been accepted since.
    recovering: bool,
    broker_outage: LogThrottle,
    deferrals: LogThrottle,
}

impl<B: Broker> Bridge<B> {
    async fn supervise(mut self) {
        loop {
            self.submit_due().await;
            let has_capacity = self.has_capacity();
            let wake_at = self.wake_at();
            tokio::select! {
                event = self.source.next(), if has_capacity => self.on_source_batch(event).await,
                event = self.links.next() => self.on_links(event).await,
                () = at(wake_at) => self.on_timer().await,
            }
        }
    }

    fn has_capacity(&self) -> bool {
        self.links.is_open() && self.pending.len() < MAX_PENDING_WINDOWS * usize::from(PREFETCH)
    }

    /// Also takes the deliveries that are already waiting, so that the entry peer gets them in one write.
    async fn on_source_batch(&mut self, first: SubscriptionEvent) {
        self.on_source(first).await;
        for _ in 1..PREFETCH {
            let next = if self.has_capacity() { self.source.next().now_or_never() } else { None };
            let Some(event) = next else { return };
            self.on_source(event).await;
        }
    }

    async fn on_source(&mut self, event: SubscriptionEvent) {
        match event {
            SubscriptionEvent::Opened => {
                if let Some(line) = self.broker_outage.over(Instant::now()) {
                    info!("[Bridge] reconnected to the broker {line}");
                }
                let grace = if std::mem::replace(&mut self.has_subscribed, true) {
                    STALE_CONSUMER_GRACE
                } else {
                    Duration::ZERO
                };
                self.alone_from.send_replace(Some(Instant::now() + grace));
                self.report_up();
            }
            SubscriptionEvent::Lost(error) => self.lose_broker(&error),
            SubscriptionEvent::Delivery(delivery) => self.on_delivery(delivery).await,
        }
    }

    async fn on_delivery(&mut self, delivery: Delivery) {
        let Delivery { id, body, tag, redelivered: _ } = delivery;
        let key = MessageKey::new(id, &body);
        if self.forwarded.contains(key) {
            return self.ack(vec![tag]).await;
        }
        if let Some(pending) = self.pending.values_mut().find(|pending| pending.message == key) {
            return pending.tags.push(tag);
        }
        match message_body::decode(&body).map(|(event, signature)| (event.to_update(), signature, event.content_at)) {
            Ok((Some(update), signature, content_at)) => {
                self.last_request += 1;
                self.pending.insert(self.last_request, Pending::new(key, tag, update.into(), signature, content_at));
            }
            Ok((None, ..)) => {
                debug!(message.id = %id, "message has no file update to forward");
                self.ack(vec![tag]).await;
            }
            Err(error) => self.dead_letter(id, vec![tag], explain(&error)).await,
        }
    }

    /// Submits new changes, retries deferred ones, and hedges slow ones to a second entry peer.
    async fn submit_due(&mut self) {
        let (links, now) = (self.links.all(), Instant::now());
        let due: Vec<(u64, LinkId)> = self
            .pending
            .iter()
            .flat_map(|(request, pending)| pending.due_on(&links, now).into_iter().map(|link| (*request, link)))
            .collect();
        for (request, link) in due {
            self.submit(request, link).await;
        }

        for id in links {
            if let Some(link) = self.links.get(id)
                && let Err(error) = link.flush().await
            {
                self.lose_link(id, &error);
            }
        }
    }

    async fn submit(&mut self, request: u64, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let Some(pending) = self.pending.get_mut(&request) else { return };
        pending.is_own = pending.is_own || origins::is_own(&pending.update, link, self.catalogue.as_ref()).await;
        if !pending.is_own {
            return self.hold_stray(request);
        }

        pending.submitted(id, Instant::now());
        match link.submit(request, pending.update.clone(), pending.signature.clone(), pending.content_at).await {
            Ok(()) => {}
            // The message cannot be encoded, so another link would not help.
            Err(LinkError::Frame(error)) => self.give_up(request, explain(&error)).await,
            Err(error) => self.lose_link(id, &error),
        }
    }

    fn hold_stray(&mut self, request: u64) {
        let Some(Pending { tags, update, .. }) = self.pending.remove(&request) else { return };
        self.strays.hold(tags, Instant::now());

        let detail = format!(
            "the queue has updates of the server {}, which the entry peer does not know, so the bridge returns them. Give \
             each fleet its own --queue. If that server belongs to this fleet, start it with --peer",
            update.origin.short()
        );
        if let Some(hub) = &self.hub {
            hub.raise(Condition::QueueShared, detail);
        } else if let Some(line) = self.stray_log.failed(&detail, Instant::now()) {
            warn!("[Bridge] {line}");
        }
    }

    async fn return_strays(&mut self, now: Instant) {
        while let Some(tag) = self.strays.pop_due(now) {
            if let Err(error) = self.source.requeue(tag).await {
                self.lose_broker(&error);
                self.source.lost(error);
            }
        }
        if self.strays.have_ceased(now)
            && let Some(hub) = &self.hub
        {
            hub.clear(Condition::QueueShared);
        }
    }

    async fn on_links(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Opened(id) => self.on_opened(id),
            LinkEvent::Received(id, message) => self.on_message(id, message).await,
            LinkEvent::Lost(id, entry, error) => self.on_lost(id, &entry, &error),
            LinkEvent::DialFailed(entry, error) => self.entry_failed(&entry, &error),
            LinkEvent::NoEntries => self.report_down("no entry peer is available".to_owned()),
        }
    }

    fn on_opened(&mut self, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let (addr, durable) = (link.addr, link.durable);
        // Log only the primary link, not one opened for hedging.
        if !self.recovering && self.links.all() == [id] {
            let again = self.entry_outage.over(Instant::now()).map(|line| format!(" again, {line}"));
            info!("{}{}", Line::Forwarding(addr), again.unwrap_or_default());
            if !durable {
                warn!(peer.addr = %addr, "[Bridge] the entry peer has no persistent storage; accepted changes may be lost if it stops");
            }
        }
        self.disconnected_since = None;
        self.report_up();
    }

    fn lose_link(&mut self, id: LinkId, error: &LinkError) {
        if let Some(entry) = self.links.lose(id) {
            self.on_lost(id, &entry, error);
        }
    }

    fn on_lost(&mut self, id: LinkId, entry: &HostPort, error: &LinkError) {
        self.forget_link(id);
        self.recovering = true;
        self.entry_failed(entry, error);
    }

    fn forget_link(&mut self, id: LinkId) {
        self.pending.values_mut().for_each(|pending| pending.forget(id));
    }

    fn entry_failed(&mut self, entry: &HostPort, error: &LinkError) {
        let reason = format!("{entry}: {}", explain(error));
        if let Some(line) = self.entry_outage.failed(&reason, Instant::now()) {
            warn!("[Bridge] forward failed: {line}");
        }
        if !self.links.is_open() {
            self.disconnected_since.get_or_insert_with(Instant::now);
            self.report_down(reason);
        }
    }

    async fn on_message(&mut self, id: LinkId, message: PeerMessage) {
        match message {
            PeerMessage::Accepted { request } => self.on_accepted(id, request).await,
            PeerMessage::Refused { request, reason } => {
                self.give_up(request, format!("refused by the entry peer: {reason}")).await;
            }
            PeerMessage::Deferred { request, reason } => self.on_deferred(id, request, &reason),
            PeerMessage::Ping { nonce, catalogue: _, partner: _ } => {
                let (catalogue, partner) = (Fingerprint::default(), Partner::default());
                let Some(link) = self.links.get(id) else { return };
                if let Err(error) = link.send(&PeerMessage::Pong { nonce, catalogue, partner }).await {
                    self.lose_link(id, &error);
                }
            }
            PeerMessage::Goodbye { reason, .. } => self.lose_link(id, &LinkError::Goodbye(reason)),
            // Gossip messages do not concern the bridge.
            _ => {}
        }
    }

    async fn on_accepted(&mut self, id: LinkId, request: u64) {
        self.mark_healthy();
        // Another entry peer may have accepted the change first.
        let Some(pending) = self.pending.remove(&request) else { return };
        if let Some(submitted_at) = pending.submitted_at(id) {
            self.response_time.sample(submitted_at.elapsed());
        }
        if pending.is_hedged() {
            self.links.prefer(id);
        }
        if !self.pending.values().any(Pending::is_hedged) {
            for closed in self.links.close_secondary() {
                self.forget_link(closed);
            }
        }
        self.clear_deferrals_if_done();
        let Pending { message, tags, update, .. } = pending;
        self.forwarded.insert(message);
        info!("{}", Line::Forwarded(&update.file, update.version));
        if let Some(entry) = self.links.get(id).map(|link| link.addr) {
            let (file, owner) = (update.file.clone(), update.owner.clone());
            self.emit(Event::FileForwarded { file, version: update.version, entry, owner });
        }
        self.ack(tags).await;
    }

    /// Resets failure tracking after an entry peer accepts a change.
    fn mark_healthy(&mut self) {
        self.links.reset_backoff();
        self.recovering = false;
        if let Some(line) = self.entry_outage.over(Instant::now()) {
            info!("[Bridge] forwarding again, {line}");
        }
    }

    fn clear_deferrals_if_done(&mut self) {
        if self.pending.values().any(Pending::is_deferred) {
            return;
        }
        if let Some(line) = self.deferrals.over(Instant::now()) {
            info!("[Bridge] changes are no longer being deferred, {line}");
            if let Some(hub) = &self.hub {
                hub.clear(Condition::ChangesDeferred);
            }
        }
    }

    /// Handles a deferral by scheduling a retry and requesting a link to a second entry peer.
    fn on_deferred(&mut self, id: LinkId, request: u64, reason: &str) {
        let Some(addr) = self.links.get(id).map(|link| link.addr) else { return };
        let Some(pending) = self.pending.get_mut(&request) else { return };
        pending.defer(id, Instant::now(), &mut self.rng);
        self.links.want_second();
        if let Some(line) = self.deferrals.failed(&format!("{addr}: {reason}"), Instant::now()) {
            warn!("[Bridge] an entry peer is temporarily unable to accept changes: {line}");
        }
        if let Some(hub) = &self.hub {
            hub.raise(
                Condition::ChangesDeferred,
                format!("an entry peer is temporarily unable to accept changes: {reason}"),
            );
        }
    }

    /// Dead-letters a pending change that no entry peer will accept.
    async fn give_up(&mut self, request: u64, reason: String) {
        let Some(Pending { message, tags, .. }) = self.pending.remove(&request) else { return };
        self.clear_deferrals_if_done();
        self.dead_letter(message.id, tags, reason).await;
    }

    async fn dead_letter(&mut self, message: Uuid, mut tags: Vec<u64>, reason: String) {
        warn!("[Bridge] Unrecognized message: {message}: {reason}");
        // With no tag, the subscription was lost and the message cannot be rejected, only reported.
        if let Some(tag) = tags.pop()
            && let Err(error) = self.source.reject(tag, &reason).await
        {
            self.lose_broker(&error);
            self.source.lost(error);
            return;
        }
        self.emit(Event::DeadLettered { message_id: message.to_string(), reason });
        // Acknowledge duplicates so that only one dead letter remains.
        self.ack(tags).await;
    }

    async fn ack(&mut self, tags: Vec<u64>) {
        for tag in tags {
            if let Err(error) = self.source.ack(tag).await {
                self.lose_broker(&error);
                self.source.lost(error);
                return;
            }
        }
    }

    /// Handles a lost subscription. Pending changes are still forwarded, because the broker cannot redeliver them if
    /// the queue was deleted.
    fn lose_broker(&mut self, error: &BrokerError) {
        let reason = explain(error);
        if let Some(line) = self.broker_outage.failed(&reason, Instant::now()) {
            warn!("[Bridge] broker unavailable: {line}");
        }
        self.alone_from.send_replace(None);
        self.pending.values_mut().for_each(|pending| pending.tags.clear());
        self.strays.forget();
        self.report_down(format!("broker unavailable: {reason}"));
    }

    /// Returns how long to wait for a response before hedging to a second peer.
    fn hedge_delay(&self) -> Duration {
        self.response_time.longest().unwrap_or(HEDGE_DELAY).clamp(MIN_HEDGE_DELAY, HEDGE_DELAY)
    }

    fn wake_at(&self) -> Option<Instant> {
        let hedge_delay = self.hedge_delay();
        let pending = self.pending.values().filter(|_| self.links.is_open());
        let due = pending.filter_map(|pending| pending.wake_at(hedge_delay)).min();
        let hold = self.disconnected_since.map(|since| since + HOLD_TIMEOUT);
        due.into_iter().chain(hold).chain(self.strays.wake_at()).min()
    }

    async fn on_timer(&mut self) {
        let (now, hedge_delay) = (Instant::now(), self.hedge_delay());
        self.return_strays(now).await;

        let timed_out: BTreeSet<LinkId> =
            self.pending.values().flat_map(|pending| pending.timed_out_links(now)).collect();
        for id in timed_out {
            self.lose_link(id, &LinkError::Silent("respond"));
        }
        let late = self.pending.values_mut().map(|pending| pending.hedge_if_late(hedge_delay, now));
        if late.fold(false, |any, late| any | late) {
            self.links.want_second();
        }
        let congested = self.pending.values().filter(|pending| pending.is_deferred()).count() > DEFERRED_THRESHOLD;
        let expired = self.pending.iter().filter(|(_, pending)| pending.is_expired(congested, now));
        let expired: Vec<u64> = expired.map(|(request, _)| *request).collect();
        for request in expired {
            self.give_up(request, "entry peers deferred the change for too long".to_owned()).await;
        }
        if self.disconnected_since.is_some_and(|since| now >= since + HOLD_TIMEOUT) {
            self.disconnected_since = None;
            self.release_deliveries().await;
        }
    }

    /// Unsubscribes so that other bridges can take over the deliveries. Changes from an earlier, lost subscription are
    /// kept, because they may exist nowhere else.
    async fn release_deliveries(&mut self) {
        self.source.close();
        self.strays.forget();
        self.alone_from.send_replace(None);
        self.pending.retain(|_, pending| pending.tags.is_empty());
        self.clear_deferrals_if_done();
        let waiting = match timeout(DEPTH_QUERY_TIMEOUT, self.broker.waiting()).await {
            Ok(Ok(waiting)) => waiting.to_string(),
            Ok(Err(_)) | Err(_) => "an unknown number of".to_owned(),
        };
        warn!("[Bridge] no entry peer for {HOLD_TIMEOUT:?}: {waiting} messages are waiting at the broker");
    }

    fn report_up(&mut self) {
        if self.links.is_open() && self.source.is_open() {
            self.report(PartState::Up);
        }
    }

    fn report_down(&mut self, reason: String) {
        // Report only the first failure of an outage.
        if !matches!(self.state, Some(PartState::Down { .. })) {
            self.report(PartState::Down { reason });
        }
    }

    fn report(&mut self, state: PartState) {
        if self.state.as_ref() != Some(&state) {
            self.emit(Event::Bridge { state: state.clone() });
            self.state = Some(state);
        }
    }

    fn emit(&self, event: Event) {
        if let Some(hub) = &self.hub {
            hub.emit(event);
        }
    }
}
