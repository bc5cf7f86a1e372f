//! Consumes from RabbitMQ, acknowledging each message individually.

use std::collections::BTreeMap;
use std::fmt;

use futures_util::stream::StreamExt as _;
use lapin::options::{BasicAckOptions, BasicNackOptions};
use lapin::{Acker, Connection, Consumer};

use crate::broker::amqp::{failed, id_of_body, parse_message_id, request};
use crate::broker::{BrokerError, Deliveries, Delivery};

pub struct AmqpDeliveries {
    /// Dropping the connection requeues unacknowledged messages.
    _connection: Connection,
    consumer: Consumer,
    /// Unacknowledged deliveries by tag, at most [`PREFETCH`](crate::broker::PREFETCH).
    unacked: BTreeMap<u64, Acker>,
}

impl fmt::Debug for AmqpDeliveries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AmqpDeliveries").field("unacked", &self.unacked.len()).finish_non_exhaustive()
    }
}

impl AmqpDeliveries {
    pub(super) fn new(connection: Connection, consumer: Consumer) -> Self {
        Self { _connection: connection, consumer, unacked: BTreeMap::new() }
    }
}

impl Deliveries for AmqpDeliveries {
    /// Waits for a message with no timeout; heartbeats detect a dead broker. Fails if the queue is deleted.
    async fn next(&mut self) -> Result<Delivery, BrokerError> {
        let delivery = self.consumer.next().await.ok_or(BrokerError::Cancelled)?;
        let delivery = delivery.map_err(|error| failed("receiving a message", error))?;
        let tag = delivery.delivery_tag;
        let id = parse_message_id(&delivery.properties).unwrap_or_else(|| id_of_body(&delivery.data));
        self.unacked.insert(tag, delivery.acker);
        Ok(Delivery { id, body: delivery.data, tag, redelivered: delivery.redelivered })
    }

    async fn ack(&mut self, tag: u64) -> Result<(), BrokerError> {
        let Some(acker) = self.unacked.remove(&tag) else { return Ok(()) };
        request("acknowledging a message", acker.ack(BasicAckOptions::default())).await.map(drop)
    }

    /// Dead-letters a delivery. Ignores the reason, because AMQP cannot carry one.
    async fn reject(&mut self, tag: u64, _reason: &str) -> Result<(), BrokerError> {
        let Some(acker) = self.unacked.remove(&tag) else { return Ok(()) };
        let options = BasicNackOptions { multiple: false, requeue: false };
        request("rejecting a message", acker.nack(options)).await.map(drop)
    }
}
