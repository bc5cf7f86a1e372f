//! Moves dead letters back to their original queues.

use std::io;

use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Confirmation};

use crate::broker::BrokerError;
use crate::broker::amqp::inspector::depth;
use crate::broker::amqp::topology::DEAD_QUEUE;
use crate::broker::amqp::{Amqp, failed, request};

const REQUEUEING: &str = "requeueing dead letters";
/// Header in which RabbitMQ records a dead letter's original queue.
const FROM_QUEUE: &str = "x-first-death-queue";

impl Amqp {
    /// Moves the current dead letters back to their original queues and returns the count. Messages that still cannot
    /// be forwarded are dead-lettered again.
    ///
    /// # Errors
    /// Fails if the broker is unreachable or a queue refuses a message, which then remains a dead letter.
    pub async fn requeue(&self) -> Result<u64, BrokerError> {
        let (_connection, channel) = self.connect("grapevine requeue").await?;
        request(REQUEUEING, channel.confirm_select(ConfirmSelectOptions::default())).await?;
        let (mut requeued, mut left) = (0, 0);
        for _ in 0..depth(&channel, DEAD_QUEUE.into()).await?.messages {
            let getting = channel.basic_get(DEAD_QUEUE.into(), BasicGetOptions::default());
            // Another client may be draining the queue too.
            let Some(letter) = request(REQUEUEING, getting).await? else { break };
            *if self.requeue_one(&channel, letter.delivery).await? { &mut requeued } else { &mut left } += 1;
        }
        if left > 0 {
            let full = io::Error::other(format!(
                "{left} message(s) remain dead-lettered because their queue is full; {requeued} were requeued"
            ));
            return Err(failed(REQUEUEING, full));
        }
        Ok(requeued)
    }

    /// Requeues one dead letter, using this server's bridge queue if the original queue is gone. If the queue is full,
    /// moves the message to the back of the dead-letter queue and returns `false`.
    ///
    /// The original is acknowledged only after the copy is confirmed, so a crash causes at worst a harmless duplicate.
    async fn requeue_one(&self, channel: &Channel, letter: Delivery) -> Result<bool, BrokerError> {
        let from = match letter.properties.headers().as_ref().and_then(|headers| headers.inner().get(FROM_QUEUE)) {
            Some(AMQPValue::LongString(queue)) => queue.to_string().into(),
            Some(_) | None => self.queue.clone(),
        };
        // Clear the headers to reset the delivery count.
        let fresh = letter.properties.clone().with_headers(FieldTable::default());
        let mut confirmation = publish_confirmed(channel, from, &letter.data, fresh.clone()).await?;
        if matches!(confirmation, Confirmation::Ack(Some(_))) {
            confirmation = publish_confirmed(channel, self.queue.clone(), &letter.data, fresh).await?;
        }
        let is_requeued = matches!(confirmation, Confirmation::Ack(None));
        if !is_requeued {
            confirmation = publish_confirmed(channel, DEAD_QUEUE.into(), &letter.data, letter.properties).await?;
        }
        if !matches!(confirmation, Confirmation::Ack(None)) {
            return Err(failed(
                REQUEUEING,
                io::Error::other("both the target queue and the dead-letter queue refused the message"),
            ));
        }
        request(REQUEUEING, letter.acker.ack(BasicAckOptions::default())).await.map(|_acknowledged| is_requeued)
    }
}

/// Publishes to `queue` and waits for the confirm, which carries the returned message if the queue does not exist.
async fn publish_confirmed(
    channel: &Channel,
    queue: ShortString,
    body: &[u8],
    properties: BasicProperties,
) -> Result<Confirmation, BrokerError> {
    let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
    let publishing = channel.basic_publish(ShortString::default(), queue, options, body, properties);
    request(REQUEUEING, async { publishing.await?.await }).await
}
