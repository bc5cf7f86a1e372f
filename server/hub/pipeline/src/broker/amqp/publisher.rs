//! Publishes directly to the bridge queue in RabbitMQ, with publisher confirms.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::pin::Pin;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt as _};
use grapevine_base::deadline::at;
use lapin::options::BasicPublishOptions;
use lapin::types::ShortString;
use lapin::{Channel, Confirmation, Event};
use tokio::time::Instant;
use uuid::Uuid;

use crate::broker::amqp::message::{PUBLISHING, properties, routing_key};
use crate::broker::amqp::mirror::Mirror;
use crate::broker::amqp::transport::Connection;
use crate::broker::amqp::{Amqp, RESPONSE_TIMEOUT, enable_confirms, failed, parse_message_id, request, topology};
use crate::broker::{BrokerError, Message, Outcome, Publisher};

pub struct AmqpPublisher {
    /// Dropping the connection aborts in-flight publishes.
    connection: Connection,
    channel: Channel,
    broker: Amqp,
    /// Index of the connected cluster node.
    node: usize,
    events: Pin<Box<dyn Stream<Item = Event> + Send>>,
    batch: Batch,
    /// Messages that the broker refused in the last batch.
    refused: BTreeSet<Uuid>,
    /// Whether the last batch had returned messages.
    is_queue_missing: bool,
    mirror: Mirror,
    /// Deadline for the next confirm.
    deadline: Instant,
}

/// Messages sent since nothing was last in flight. lapin attaches a returned message to an arbitrary confirm in the
/// batch, so no outcome is certain until all confirms have arrived.
#[derive(Default)]
struct Batch {
    confirming: FuturesUnordered<Pin<Box<dyn Future<Output = Confirmed> + Send>>>,
    outcomes: Vec<(Uuid, Outcome)>,
    returned: BTreeSet<Uuid>,
}

type Confirmed = (Uuid, Result<Confirmation, lapin::Error>);

impl fmt::Debug for AmqpPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AmqpPublisher").field("in_flight", &self.batch.confirming.len()).finish_non_exhaustive()
    }
}

impl Batch {
    fn record(&mut self, (id, confirmed): Confirmed) -> Result<(), BrokerError> {
        let confirmation = confirmed.map_err(|error| failed(PUBLISHING, error))?;
        let outcome = match &confirmation {
            Confirmation::Ack(_) => Outcome::Taken,
            Confirmation::Nack(_) => Outcome::NotTaken("the queue is full or not writable".to_owned()),
            Confirmation::NotRequested => Outcome::NotTaken("publisher confirms are not enabled".to_owned()),
        };
        self.outcomes.push((id, outcome));
        let returned = confirmation.take_message();
        self.returned.extend(returned.and_then(|returned| parse_message_id(&returned.delivery.properties)));
        Ok(())
    }

    fn finish(&mut self) -> Vec<(Uuid, Outcome)> {
        let Self { confirming: _, outcomes, returned } = std::mem::take(self);
        let reconcile = |(id, outcome)| {
            let outcome = if returned.contains(&id) {
                Outcome::NotTaken("the bridge queue no longer exists and will be redeclared".to_owned())
            } else {
                outcome
            };
            (id, outcome)
        };
        outcomes.into_iter().map(reconcile).collect()
    }
}

impl AmqpPublisher {
    /// Creates a publisher. `channel` must be in confirm mode.
    pub(super) fn new(broker: Amqp, node: usize, connection: Connection, channel: Channel) -> Self {
        let events = Box::pin(connection.events_listener());
        let (batch, mirror, deadline) = (Batch::default(), Mirror::new(broker.clone()), Instant::now());
        let (refused, is_queue_missing) = (BTreeSet::new(), false);
        Self { connection, channel, broker, node, events, batch, refused, is_queue_missing, mirror, deadline }
    }

    /// Prepares a retry on the same connection. RabbitMQ remembers per channel that a queue is full, even after its
    /// length limit is removed, so the retry needs a new channel.
    async fn recover(&mut self) -> Result<(), BrokerError> {
        if self.is_queue_missing {
            Box::pin(topology::declare(&self.connection, &self.broker.queue, self.broker.nodes.vhost())).await?;
        }
        self.channel = request(PUBLISHING, self.connection.create_channel()).await?;
        enable_confirms(&self.channel).await
    }

    /// Starts a mandatory publish to the bridge queue. Except for a retry, queues a best-effort copy for the mirror.
    fn start(&mut self, message: Message) -> Result<(), BrokerError> {
        let (id, properties) = (message.id, properties(&message, routing_key(&message)?));
        let (channel, queue, body) = (self.channel.clone(), self.broker.queue.clone(), message.body.clone());
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        self.batch.confirming.push(Box::pin(async move {
            let sent = channel.basic_publish(ShortString::default(), queue, options, &body, properties).await;
            let confirmed = match sent {
                Ok(confirm) => confirm.await,
                Err(error) => Err(error),
            };
            (id, confirmed)
        }));
        if !self.refused.contains(&id) {
            self.mirror.add(message);
        }
        Ok(())
    }

    fn on_event(&mut self, event: Option<Event>) -> Result<(), BrokerError> {
        match event {
            Some(Event::Error(error)) => return Err(failed("broker connection", error)),
            Some(Event::ConnectionBlocked(reason)) => drop(self.broker.alarm.send_replace(Some(reason))),
            Some(Event::ConnectionUnblocked) => {
                self.broker.alarm.send_replace(None);
                self.deadline = Instant::now() + RESPONSE_TIMEOUT;
            }
            Some(_) => {}
            None => return Err(BrokerError::Closed),
        }
        Ok(())
    }

    /// Returns the confirm deadline, or `None` if nothing is in flight or a resource alarm is blocking publishers.
    fn deadline(&self) -> Option<Instant> {
        (!self.batch.confirming.is_empty() && self.broker.alarm.borrow().is_none()).then_some(self.deadline)
    }
}

impl Publisher for AmqpPublisher {
    async fn send(&mut self, messages: Vec<Message>) -> Result<(), BrokerError> {
        if !self.refused.is_empty() {
            self.recover().await?;
        }
        self.deadline = Instant::now() + RESPONSE_TIMEOUT;
        messages.into_iter().try_for_each(|message| self.start(message))?;
        self.refused.clear();
        // Poll now, so that publishing starts even if the caller never awaits the outcomes.
        while let Some(Some(confirmed)) = self.batch.confirming.next().now_or_never() {
            self.batch.record(confirmed)?;
        }
        Ok(())
    }

    async fn settled(&mut self) -> Result<Vec<(Uuid, Outcome)>, BrokerError> {
        while !self.batch.confirming.is_empty() || self.batch.outcomes.is_empty() {
            let deadline = self.deadline();
            tokio::select! {
                // Drive the mirror while waiting for confirms.
                biased;
                never = self.mirror.run() => match never {},
                Some(confirmed) = self.batch.confirming.next() => {
                    self.batch.record(confirmed)?;
                    self.deadline = Instant::now() + RESPONSE_TIMEOUT;
                }
                event = self.events.next() => self.on_event(event)?,
                () = at(deadline) => {
                    let timeout = BrokerError::TimedOut { doing: PUBLISHING };
                    return Err(self.broker.leave_node(self.node, &self.connection, timeout).await);
                }
            }
        }
        self.is_queue_missing = !self.batch.returned.is_empty();
        let outcomes = self.batch.finish();
        self.refused = outcomes.iter().filter(|(_, outcome)| *outcome != Outcome::Taken).map(|(id, _)| *id).collect();
        Ok(outcomes)
    }
}

impl Drop for AmqpPublisher {
    fn drop(&mut self) {
        self.broker.alarm.send_replace(None);
    }
}
