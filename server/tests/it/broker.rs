//! The `Broker` contract, checked against both implementations, and RabbitMQ crashes and hangs.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use grapevine_pipeline::broker::embedded::{CAPACITY, Embedded};
use grapevine_pipeline::broker::{
    Broker, BrokerError, Deliveries, Delivery, Message, Outcome, PREFETCH, Publisher, REDELIVERY_LIMIT, WINDOW,
};
use grapevine_testbed::rabbit::{Access, Rabbit, SharedRabbit};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// Hang timeout for one step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn embedded_broker_meets_the_contract() {
    check_contract(&Embedded::default()).await;
}

async fn check_contract(broker: &impl Broker) {
    every_message_is_settled_and_delivered(broker).await;
    unacknowledged_messages_are_delivered_again(broker).await;
    a_requeued_message_is_delivered_again(broker).await;
    no_more_than_the_prefetch_is_delivered(broker).await;
    a_rejected_message_is_a_dead_letter(broker).await;
    a_message_that_is_never_acknowledged_is_a_dead_letter(broker).await;
}

async fn every_message_is_settled_and_delivered(broker: &impl Broker) {
    let mut publisher = expect_ok(broker.publisher()).await;
    let mut deliveries = expect_ok(broker.subscribe()).await;
    let waited = timeout(Duration::from_millis(50), deliveries.next()).await;
    assert!(waited.is_err(), "nothing was published yet");
    let messages: Vec<_> = (0..WINDOW).map(message).collect();
    expect_ok(publisher.send(messages.clone())).await;
    for sent in &messages {
        let delivery = expect_ok(deliveries.next()).await;
        assert_eq!((delivery.id, &delivery.body), (sent.id, &sent.body));
        expect_ok(deliveries.ack(delivery.tag)).await;
    }
    assert_eq!(expect_confirmed(&mut publisher, messages.len()).await, ids(&messages));
}

async fn unacknowledged_messages_are_delivered_again(broker: &impl Broker) {
    let mut publisher = expect_ok(broker.publisher()).await;
    let messages: Vec<_> = (0..3).map(message).collect();
    expect_ok(publisher.send(messages.clone())).await;
    let mut deliveries = expect_ok(broker.subscribe()).await;
    let first = receive(&mut deliveries, 3).await;
    expect_ok(deliveries.ack(first[0].tag)).await;
    drop(deliveries);
    let mut deliveries = expect_ok(broker.subscribe()).await;
    let again = receive(&mut deliveries, 2).await;
    assert!(again.iter().all(|delivery| delivery.redelivered));
    assert_eq!(again.iter().map(|delivery| delivery.id).collect::<BTreeSet<_>>(), ids(&messages[1..]));
    for delivery in again {
        expect_ok(deliveries.ack(delivery.tag)).await;
    }
    assert_eq!(expect_confirmed(&mut publisher, 3).await, ids(&messages));
}

async fn a_requeued_message_is_delivered_again(broker: &impl Broker) {
    let mut publisher = expect_ok(broker.publisher()).await;
    expect_ok(publisher.send(vec![message(0)])).await;
    let mut deliveries = expect_ok(broker.subscribe()).await;
    let first = expect_ok(deliveries.next()).await;
    expect_ok(deliveries.requeue(first.tag)).await;
    let again = expect_ok(deliveries.next()).await;
    assert_eq!(again.id, first.id);
    expect_ok(deliveries.ack(again.tag)).await;
    expect_confirmed(&mut publisher, 1).await;
}

async fn no_more_than_the_prefetch_is_delivered(broker: &impl Broker) {
    let mut publisher = expect_ok(broker.publisher()).await;
    let prefetch = usize::from(PREFETCH);
    expect_ok(publisher.send((0..=prefetch).map(message).collect())).await;
    let mut deliveries = expect_ok(broker.subscribe()).await;
    let held = receive(&mut deliveries, prefetch).await;
    let more = timeout(Duration::from_millis(100), deliveries.next()).await;
    assert!(more.is_err(), "more than {PREFETCH} unacknowledged deliveries");
    for delivery in held {
        expect_ok(deliveries.ack(delivery.tag)).await;
    }
    let last = expect_ok(deliveries.next()).await;
    expect_ok(deliveries.ack(last.tag)).await;
    expect_confirmed(&mut publisher, prefetch + 1).await;
}

async fn a_rejected_message_is_a_dead_letter(broker: &impl Broker) {
    let before = expect_ok(broker.dead_letters()).await;
    let mut publisher = expect_ok(broker.publisher()).await;
    expect_ok(publisher.send(vec![message(0)])).await;
    let mut deliveries = expect_ok(broker.subscribe()).await;
    let poison = expect_ok(deliveries.next()).await;
    expect_ok(deliveries.reject(poison.tag, "poison")).await;
    wait_for_dead_letters(broker, before + 1).await;
    let more = timeout(Duration::from_millis(50), deliveries.next()).await;
    assert!(more.is_err(), "a rejected message was redelivered");
    let settled = settle(&mut publisher, 1).await;
    assert!(matches!(&settled[..], [(_, Outcome::Taken | Outcome::Rejected(_))]), "{settled:?}");
}

async fn a_message_that_is_never_acknowledged_is_a_dead_letter(broker: &impl Broker) {
    let before = expect_ok(broker.dead_letters()).await;
    let mut publisher = expect_ok(broker.publisher()).await;
    expect_ok(publisher.send(vec![message(0)])).await;
    for _ in 0..=REDELIVERY_LIMIT {
        let mut deliveries = expect_ok(broker.subscribe()).await;
        expect_ok(deliveries.next()).await;
    }
    wait_for_dead_letters(broker, before + 1).await;
    let settled = settle(&mut publisher, 1).await;
    assert!(matches!(&settled[..], [(_, Outcome::Taken | Outcome::DeadLettered(_))]), "{settled:?}");
}

#[tokio::test]
async fn embedded_broker_rejects_messages_over_capacity() {
    let broker = Embedded::default();
    let mut publisher = expect_ok(broker.publisher()).await;
    expect_ok(publisher.send((0..CAPACITY + 10).map(message).collect())).await;
    let outcomes = expect_ok(publisher.settled()).await;
    let refused = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::NotTaken(_))).count();
    assert_eq!((outcomes.len(), refused), (CAPACITY + 10, 10));
}

fn message(number: usize) -> Message {
    let body = format!(r#"{{"event":"file.uploaded","file_id":"f{number}"}}"#).into_bytes();
    Message { id: Uuid::new_v4(), routing_key: "file.uploaded".to_owned(), body }
}

fn ids(messages: &[Message]) -> BTreeSet<Uuid> {
    messages.iter().map(|message| message.id).collect()
}

async fn receive(deliveries: &mut impl Deliveries, count: usize) -> Vec<Delivery> {
    let mut received = Vec::new();
    while received.len() < count {
        received.push(expect_ok(deliveries.next()).await);
    }
    received
}

/// The final outcomes of the next `count` messages.
async fn settle(publisher: &mut impl Publisher, count: usize) -> Vec<(Uuid, Outcome)> {
    let mut settled = Vec::new();
    while settled.len() < count {
        let outcomes = expect_ok(publisher.settled()).await;
        settled.extend(outcomes.into_iter().filter(|(_, outcome)| *outcome != Outcome::Held));
    }
    settled
}

/// Asserts that the next `count` messages are confirmed and returns their IDs.
async fn expect_confirmed(publisher: &mut impl Publisher, count: usize) -> BTreeSet<Uuid> {
    let settled = settle(publisher, count).await;
    assert!(settled.iter().all(|(_, outcome)| *outcome == Outcome::Taken), "{settled:?}");
    settled.into_iter().map(|(id, _)| id).collect()
}

async fn wait_for_dead_letters(broker: &impl Broker, count: u64) {
    let deadline = Instant::now() + TIMEOUT;
    while expect_ok(broker.dead_letters()).await != count {
        assert!(Instant::now() < deadline, "expected {count} dead letters");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn expect_ok<T>(work: impl Future<Output = Result<T, BrokerError>>) -> T {
    with_timeout(work).await.unwrap()
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, BrokerError>>) -> Result<T, BrokerError> {
    timeout(TIMEOUT, work).await.expect("the broker operation hung")
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn rabbitmq_meets_the_contract() {
        let rabbit = SharedRabbit::lease(Access::DeadLetters).await;
        check_contract(&rabbit.broker_on("contract")).await;
    }

    #[tokio::test]
    async fn rabbitmq_crash_loses_nothing_and_hang_times_out() {
        const COUNT: usize = 2000;
        let mut rabbit = Rabbit::start().await;
        let broker = rabbit.broker();
        let messages: Vec<_> = (0..COUNT).map(message).collect();
        let mut publisher = expect_ok(broker.publisher()).await;
        let mut confirmed = BTreeSet::new();
        for window in messages[..COUNT / 2].chunks(WINDOW) {
            expect_ok(publisher.send(window.to_vec())).await;
            confirmed.append(&mut expect_confirmed(&mut publisher, window.len()).await);
        }
        expect_ok(publisher.send(messages[COUNT / 2..][..WINDOW].to_vec())).await;
        rabbit.kill().await;
        // The last window may be only partly confirmed, so publish all of it again.
        while with_timeout(publisher.settled()).await.is_ok() {}
        rabbit.restart().await;
        let mut publisher = expect_ok(broker.publisher()).await;
        for window in messages[COUNT / 2..].chunks(WINDOW) {
            expect_ok(publisher.send(window.to_vec())).await;
            confirmed.append(&mut expect_confirmed(&mut publisher, window.len()).await);
        }
        let mut deliveries = expect_ok(broker.subscribe()).await;
        while !confirmed.is_empty() {
            let delivery = expect_ok(deliveries.next()).await;
            confirmed.remove(&delivery.id);
            expect_ok(deliveries.ack(delivery.tag)).await;
        }

        rabbit.freeze();
        expect_ok(publisher.send(vec![message(0)])).await;
        // `TimedOut` shows that the confirm timeout fired before missed heartbeats closed the connection.
        let error = with_timeout(publisher.settled()).await.unwrap_err();
        assert!(matches!(error, BrokerError::TimedOut { .. }), "{error}");
        for _ in 0..2 {
            let error = with_timeout(broker.publisher()).await.unwrap_err();
            assert!(matches!(error, BrokerError::TimedOut { .. }), "{error}");
        }
        rabbit.thaw();
        let deadline = Instant::now() + TIMEOUT;
        while with_timeout(broker.publisher()).await.is_err() {
            assert!(Instant::now() < deadline, "the broker did not recover");
        }
    }
}
