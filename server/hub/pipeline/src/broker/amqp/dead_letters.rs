//! Keeps the dead letters of each bridge queue apart, and requeues them.
//!
//! RabbitMQ sends all dead letters to one shared queue. That cannot change, because the arguments of an existing queue
//! are immutable. Servers therefore move each message on to the dead-letter queue of its bridge queue.

use std::io;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, BasicGetOptions, BasicPublishOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Confirmation, Connection};
use tokio::time::Instant;
use tracing::warn;

use crate::broker::BrokerError;
use crate::broker::amqp::sort_backoff::SortBackoff;
use crate::broker::amqp::topology::{self, ACCESS_REFUSED, DEAD_QUEUE, dead_letter_queue, refusal};
use crate::broker::amqp::{Amqp, enable_confirms, failed, request};

const MOVING: &str = "moving dead letters";
/// Header in which RabbitMQ records a dead letter's original queue.
const FROM_QUEUE: &str = "x-first-death-queue";
/// Messages sorted per call, so that a backlog does not stall the queue monitor.
const SORT_BATCH: u32 = 100;
/// Interval between passes over a shared queue that has not grown. Its depth can hide a replaced message.
const RESCAN_INTERVAL: Duration = Duration::from_mins(5);

/// The dead letters of one bridge queue.
pub(super) struct DeadLetters {
    channel: Channel,
    broker: Amqp,
    /// The shared queue, if the user may not declare a separate one.
    queue: ShortString,
    /// Messages in the shared queue that the current pass has yet to read.
    unsorted: u32,
    /// Messages that the current or last pass left in the shared queue.
    left: u32,
    rescan_at: Instant,
}

impl DeadLetters {
    pub(super) async fn open(connection: &Connection, broker: &Amqp) -> Result<Self, BrokerError> {
        let mut queue = dead_letter_queue(broker.queue());
        match topology::declare_dead_letter_queue(connection, &queue, broker.nodes.vhost()).await {
            // The user's permissions may list exact names.
            Err(error) if refusal(&error).is_some_and(|(code, _)| code == ACCESS_REFUSED) => {
                warn!(
                    "[Broker] failed to declare the queue {queue}, so dead letters stay in {DEAD_QUEUE}; grant the \
                     RabbitMQ user configure and read permission on it and restart the server"
                );
                queue = DEAD_QUEUE.into();
            }
            declared => declared?,
        }
        let channel = request(MOVING, connection.create_channel()).await?;
        enable_confirms(&channel).await?;
        Ok(Self { channel, broker: broker.clone(), queue, unsorted: 0, left: 0, rescan_at: Instant::now() })
    }

    pub(super) fn queue(&self) -> &ShortString {
        &self.queue
    }

    /// Sorts a batch, except during a resource alarm or the backoff after a failed move.
    pub(super) async fn sort_unless_suspended(&mut self) -> Result<(), BrokerError> {
        let has_alarm = self.broker.alarm.borrow().is_some();
        let is_allowed = self.broker.sort_backoff.lock().allows(has_alarm, Instant::now());
        if is_allowed { self.sort().await } else { Ok(()) }
    }

    fn suspend(&self, error: &BrokerError) {
        let seconds = self.broker.sort_backoff.lock().failed(Instant::now()).as_secs();
        warn!(
            "[Broker] failed to move a message from {DEAD_QUEUE}: {}; retrying in {seconds} s, or on POST /requeue",
            explain(error)
        );
    }

    /// Moves up to [`SORT_BATCH`] messages from the shared queue to the dead-letter queues of their bridge queues.
    async fn sort(&mut self) -> Result<(), BrokerError> {
        if self.unsorted == 0 {
            let depth = self.depth(DEAD_QUEUE).await?;
            if depth <= self.left && Instant::now() < self.rescan_at {
                self.left = depth;
                return Ok(());
            }
            (self.unsorted, self.left) = (depth, 0);
        }
        for _ in 0..self.unsorted.min(SORT_BATCH) {
            let Some(letter) = self.get(DEAD_QUEUE).await? else {
                self.unsorted = 0;
                break;
            };
            let target = dead_letter_queue(&self.source_of(&letter));
            let published = self.publish(target.as_str(), &letter.data, letter.properties.clone()).await;
            let is_moved = published.inspect_err(|error| self.suspend(error))?;
            self.settle(DEAD_QUEUE, letter, is_moved).await.inspect_err(|error| self.suspend(error))?;
            *self.broker.sort_backoff.lock() = SortBackoff::default();
            self.unsorted -= 1;
            self.left += u32::from(!is_moved);
        }
        self.rescan_at = Instant::now() + RESCAN_INTERVAL;
        Ok(())
    }

    /// Moves the bridge queue's dead letters back to it and returns the count.
    pub(super) async fn requeue(&mut self) -> Result<u64, BrokerError> {
        self.sort().await?;
        while self.unsorted > 0 {
            self.sort().await?;
        }
        let (from, to) = (self.queue.as_str(), self.broker.queue());
        let (mut requeued, mut refused) = (0, 0);
        for _ in 0..self.depth(from).await? {
            let Some(letter) = self.get(from).await? else { break };
            // An operator may have moved another queue's message to the separate queue on purpose.
            let is_own = from != DEAD_QUEUE || self.source_of(&letter) == to;
            // Clear the headers to reset the delivery count.
            let fresh = letter.properties.clone().with_headers(FieldTable::default());
            let is_moved = is_own && self.publish(to, &letter.data, fresh).await?;
            self.settle(from, letter, is_moved).await?;
            requeued += u64::from(is_moved);
            refused += u64::from(is_own && !is_moved);
        }
        if refused > 0 {
            let full =
                format!("{refused} message(s) remain dead-lettered because {to} is full; {requeued} were requeued");
            return Err(failed("requeueing dead letters", io::Error::other(full)));
        }
        Ok(requeued)
    }

    /// Returns the queue that dead-lettered a message. One that was published by hand counts as this server's.
    fn source_of(&self, letter: &Delivery) -> String {
        match letter.properties.headers().as_ref().and_then(|headers| headers.inner().get(FROM_QUEUE)) {
            Some(AMQPValue::LongString(queue)) => queue.to_string(),
            Some(_) | None => self.broker.queue().to_owned(),
        }
    }

    /// Acknowledges a message once a copy is confirmed, so a crash causes at worst a duplicate. A message that was not
    /// moved is copied to the back of `from`, because a nack would count towards the delivery limit.
    async fn settle(&self, from: &str, letter: Delivery, is_moved: bool) -> Result<(), BrokerError> {
        if !is_moved && !self.publish(from, &letter.data, letter.properties).await? {
            return Err(failed(MOVING, io::Error::other(format!("the queue {from} is full or missing"))));
        }
        request(MOVING, letter.acker.ack(BasicAckOptions::default())).await.map(drop)
    }

    async fn depth(&self, queue: &str) -> Result<u32, BrokerError> {
        Ok(topology::query(&self.channel, queue.into()).await?.message_count())
    }

    async fn get(&self, queue: &str) -> Result<Option<Delivery>, BrokerError> {
        let message = request(MOVING, self.channel.basic_get(queue.into(), BasicGetOptions::default())).await?;
        Ok(message.map(|message| message.delivery))
    }

    /// Returns `false` if `queue` is full or does not exist.
    async fn publish(&self, queue: &str, body: &[u8], properties: BasicProperties) -> Result<bool, BrokerError> {
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let publishing = self.channel.basic_publish(ShortString::default(), queue.into(), options, body, properties);
        let confirmation = request(MOVING, async { publishing.await?.await }).await?;
        Ok(matches!(confirmation, Confirmation::Ack(None)))
    }
}
