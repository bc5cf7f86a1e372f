//! Consumes from RabbitMQ, acknowledging each message individually.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::StreamExt as _;
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicNackOptions, BasicQosOptions, BasicRejectOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Acker, Consumer};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::broker::amqp::transport::Connection;
use crate::broker::amqp::{Amqp, SUBSCRIBING, failed, id_of_body, parse_message_id, request};
use crate::broker::{BrokerError, Deliveries, Delivery, PREFETCH};

/// Pause between checks that the node still reaches the queue.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REPLY_SUCCESS: u16 = 200;

pub struct AmqpDeliveries {
    /// Owns the connection, and dropping that requeues unacknowledged messages. The mutex only provides `Sync`.
    cut_off: Mutex<BoxFuture<'static, BrokerError>>,
    consumer: Consumer,
    /// Unacknowledged deliveries by tag, at most [`PREFETCH`].
    unacked: BTreeMap<u64, Acker>,
}

impl fmt::Debug for AmqpDeliveries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AmqpDeliveries").field("unacked", &self.unacked.len()).finish_non_exhaustive()
    }
}

impl AmqpDeliveries {
    pub(super) fn new(broker: Amqp, node: usize, connection: Connection, consumer: Consumer) -> Self {
        Self { cut_off: Mutex::new(Box::pin(cut_off(broker, node, connection))), consumer, unacked: BTreeMap::new() }
    }
}

/// Completes if this node has lost the queue's majority. It would just stop delivering. Even a single URL may lead to
/// another node next time, through a load balancer or DNS.
async fn cut_off(broker: Amqp, node: usize, connection: Connection) -> BrokerError {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(error) = subscribe_briefly(&broker, &connection).await {
            return broker.leave_node(node, &connection, error).await;
        }
    }
}

/// Unlike a query, a subscription needs the majority. Closing its channel requeues any message that it gets.
pub(super) async fn subscribe_briefly(broker: &Amqp, connection: &Connection) -> Result<(), BrokerError> {
    let channel = request(SUBSCRIBING, connection.create_channel()).await?;
    request(SUBSCRIBING, channel.basic_qos(1, BasicQosOptions::default())).await?;
    let mut arguments = FieldTable::default();
    arguments.insert("x-priority".into(), AMQPValue::LongInt(-1));
    let consuming = channel.basic_consume(broker.queue.clone(), "".into(), BasicConsumeOptions::default(), arguments);
    let _consumer = request(SUBSCRIBING, consuming).await?;
    request(SUBSCRIBING, channel.close(REPLY_SUCCESS, "".into())).await
}

impl Deliveries for AmqpDeliveries {
    /// Waits for a message with no timeout; heartbeats detect a dead broker. Fails if the queue is deleted, or the
    /// node is cut off from it.
    async fn next(&mut self) -> Result<Delivery, BrokerError> {
        let delivery = tokio::select! {
            biased;
            delivery = self.consumer.next() => delivery.ok_or(BrokerError::Cancelled)?,
            // While the consumer is full, the check would take messages and use up their deliveries.
            error = self.cut_off.get_mut(), if self.unacked.len() < usize::from(PREFETCH / 2) => {
                *self.cut_off.get_mut() = Box::pin(std::future::ready(BrokerError::Closed));
                return Err(error);
            }
        };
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

    async fn requeue(&mut self, tag: u64) -> Result<(), BrokerError> {
        let Some(acker) = self.unacked.remove(&tag) else { return Ok(()) };
        request("returning a message", acker.reject(BasicRejectOptions { requeue: true })).await.map(drop)
    }

    /// Dead-letters a delivery. Ignores the reason, because AMQP cannot carry one.
    async fn reject(&mut self, tag: u64, _reason: &str) -> Result<(), BrokerError> {
        let Some(acker) = self.unacked.remove(&tag) else { return Ok(()) };
        let options = BasicNackOptions { multiple: false, requeue: false };
        request("rejecting a message", acker.nack(options)).await.map(drop)
    }
}
