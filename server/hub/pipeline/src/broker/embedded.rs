//! The in-process broker. It has no storage and relies on the outbox for durability: a message is reported as
//! [`Outcome::Taken`] only after the consumer acknowledges it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use uuid::Uuid;

use crate::broker::{
    Broker, BrokerError, Deliveries, Delivery, Message, Outcome, PREFETCH, Publisher, REDELIVERY_LIMIT,
};

/// Maximum messages held, including unacknowledged ones. Four publisher windows leave space for a restarted publisher
/// alongside its predecessor's messages.
pub const CAPACITY: usize = 1024;

/// The in-process broker. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct Embedded {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The broker's queue state. Never locked across an await.
    state: Mutex<State>,
    /// Notified when a message is added to `ready`.
    arrived: Notify,
}

#[derive(Debug, Default)]
struct State {
    ready: VecDeque<Envelope>,
    /// Unacknowledged messages by delivery tag.
    delivered: BTreeMap<u64, Unacked>,
    last_tag: u64,
    last_consumer: u64,
    dead_letters: u64,
}

#[derive(Debug)]
struct Envelope {
    id: Uuid,
    body: Vec<u8>,
    redeliveries: u32,
    sender: oneshot::Sender<(Uuid, Outcome)>,
}

#[derive(Debug)]
struct Unacked {
    consumer: u64,
    envelope: Envelope,
}

#[expect(clippy::unused_async_trait_impl, reason = "a future that is never polled must have no effect")]
impl Broker for Embedded {
    type Publisher = EmbeddedPublisher;
    type Deliveries = EmbeddedDeliveries;

    fn place(&self) -> String {
        "the embedded broker".to_owned()
    }

    async fn publisher(&self) -> Result<EmbeddedPublisher, BrokerError> {
        Ok(EmbeddedPublisher { broker: self.clone(), outcomes: Vec::new(), in_flight: FuturesUnordered::new() })
    }

    async fn subscribe(&self) -> Result<EmbeddedDeliveries, BrokerError> {
        let mut state = self.inner.state.lock();
        state.last_consumer += 1;
        Ok(EmbeddedDeliveries { broker: self.clone(), consumer: state.last_consumer })
    }

    async fn waiting(&self) -> Result<u64, BrokerError> {
        Ok(u64::try_from(self.inner.state.lock().ready.len()).unwrap_or(u64::MAX))
    }

    /// Returns the number of messages dead-lettered since process start. The outbox keeps the durable record.
    async fn dead_letters(&self) -> Result<u64, BrokerError> {
        Ok(self.inner.state.lock().dead_letters)
    }
}

impl State {
    fn put(&mut self, envelope: Envelope) {
        if self.ready.len() + self.delivered.len() >= CAPACITY {
            envelope.settle(Outcome::NotTaken(format!("the queue is full: {CAPACITY} messages")));
        } else {
            self.ready.push_back(envelope);
        }
    }

    fn deliver(&mut self, consumer: u64) -> Option<Delivery> {
        let held = self.delivered.values().filter(|unacked| unacked.consumer == consumer).count();
        if held >= usize::from(PREFETCH) {
            return None;
        }
        let envelope = self.ready.pop_front()?;
        self.last_tag += 1;
        let tag = self.last_tag;
        let redelivered = envelope.redeliveries > 0;
        let delivery = Delivery { id: envelope.id, body: envelope.body.clone(), tag, redelivered };
        self.delivered.insert(tag, Unacked { consumer, envelope });
        Some(delivery)
    }

    fn dead_letter(&mut self, envelope: Envelope, outcome: Outcome) {
        self.dead_letters += 1;
        envelope.settle(outcome);
    }

    /// Returns a dropped consumer's unacknowledged messages to the front of the queue, preserving their order.
    fn requeue_unacked(&mut self, consumer: u64) {
        let (requeued, kept) =
            std::mem::take(&mut self.delivered).into_iter().partition(|(_, unacked)| unacked.consumer == consumer);
        self.delivered = kept;
        let requeued: BTreeMap<u64, Unacked> = requeued;
        requeued.into_values().rev().for_each(|unacked| self.requeue(unacked.envelope));
    }

    fn requeue(&mut self, mut envelope: Envelope) {
        envelope.redeliveries += 1;
        if envelope.redeliveries > REDELIVERY_LIMIT {
            let reason = format!("not acknowledged after {} deliveries", REDELIVERY_LIMIT + 1);
            self.dead_letter(envelope, Outcome::DeadLettered(reason));
        } else {
            self.ready.push_front(envelope);
        }
    }
}

impl Envelope {
    fn settle(self, outcome: Outcome) {
        // If the publisher was dropped, its replacement resends the message.
        drop(self.sender.send((self.id, outcome)));
    }
}

#[derive(Debug)]
pub struct EmbeddedPublisher {
    broker: Embedded,
    outcomes: Vec<(Uuid, Outcome)>,
    /// Pending outcomes. At most [`CAPACITY`].
    in_flight: FuturesUnordered<oneshot::Receiver<(Uuid, Outcome)>>,
}

#[expect(clippy::unused_async_trait_impl, reason = "a future that is never polled must have no effect")]
impl Publisher for EmbeddedPublisher {
    async fn send(&mut self, messages: Vec<Message>) -> Result<(), BrokerError> {
        let mut state = self.broker.inner.state.lock();
        for Message { id, routing_key: _, body } in messages {
            if self.in_flight.len() >= CAPACITY {
                self.outcomes.push((id, Outcome::NotTaken(format!("{CAPACITY} messages are already in flight"))));
                continue;
            }
            let (sender, receiver) = oneshot::channel();
            self.outcomes.push((id, Outcome::Held));
            self.in_flight.push(receiver);
            state.put(Envelope { id, body, redeliveries: 0, sender });
        }
        drop(state);
        self.broker.inner.arrived.notify_waiters();
        Ok(())
    }

    async fn settled(&mut self) -> Result<Vec<(Uuid, Outcome)>, BrokerError> {
        if self.outcomes.is_empty() {
            if self.in_flight.is_empty() {
                std::future::pending::<()>().await;
            }
            self.outcomes.extend(self.in_flight.next().await.and_then(Result::ok));
        }
        while let Some(Some(outcome)) = self.in_flight.next().now_or_never() {
            self.outcomes.extend(outcome);
        }
        Ok(std::mem::take(&mut self.outcomes))
    }
}

#[derive(Debug)]
pub struct EmbeddedDeliveries {
    broker: Embedded,
    consumer: u64,
}

impl EmbeddedDeliveries {
    fn finish(&self, tag: u64) -> Option<Envelope> {
        self.broker.inner.state.lock().delivered.remove(&tag).map(|unacked| unacked.envelope)
    }
}

#[expect(clippy::unused_async_trait_impl, reason = "a future that is never polled must have no effect")]
impl Deliveries for EmbeddedDeliveries {
    async fn next(&mut self) -> Result<Delivery, BrokerError> {
        loop {
            let arrived = self.broker.inner.arrived.notified();
            tokio::pin!(arrived);
            // Register before checking the queue, to avoid a lost wakeup.
            arrived.as_mut().enable();
            let delivery = self.broker.inner.state.lock().deliver(self.consumer);
            if let Some(delivery) = delivery {
                return Ok(delivery);
            }
            arrived.await;
        }
    }

    async fn ack(&mut self, tag: u64) -> Result<(), BrokerError> {
        if let Some(envelope) = self.finish(tag) {
            envelope.settle(Outcome::Taken);
        }
        Ok(())
    }

    async fn requeue(&mut self, tag: u64) -> Result<(), BrokerError> {
        if let Some(envelope) = self.finish(tag) {
            self.broker.inner.state.lock().requeue(envelope);
            self.broker.inner.arrived.notify_waiters();
        }
        Ok(())
    }

    async fn reject(&mut self, tag: u64, reason: &str) -> Result<(), BrokerError> {
        if let Some(envelope) = self.finish(tag) {
            self.broker.inner.state.lock().dead_letter(envelope, Outcome::Rejected(reason.to_owned()));
        }
        Ok(())
    }
}

impl Drop for EmbeddedDeliveries {
    fn drop(&mut self) {
        self.broker.inner.state.lock().requeue_unacked(self.consumer);
        self.broker.inner.arrived.notify_waiters();
    }
}
