//! The message broker interface. [`embedded`] runs in-process and [`amqp`] uses RabbitMQ; one test suite checks both
//! against this contract.
//!
//! A message reported as [`Outcome::Taken`] is delivered at least once, even if either side crashes. Each delivery is
//! acknowledged, rejected, or redelivered after its consumer disconnects. Messages may be reordered or duplicated, so
//! consumers deduplicate by ID.

use std::error::Error;
use std::future::Future;
use std::time::Duration;

use shared::backoff::Backoff;
use uuid::Uuid;

pub mod amqp;
pub mod embedded;

/// Backoff used by the relay and the bridge when reconnecting to the broker.
pub(crate) const RECONNECT_BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(2) };
/// Maximum messages in flight per publisher. Measured with RabbitMQ, 256 matches the throughput of unconfirmed
/// publishing.
pub const WINDOW: usize = 256;
/// Maximum unacknowledged deliveries per consumer. Measured RabbitMQ throughput barely improves beyond this.
pub const PREFETCH: u16 = 64;
/// Redeliveries allowed before a message is dead-lettered. RabbitMQ also counts consumer disconnects, so this must be
/// well above the number of restarts that one message may see.
pub const REDELIVERY_LIMIT: u32 = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Unique ID, unchanged across retries.
    pub id: Uuid,
    /// The event type, such as `file.uploaded`.
    pub routing_key: String,
    /// The JSON of a [`FileEvent`](shared::wire::queue::FileEvent), with its signature if any.
    pub body: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Queued in memory only. The sender must retain the message until it is [`Outcome::Taken`].
    Held,
    /// Persisted by the broker or acknowledged by the consumer. The sender may discard the message.
    Taken,
    /// Permanently rejected by a consumer, which has already reported the given reason.
    Rejected(String),
    /// Dead-lettered after exceeding the redelivery limit.
    DeadLettered(String),
    /// Refused by the broker for the given reason. The sender should retry later with the same publisher.
    NotTaken(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The message ID. Derived from the body if the message had no valid one.
    pub id: Uuid,
    /// The unvalidated payload.
    pub body: Vec<u8>,
    /// Delivery tag to pass to [`Deliveries::ack`] or [`Deliveries::reject`].
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
}

/// A broker failure. The publisher or consumer that returned it is unusable and must be replaced.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The broker URL is invalid. The message omits the URL because it may contain a password.
    #[error("invalid AMQP URL: {0}")]
    Url(String),
    #[error("queue name must be 1 to 255 bytes long")]
    QueueName,
    /// A queue or exchange already exists with different settings.
    #[error(
        "{what} already exists with different settings ({reason}); if it is no longer needed, remove it with \
         {removed_by}, or choose another queue with --queue"
    )]
    Taken {
        /// The conflicting queue or exchange.
        what: String,
        /// RabbitMQ's error text.
        reason: String,
        /// The command or tool that removes the queue or exchange.
        removed_by: String,
    },
    /// The connection failed or the broker refused an operation.
    #[error("{doing} failed")]
    Failed {
        /// The failed operation, such as "publishing".
        doing: &'static str,
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("{doing} timed out")]
    TimedOut {
        /// The operation that timed out, such as "publishing".
        doing: &'static str,
    },
    /// The queue was deleted while the connection was still open.
    #[error("the broker cancelled the subscription because the queue was deleted")]
    Cancelled,
    #[error("the broker closed the connection")]
    Closed,
    /// A node responds, but the queue does not.
    #[error(
        "RabbitMQ is running, but the queue {queue} has lost quorum or is overloaded; start a majority of its nodes \
         (see `rabbitmq-queues quorum_status {queue}`)"
    )]
    NoQuorum { queue: String },
}

/// A message broker. Clones refer to the same broker. There is no automatic reconnection: after an error, create a new
/// publisher or consumer.
pub trait Broker: Clone + Send + Sync + 'static {
    type Publisher: Publisher + 'static;
    type Deliveries: Deliveries + 'static;

    /// Describes the broker for log messages.
    fn place(&self) -> String;

    fn publisher(&self) -> impl Future<Output = Result<Self::Publisher, BrokerError>> + Send;

    /// Connects a consumer with a limit of [`PREFETCH`] unacknowledged messages. Dropping it requeues them.
    fn subscribe(&self) -> impl Future<Output = Result<Self::Deliveries, BrokerError>> + Send;

    /// Returns the number of messages waiting for a consumer.
    fn waiting(&self) -> impl Future<Output = Result<u64, BrokerError>> + Send;

    fn dead_letters(&self) -> impl Future<Output = Result<u64, BrokerError>> + Send;
}

pub trait Publisher: Send {
    /// Publishes `messages`. The caller keeps at most [`WINDOW`] messages unsettled.
    fn send(&mut self, messages: Vec<Message>) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// Waits for the next outcomes. A message may report [`Outcome::Held`] before its final outcome. With nothing in
    /// flight, waits until the connection fails. Cancel safe.
    fn settled(&mut self) -> impl Future<Output = Result<Vec<(Uuid, Outcome)>, BrokerError>> + Send;
}

/// A consumer's subscription to the broker.
pub trait Deliveries: Send {
    /// Waits for the next message. None arrives while [`PREFETCH`] are unacknowledged. Cancel safe.
    fn next(&mut self) -> impl Future<Output = Result<Delivery, BrokerError>> + Send;

    /// Acknowledges a delivery, so that the broker can discard the message.
    fn ack(&mut self, tag: u64) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// Returns a message to the queue, for another consumer. That counts towards [`REDELIVERY_LIMIT`].
    fn requeue(&mut self, tag: u64) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// Dead-letters a message that cannot be processed.
    fn reject(&mut self, tag: u64, reason: &str) -> impl Future<Output = Result<(), BrokerError>> + Send;
}
