//! Ways in which RabbitMQ can lose a confirmed message or disrupt a queue, and how Grapevine recovers or reports them.
//!
//! A node takes about ten seconds to start, so these tests share one. Each must use its own queue names.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_net::pki::Cluster;
use grapevine_pipeline::broker::amqp::inspector::Depths;
use grapevine_pipeline::broker::amqp::publisher::AmqpPublisher;
use grapevine_pipeline::broker::amqp::{Amqp, LEGACY_UNROUTED};
use grapevine_pipeline::broker::{Broker as _, BrokerError, Deliveries as _, Message, Outcome, Publisher as _};
use grapevine_pipeline::queue_monitor::{self, QueueMonitorConfig};
use grapevine_pipeline::{bridge, relay};
use grapevine_storage::store::commit::{Request, Target};
use grapevine_storage::store::{NewContent, Store, StoreConfig};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::rabbit::{Access, Rabbit, SharedRabbit};
use grapevine_testbed::wait::eventually;
use lapin::options::{
    BasicPublishOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions,
    QueuePurgeOptions,
};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, ExchangeKind};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::condition::Condition;
use shared::wire::event::{Event, PartState};
use shared::wire::peer::PeerMessage;
use shared::wire::rest::TopologyOut;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::bridge::{MockEntryPeer, config, upload_event};

/// Hang timeout for one step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Publishes until the queue is full and returns the number of confirmed messages.
async fn fill_queue(publisher: &mut AmqpPublisher) -> u32 {
    for taken in 0..100 {
        publisher.send(vec![message()]).await.unwrap();
        match &publisher.settled().await.unwrap()[..] {
            [(_, Outcome::Taken)] => {}
            [(_, Outcome::NotTaken(reason))] if reason.contains("full") => return taken,
            other => panic!("{other:?}"),
        }
    }
    panic!("the queue never filled up");
}

#[tokio::test(flavor = "multi_thread")]
async fn incompatible_queue_error_names_the_remedy() {
    let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
    let admin = AdminClient::on(&rabbit).await;
    let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    admin.channel.queue_declare("foreign".into(), options, FieldTable::default()).await.unwrap();
    for _ in 0..2 {
        let error = rabbit.broker_on("foreign").publisher().await.unwrap_err();
        assert!(matches!(error, BrokerError::Taken { .. }), "{error}");
        let text = error.to_string();
        assert!(text.contains("rabbitmqctl delete_queue foreign") && text.contains("inequivalent arg"), "{text}");
    }
}

fn message() -> Message {
    let body = br#"{"event":"file.uploaded","file_id":"f","version":1}"#.to_vec();
    Message { id: Uuid::new_v4(), routing_key: "file.uploaded".to_owned(), body }
}

async fn store_file(store: &Store) -> FileId {
    let mut content = store.receive(10).await.unwrap();
    content.write(b"content".as_slice().into()).await.unwrap();
    let (name, content_type) = ("a".to_owned(), "text/plain".to_owned());
    let new = NewContent { name, content_type, received: content.finish().await.unwrap() };
    store.commit(Request::new("alice".parse().unwrap(), Target::NewFile), new.into()).await.unwrap().file.id
}

/// Stores a file as if the broker had confirmed its event.
pub(crate) async fn store_published_file(store: &Store) -> FileId {
    let file = store_file(store).await;
    confirm_outbox(store).await;
    file
}

async fn confirm_outbox(store: &Store) {
    let rows = store.outbox_pending(0, 10).await.unwrap();
    store.outbox_sent(rows.iter().map(|row| row.message_id).collect()).await.unwrap();
}

/// Publishes one message and asserts that it is confirmed.
async fn publish_one(broker: &Amqp) {
    let mut publisher = broker.publisher().await.unwrap();
    publisher.send(vec![message()]).await.unwrap();
    let outcomes = timeout(TIMEOUT, publisher.settled()).await.expect("no publisher confirm").unwrap();
    assert!(matches!(&outcomes[..], [(_, Outcome::Taken)]), "{outcomes:?}");
}

/// Like [`publish_one`], then waits for the copy in `queue`.
async fn publish_with_copy(broker: &Amqp, admin: &AdminClient, queue: &str) {
    let mut publisher = broker.publisher().await.unwrap();
    publisher.send(vec![message()]).await.unwrap();
    let outcomes = timeout(TIMEOUT, publisher.settled()).await.expect("no publisher confirm").unwrap();
    assert!(matches!(&outcomes[..], [(_, Outcome::Taken)]), "{outcomes:?}");
    wait_for_copy(&mut publisher, admin, queue).await;
}

fn first_version_applied(file: FileId) -> Event {
    Event::UpdateApplied { peer: PeerId([1; 32]), file, version: Version::FIRST, deleted: false, files: 1, owner: None }
}

async fn wait_for_copy(publisher: &mut AmqpPublisher, admin: &AdminClient, queue: &str) {
    tokio::select! {
        settled = publisher.settled() => panic!("unexpected outcome with no message in flight: {settled:?}"),
        () = eventually("the subscriber queue receives a copy", async || admin.depth(queue).await == 1) => {}
    }
}

/// A direct AMQP connection for changing the broker's state from outside Grapevine.
pub(crate) struct AdminClient {
    _connection: Connection,
    channel: Channel,
}

impl AdminClient {
    pub(crate) async fn on(rabbit: &Rabbit) -> Self {
        let connection = Connection::connect(&rabbit.url(), ConnectionProperties::default()).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        Self { _connection: connection, channel }
    }

    pub(crate) async fn delete_queue(&self, queue: &str) {
        self.channel.queue_delete(queue.into(), QueueDeleteOptions::default()).await.unwrap();
    }

    async fn delete_exchange(&self, exchange: &str) {
        self.channel.exchange_delete(exchange.into(), lapin::options::ExchangeDeleteOptions::default()).await.unwrap();
    }

    pub(crate) async fn depth(&self, queue: &str) -> u32 {
        let options = QueueDeclareOptions::durable().passive();
        self.channel.queue_declare(queue.into(), options, FieldTable::default()).await.unwrap().message_count()
    }

    async fn publish(&self, exchange: &str, key: &str) {
        let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
        let sent = self.channel.basic_publish(exchange.into(), key.into(), options, b"{}", properties).await.unwrap();
        sent.await.unwrap();
    }

    /// Declares the legacy topology with its alternate exchange, except for the bridge's queue.
    async fn declare_legacy_topology(&self) {
        let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
        let mut alternate = FieldTable::default();
        alternate.insert("alternate-exchange".into(), AMQPValue::LongString(LEGACY_UNROUTED.into()));
        let (unrouted, none): (ShortString, _) = (LEGACY_UNROUTED.into(), FieldTable::default());
        self.channel.exchange_declare(unrouted.clone(), ExchangeKind::Fanout, durable, none.clone()).await.unwrap();
        self.channel.exchange_declare("grapevine.files".into(), ExchangeKind::Topic, durable, alternate).await.unwrap();
        let mut quorum = FieldTable::default();
        quorum.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        self.channel.queue_declare(unrouted.clone(), QueueDeclareOptions::durable(), quorum).await.unwrap();
        let binding = self.channel.queue_bind(unrouted.clone(), unrouted, "".into(), QueueBindOptions::default(), none);
        binding.await.unwrap();
    }

    /// Declares a third-party queue that subscribes to all file events.
    async fn subscribe_classic_queue(&self, queue: &str) {
        self.subscribe_queue(queue, FieldTable::default()).await;
    }

    async fn subscribe_quorum_queue(&self, queue: &str) {
        let mut quorum = FieldTable::default();
        quorum.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        self.subscribe_queue(queue, quorum).await;
    }

    async fn subscribe_queue(&self, queue: &str, arguments: FieldTable) {
        let none = FieldTable::default();
        self.channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments).await.unwrap();
        let (exchange, key): (ShortString, ShortString) = ("grapevine.files".into(), "file.#".into());
        self.channel.queue_bind(queue.into(), exchange, key, QueueBindOptions::default(), none).await.unwrap();
    }
}

/// A queue monitor with short intervals and its own store.
struct MonitorFixture {
    hub: Hub,
    depths: watch::Receiver<Option<Depths>>,
    alone_from: watch::Sender<Option<Instant>>,
    tasks: Tasks,
    store: Store,
    dir: tempfile::TempDir,
}

impl MonitorFixture {
    async fn on(broker: Amqp) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), StoreConfig::default(), Hub::new(10, true)).await.unwrap();
        Self::with(broker, store, dir)
    }

    fn with(broker: Amqp, store: Store, dir: tempfile::TempDir) -> Self {
        let (hub, tasks) = (Hub::new(10, true), Tasks::default());
        let (found, depths) = watch::channel(None);
        let config = QueueMonitorConfig {
            look_every: Duration::from_millis(50),
            search_every: Duration::from_millis(50),
            unread_after: Duration::from_millis(50),
            vanished_after: Duration::from_millis(50),
            taken_after: Duration::from_millis(50),
        };
        let (alone_from, from) = watch::channel(None);
        let parts = queue_monitor::QueueMonitorDeps {
            broker,
            store: store.clone(),
            hub: hub.clone(),
            depths: found,
            alone_from: from,
        };
        tasks.spawn(queue_monitor::run(
            parts,
            Cluster::default(),
            || std::future::ready(Some(Vec::new())),
            config,
            tasks.token().clone(),
        ));
        Self { hub, depths, alone_from, tasks, store, dir }
    }

    fn detail(&self, condition: Condition) -> Option<String> {
        self.hub.read(|overview| overview.conditions.get(&condition).map(|standing| standing.detail.clone()))
    }

    fn has(&self, condition: Condition) -> bool {
        self.detail(condition).is_some()
    }

    async fn wait_for_condition(&self, condition: Condition, parts: &[&str]) {
        eventually(&format!("{condition} is raised"), async || self.has(condition)).await;
        let detail = self.detail(condition).unwrap();
        assert!(parts.iter().all(|word| detail.contains(word)), "{detail}");
    }

    async fn wait_until_cleared(&self, condition: Condition) {
        eventually(&format!("{condition} clears"), async || !self.has(condition)).await;
    }

    async fn wait_for_depths(&self, wanted: impl Fn(&Depths) -> bool) {
        eventually("the queue depths match", async || self.depths.borrow().is_some_and(|depths| wanted(&depths))).await;
    }

    async fn stop(self) -> (Store, tempfile::TempDir) {
        self.tasks.shut_down(TIMEOUT).await;
        (self.store, self.dir)
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn stuck_subscriber_queue_does_not_block_publishing() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("beside_stuck"));
        drop(broker.publisher().await.unwrap());
        admin.subscribe_quorum_queue("stuck").await;
        // Simulate a lost quorum: the queue confirms nothing.
        rabbit.ctl(&["eval", "ok = ra:stop_server(quorum_queues, {'%2F_stuck', node()})."]).await;
        let mut publisher = broker.publisher().await.unwrap();
        for _ in 0..3 {
            publisher.send(vec![message()]).await.unwrap();
            let outcomes = timeout(TIMEOUT, publisher.settled()).await.expect("no publisher confirm").unwrap();
            assert!(matches!(&outcomes[..], [(_, Outcome::Taken)]), "{outcomes:?}");
        }
        assert_eq!(admin.depth("beside_stuck").await, 3);
        // Unbind the stuck queue so that it does not affect other tests.
        admin.delete_exchange("grapevine.files").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn legacy_exchange_is_replaced_and_unrouted_messages_are_reported() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let admin = AdminClient::on(&rabbit).await;
        admin.delete_exchange("grapevine.files").await;
        admin.declare_legacy_topology().await;
        admin.publish("grapevine.files", "file.uploaded").await;
        let broker = rabbit.broker_on("upgraded");
        publish_one(&broker).await;
        assert_eq!(broker.waiting().await.unwrap(), 1);
        let monitor = MonitorFixture::on(broker.clone()).await;
        monitor
            .wait_for_condition(
                Condition::UnroutedMessages,
                &["1 unroutable message(s)", "grapevine republish", "delete_queue"],
            )
            .await;
        admin.delete_queue(LEGACY_UNROUTED).await;
        monitor.wait_until_cleared(Condition::UnroutedMessages).await;
        monitor.stop().await;
        admin.delete_queue("upgraded").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn legacy_exchange_in_use_is_kept() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let admin = AdminClient::on(&rabbit).await;
        admin.delete_exchange("grapevine.files").await;
        admin.declare_legacy_topology().await;
        admin.subscribe_classic_queue("others").await;
        let broker = rabbit.broker_on("beside");
        publish_with_copy(&broker, &admin, "others").await;
        assert_eq!(admin.depth(LEGACY_UNROUTED).await, 0, "a message was unrouted");
        eventually("the message arrives twice (the bridge deduplicates by ID)", async || {
            admin.depth("beside").await == 2
        })
        .await;
        for queue in ["others", "beside", LEGACY_UNROUTED] {
            admin.delete_queue(queue).await;
        }
        admin.delete_exchange("grapevine.files").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn publish_to_deleted_queue_is_not_confirmed() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("deleted"));
        let mut publisher = broker.publisher().await.unwrap();
        admin.delete_queue("deleted").await;
        let sent = message();
        publisher.send(vec![sent.clone()]).await.unwrap();
        let outcomes = publisher.settled().await.unwrap();
        assert!(matches!(&outcomes[..], [(id, Outcome::NotTaken(_))] if *id == sent.id), "{outcomes:?}");
        // The retry redeclares the queue.
        publisher.send(vec![sent.clone()]).await.unwrap();
        assert_eq!(publisher.settled().await.unwrap(), [(sent.id, Outcome::Taken)]);
        assert_eq!(admin.depth("deleted").await, 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn delivery_to_subscriber_queue_alone_is_not_confirmed() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("alone"));
        let mut publisher = broker.publisher().await.unwrap();
        admin.subscribe_classic_queue("listener").await;
        admin.delete_queue("alone").await;
        publisher.send(vec![message()]).await.unwrap();
        let outcomes = publisher.settled().await.unwrap();
        assert!(matches!(&outcomes[..], [(_, Outcome::NotTaken(_))]), "{outcomes:?}");
        wait_for_copy(&mut publisher, &admin, "listener").await;
        admin.delete_queue("listener").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deleting_queue_cancels_subscription() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("read"));
        let mut deliveries = broker.subscribe().await.unwrap();
        admin.delete_queue("read").await;
        let ended = timeout(TIMEOUT, deliveries.next()).await.expect("the subscription was not cancelled");
        assert!(matches!(ended, Err(BrokerError::Cancelled)), "{ended:?}");
        drop(broker.subscribe().await.unwrap());
        assert_eq!(admin.depth("read").await, 0, "the queue must be redeclared");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn prefetched_message_is_forwarded_after_queue_deletion() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("held"));
        let (entry, tasks, hub) = (MockEntryPeer::listen().await, Tasks::default(), Hub::new(10, true));
        let (_entries, receiver) = watch::channel(vec![entry.addr.into()]);
        tasks.spawn(bridge::run(broker.clone(), receiver, Some(hub.clone()), config(), tasks.token().clone()));
        let mut publisher = broker.publisher().await.unwrap();
        publisher.send(vec![Message { body: upload_event("held"), ..message() }]).await.unwrap();
        publisher.settled().await.unwrap();
        let mut link = entry.accept().await;
        let (request, id) = link.next_submission().await;
        admin.delete_queue("held").await;
        let is_reported = |hub: &Hub| {
            let down = |event: &Event| matches!(event, Event::Bridge { state: PartState::Down { .. } });
            hub.read(|overview| overview.log.iter().any(|entry| down(&entry.event)))
        };
        eventually("the bridge reports the broker as down", async || is_reported(&hub)).await;
        link.send(&PeerMessage::Accepted { request }).await;
        let forwarded = |event: &Event| matches!(event, Event::FileForwarded { file, .. } if file.as_str() == id);
        let is_forwarded = || hub.read(|overview| overview.log.iter().any(|entry| forwarded(&entry.event)));
        eventually("the message is forwarded", async || is_forwarded()).await;
        eventually("the queue is redeclared", async || broker.waiting().await.is_ok()).await;
        publish_one(&broker).await;
        link.next_submission().await;
        tasks.shut_down(TIMEOUT).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rejected_message_from_deleted_queue_is_reported() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("lost"));
        let (entry, tasks, hub) = (MockEntryPeer::listen().await, Tasks::default(), Hub::new(10, true));
        let (_entries, receiver) = watch::channel(vec![entry.addr.into()]);
        tasks.spawn(bridge::run(broker.clone(), receiver, Some(hub.clone()), config(), tasks.token().clone()));
        let mut publisher = broker.publisher().await.unwrap();
        let sent = Message { body: upload_event("lost"), ..message() };
        publisher.send(vec![sent.clone()]).await.unwrap();
        publisher.settled().await.unwrap();
        let mut link = entry.accept().await;
        let (request, _) = link.next_submission().await;
        admin.delete_queue("lost").await;
        let is_reported = |wanted: &dyn Fn(&Event) -> bool| {
            hub.read(|overview| overview.log.iter().any(|entry| wanted(&entry.event)))
        };
        let down = |event: &Event| matches!(event, Event::Bridge { state: PartState::Down { .. } });
        eventually("the bridge reports the broker as down", async || is_reported(&down)).await;
        link.send(&PeerMessage::Refused { request, reason: "no".to_owned() }).await;
        let dead = |event: &Event| matches!(event, Event::DeadLettered { message_id, .. } if *message_id == sent.id.to_string());
        eventually("the dead letter is reported", async || is_reported(&dead)).await;
        tasks.shut_down(TIMEOUT).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn expired_message_is_dead_lettered_and_can_be_requeued() {
        let rabbit = SharedRabbit::lease(Access::DeadLetters).await;
        let broker = rabbit.broker_on("expiring");
        rabbit.ctl(&["set_policy", "--apply-to", "queues", "ttl", "^expiring$", r#"{"message-ttl":1}"#]).await;
        publish_one(&broker).await;
        let monitor = MonitorFixture::on(broker.clone()).await;
        monitor.wait_for_depths(|depths| depths.dead_letters == 1).await;
        monitor.wait_for_condition(Condition::DeadLetters, &["grapevine.dead", "POST /requeue"]).await;
        rabbit.ctl(&["clear_policy", "ttl"]).await;
        assert_eq!(broker.requeue().await.unwrap(), 1);
        monitor.wait_for_depths(|depths| depths.dead_letters == 0 && depths.bridge.messages > 0).await;
        monitor.wait_until_cleared(Condition::DeadLetters).await;
        monitor.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn requeue_takes_only_own_dead_letters_and_keeps_refused_ones() {
        let rabbit = SharedRabbit::lease(Access::DeadLetters).await;
        let (admin, own) = (AdminClient::on(&rabbit).await, rabbit.broker_on("own"));
        let rejects_one = async |broker: &Amqp| {
            publish_one(broker).await;
            let mut deliveries = broker.subscribe().await.unwrap();
            let poison = timeout(TIMEOUT, deliveries.next()).await.unwrap().unwrap();
            deliveries.reject(poison.tag, "poison").await.unwrap();
            eventually("the message is dead-lettered", async || broker.dead_letters().await.unwrap() == 1).await;
        };
        rejects_one(&rabbit.broker_on("gone")).await;
        admin.delete_queue("gone").await;
        assert_eq!(own.requeue().await.unwrap(), 0);
        assert_eq!((own.waiting().await.unwrap(), own.dead_letters().await.unwrap()), (0, 0));
        assert_eq!(rabbit.broker_on("gone").requeue().await.unwrap(), 1);

        let crammed = rabbit.broker_on("crammed");
        rejects_one(&crammed).await;
        rabbit.ctl(&["set_policy", "--apply-to", "queues", "crammed", "^crammed$", r#"{"max-length":1}"#]).await;
        fill_queue(&mut crammed.publisher().await.unwrap()).await;
        let refused = explain(&crammed.requeue().await.unwrap_err());
        assert!(refused.contains("1 message(s) remain dead-lettered"), "{refused}");
        assert_eq!(crammed.dead_letters().await.unwrap(), 1);
        rabbit.ctl(&["clear_policy", "crammed"]).await;
        assert_eq!(crammed.requeue().await.unwrap(), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dead_letter_of_an_older_server_stays_in_the_shared_queue_until_it_upgrades() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        // Publishing and consuming declare only the queues of 0.1.0. The name is long enough to be hashed.
        let (admin, older) = (AdminClient::on(&rabbit).await, rabbit.broker_on(&"older".repeat(30)));
        publish_one(&older).await;
        let mut deliveries = older.subscribe().await.unwrap();
        let poison = timeout(TIMEOUT, deliveries.next()).await.unwrap().unwrap();
        deliveries.reject(poison.tag, "poison").await.unwrap();
        eventually("the message is dead-lettered", async || admin.depth("grapevine.dead").await == 1).await;
        let newer = rabbit.broker_on("newer");
        assert_eq!((newer.requeue().await.unwrap(), newer.dead_letters().await.unwrap()), (0, 0));
        assert_eq!(admin.depth("grapevine.dead").await, 1);
        assert_eq!(older.requeue().await.unwrap(), 1);
        assert_eq!(timeout(TIMEOUT, deliveries.next()).await.unwrap().unwrap().id, poison.id);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn relay_retries_a_full_queue_without_reconnecting() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("full"));
        rabbit.ctl(&["set_policy", "--apply-to", "queues", "length", "^full$", r#"{"max-length":1}"#]).await;
        let taken = fill_queue(&mut broker.publisher().await.unwrap()).await;
        assert_eq!(admin.depth("full").await, taken, "every confirmed message must be queued");

        let (dir, hub, tasks) = (tempfile::tempdir().unwrap(), Hub::new(10, true), Tasks::default());
        let store = Store::open(dir.path(), StoreConfig::default(), hub.clone()).await.unwrap();
        store_file(&store).await;
        let proxy = Proxy::recording(rabbit.port());
        let proxied = Amqp::new(&format!("amqp://127.0.0.1:{}/%2f", proxy.port), "full").unwrap();
        tasks.spawn(relay::run(
            Cluster::default(),
            store.clone(),
            proxied,
            hub,
            watch::channel(None).1,
            tasks.token().clone(),
        ));
        eventually("the message is retried", async || proxy.count("file_id") > 3).await;
        rabbit.ctl(&["clear_policy", "length"]).await;
        eventually("the message is queued", async || admin.depth("full").await == taken + 1).await;
        assert_eq!(proxy.count("grapevine relay"), 1, "each connection sends its name once");
        tasks.shut_down(TIMEOUT).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dead_letter_survives_missing_dead_letter_queue() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("poisoned"));
        // RabbitMQ's default retry interval is 3 minutes.
        let sooner = "application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 500).";
        rabbit.ctl(&["eval", sooner]).await;
        publish_one(&broker).await;
        let mut deliveries = broker.subscribe().await.unwrap();
        admin.delete_queue("grapevine.dead").await;
        let poison = timeout(TIMEOUT, deliveries.next()).await.unwrap().unwrap();
        deliveries.reject(poison.tag, "poison").await.unwrap();
        // The monitor redeclares the dead-letter queue when it connects.
        let monitor = MonitorFixture::on(broker).await;
        monitor.wait_for_depths(|depths| depths.dead_letters == 1).await;
        monitor.stop().await;
        // Restore the default: fast retries could duplicate the dead letters of other tests.
        rabbit.ctl(&["eval", &sooner.replace("500", "180000")]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn purged_change_is_reported_and_republished() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let (admin, broker) = (AdminClient::on(&rabbit).await, rabbit.broker_on("purged"));
        publish_one(&broker).await;
        let monitor = MonitorFixture::on(broker.clone()).await;
        let file = store_published_file(&monitor.store).await;
        monitor.hub.emit(Event::Bridge { state: PartState::Up });
        monitor.wait_for_condition(Condition::QueueUnread, &["purged"]).await;
        monitor.wait_for_depths(|depths| depths.bridge.messages == 1).await;
        assert!(!monitor.has(Condition::ChangesVanished), "the change is still queued");
        assert!(monitor.store.outbox_files().await.unwrap().is_empty(), "a queued change must not be republished");
        admin.channel.queue_purge("purged".into(), QueuePurgeOptions::default()).await.unwrap();
        monitor.wait_for_condition(Condition::ChangesVanished, &["1 change(s)", "grapevine republish"]).await;
        assert_eq!(monitor.store.outbox_files().await.unwrap(), [file.clone()].into());
        let deliveries = broker.subscribe().await.unwrap();
        monitor.wait_until_cleared(Condition::QueueUnread).await;
        drop(deliveries);
        let entry = ([127, 0, 0, 1], 9001).into();
        monitor.hub.emit(Event::FileForwarded { file, version: Version::FIRST, entry, owner: None });
        monitor.wait_until_cleared(Condition::ChangesVanished).await;
        monitor.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn purge_before_restart_is_reported() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let broker = rabbit.broker_on("purged_before");
        drop(broker.publisher().await.unwrap());
        let (dir, hub) = (tempfile::tempdir().unwrap(), Hub::new(10, true));
        let store = Store::open(dir.path(), StoreConfig::default(), hub).await.unwrap();
        let gone = store_published_file(&store).await;
        // This change is still in the outbox, so it is not missing.
        store_file(&store).await;
        let monitor = MonitorFixture::with(broker, store, dir);
        monitor.hub.emit(Event::Bridge { state: PartState::Up });
        monitor.wait_for_condition(Condition::ChangesVanished, &["1 change(s)", "purged", "grapevine republish"]).await;
        monitor.hub.emit(first_version_applied(gone));
        monitor.wait_until_cleared(Condition::ChangesVanished).await;
        monitor.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn competing_consumer_is_reported_only_when_changes_go_missing() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let broker = rabbit.broker_on("taken");
        let mut readers = [broker.subscribe().await.unwrap(), broker.subscribe().await.unwrap()];
        let monitor = MonitorFixture::on(broker.clone()).await;
        monitor.hub.emit(Event::Bridge { state: PartState::Up });
        publish_one(&broker).await;
        let [one, other] = &mut readers;
        let taken = timeout(TIMEOUT, async {
            tokio::select! { taken = one.next() => taken, taken = other.next() => taken }
        });
        taken.await.expect("neither consumer received the message").unwrap();
        // Both consumers could be external bridges that forward to this server's peers.
        let came = store_file(&monitor.store).await;
        monitor.hub.emit(first_version_applied(came));
        confirm_outbox(&monitor.store).await;
        monitor.wait_for_depths(|depths| depths.bridge.messages == 0 && depths.bridge.consumers == 2).await;
        assert!(!monitor.has(Condition::QueueShared) && !monitor.has(Condition::ChangesVanished));
        monitor.alone_from.send_replace(Some(Instant::now()));
        monitor.wait_for_depths(|_| true).await;
        assert!(!monitor.has(Condition::QueueShared), "nothing is missing");
        let gone = store_published_file(&monitor.store).await;
        monitor
            .wait_for_condition(Condition::QueueShared, &["1 change(s)", "taken", "--queue", "grapevine republish"])
            .await;
        assert!(!monitor.has(Condition::ChangesVanished), "QueueShared already explains the loss");
        monitor.hub.emit(first_version_applied(gone));
        monitor.wait_until_cleared(Condition::QueueShared).await;
        monitor.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn servers_sharing_a_queue_report_it_before_any_upload() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let url = rabbit.url();
        let parts = ["--amqp-url", &url, "--queue", "shared"];
        let fleet = Fleet::open(1, &parts);
        let other = Fleet::open(1, &parts);
        for fleet in [&fleet, &other] {
            fleet.server.process().wait_for_log("queue shared has 1 consumer(s) besides");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn previous_queue_is_reported_until_deleted() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let admin = AdminClient::on(&rabbit).await;
        let monitor = MonitorFixture::on(rabbit.broker_on("one")).await;
        monitor.wait_for_depths(|_| true).await;
        let (store, dir) = monitor.stop().await;
        let monitor = MonitorFixture::with(rabbit.broker_on("two"), store, dir);
        monitor
            .wait_for_condition(Condition::FormerQueue, &["one (0 messages)", "`rabbitmqctl delete_queue one`"])
            .await;
        admin.delete_queue("one").await;
        monitor.wait_until_cleared(Condition::FormerQueue).await;
        monitor.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn broker_alarm_is_reported_while_active() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let broker = rabbit.broker_on("alarmed");
        let monitor = MonitorFixture::on(broker.clone()).await;
        let mut publisher = broker.publisher().await.unwrap();
        rabbit.ctl(&["set_vm_memory_high_watermark", "0"]).await;
        publisher.send(vec![message()]).await.unwrap();
        let (cleared, has_cleared) = tokio::sync::oneshot::channel();
        let settling = async {
            let outcomes = publisher.settled().await.unwrap();
            assert!(matches!(&outcomes[..], [(_, Outcome::Taken)]), "{outcomes:?}");
            // The confirm can overtake the end of the alarm, so keep polling the idle publisher, as the relay does.
            tokio::select! {
                outcomes = publisher.settled() => panic!("unexpected {outcomes:?}"),
                result = has_cleared => result.unwrap(),
            }
        };
        let watching = async {
            monitor.wait_for_condition(Condition::BrokerAlarm, &["low on memory"]).await;
            rabbit.ctl(&["set_vm_memory_high_watermark", "0.4"]).await;
            monitor.wait_until_cleared(Condition::BrokerAlarm).await;
            cleared.send(()).unwrap();
        };
        timeout(2 * TIMEOUT, async { tokio::join!(settling, watching) })
            .await
            .expect("publishing did not resume after the alarm");
        monitor.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unresponsive_broker_makes_ready_report_null_depths() {
        let rabbit = SharedRabbit::lease(Access::Exclusive).await;
        let admin = AdminClient::on(&rabbit).await;
        admin.publish("", "grapevine.dead").await;
        eventually("the dead letter is queued", async || admin.depth("grapevine.dead").await == 1).await;
        let fleet = Fleet::open(0, &["--no-bridge", "--amqp-url", &rabbit.url(), "--queue", "ready"]);
        let file = fleet.upload("README.md", b"one").await;
        assert_eq!(file.peers_reached, None);
        let ready = async || fleet.get::<ReadyOut>("/ready").await;
        eventually("/ready counts the message", async || ready().await.queue == Some(1)).await;
        assert_eq!(ready().await.dead_letters, Some(1));
        let topology: TopologyOut = fleet.get("/topology").await;
        assert_eq!((topology.peers.len(), topology.links.len()), (1, 0), "expected only the origin peer");
        let unread = |ready: &ReadyOut| ready.conditions.iter().any(|raised| raised.name == Condition::QueueUnread);
        eventually("QueueUnread is raised", async || unread(&ready().await)).await;
        rabbit.freeze();
        assert_eq!(ready().await.queue, Some(1), "/ready must use the cached depth without waiting for the broker");
        eventually("the queue depth becomes null", async || ready().await.queue.is_none()).await;
        assert_eq!(ready().await.dead_letters, None);
        rabbit.thaw();
        eventually("the queue depth is reported again", async || ready().await.queue == Some(1)).await;
    }
}
