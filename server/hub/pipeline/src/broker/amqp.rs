//! The RabbitMQ broker, built on lapin.
//!
//! lapin's automatic recovery is off because it hangs after its last retry. Any error ends the connection, and the
//! caller reconnects. Publishers and consumers use separate connections, because RabbitMQ stops reading from publishers
//! when memory is low. Every request has a timeout.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grapevine_net::tls::Trust;
use lapin::options::{BasicConsumeOptions, BasicQosOptions, ConfirmSelectOptions};
use lapin::types::{FieldTable, ShortString};
use lapin::uri::AMQPUri;
use lapin::{BasicProperties, Channel, ConnectionProperties};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use uuid::{Builder, Uuid};

use crate::broker::amqp::dead_letters::DeadLetters;
use crate::broker::amqp::deliveries::{AmqpDeliveries, subscribe_briefly};
use crate::broker::amqp::inspector::Inspector;
use crate::broker::amqp::nodes::Nodes;
pub use crate::broker::amqp::nodes::split_urls;
use crate::broker::amqp::publisher::AmqpPublisher;
use crate::broker::amqp::transport::Connection;
use crate::broker::{Broker, BrokerError, PREFETCH};

mod dead_letters;
pub mod deliveries;
pub mod inspector;
mod message;
mod mirror;
mod nodes;
pub mod publisher;
mod sort_backoff;
mod topology;
mod transport;

pub const DEFAULT_QUEUE: &str = "grapevine.bridge";
/// Queue in which earlier releases collected unroutable messages.
pub const LEGACY_UNROUTED: &str = topology::LEGACY_UNROUTED;

const CONNECTING: &str = "connecting to the broker";
const SUBSCRIBING: &str = "subscribing";
/// Timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one broker response. Confirms were measured at up to 130 ms with a full window.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a node to show that it is responsive although a queue is not.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connection settings for a RabbitMQ server or cluster and its bridge queue.
#[derive(Clone)]
pub struct Amqp {
    nodes: Arc<Nodes>,
    queue: ShortString,
    /// Trusted CA certificates. Required for `amqps`.
    trust: Option<Trust>,
    /// The reason for the active resource alarm, if any.
    alarm: Arc<watch::Sender<Option<String>>>,
    /// Shared by all connections, because a failure replaces the connection.
    sort_backoff: Arc<Mutex<sort_backoff::SortBackoff>>,
    /// Whether the queue has lost quorum since the last subscription.
    lost_quorum: Arc<AtomicBool>,
}

impl fmt::Debug for Amqp {
    /// Formats the broker settings without the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Amqp({}, {})", self.nodes.address(), self.queue)
    }
}

impl Amqp {
    /// Configures a broker without connecting. The publisher and the consumer must use the same queue. `url`
    /// may list several nodes of one cluster, separated by commas.
    ///
    /// # Errors
    /// Fails if `url` or `queue` is invalid.
    pub fn new(url: &str, queue: &str) -> Result<Self, BrokerError> {
        let nodes = Arc::new(Nodes::parse(url)?);
        match ShortString::try_new(queue) {
            Ok(queue) if !queue.as_str().is_empty() => {
                let alarm = Arc::new(watch::Sender::new(None));
                Ok(Self { nodes, queue, trust: None, alarm, sort_backoff: Arc::default(), lost_quorum: Arc::default() })
            }
            Ok(_) | Err(_) => Err(BrokerError::QueueName),
        }
    }

    /// Sets the trusted CA certificates, which `amqps` URLs require.
    #[must_use]
    pub fn with_trust(self, trust: Trust) -> Self {
        Self { trust: Some(trust), ..self }
    }

    pub fn is_encrypted(&self) -> bool {
        self.nodes.any_uses_tls()
    }

    /// Watches the reason why RabbitMQ is blocking publishers (low memory or disk), if it is.
    pub(crate) fn alarm(&self) -> watch::Receiver<Option<String>> {
        self.alarm.subscribe()
    }

    pub(crate) fn queue(&self) -> &str {
        self.queue.as_str()
    }

    /// Returns the `rabbitmqctl` command that deletes `queue`.
    pub(crate) fn removal(&self, queue: &str) -> String {
        topology::delete_command(queue, self.nodes.vhost())
    }

    /// Opens a connection for querying queue depths.
    ///
    /// # Errors
    /// Fails if the broker is unreachable.
    pub(crate) async fn inspector(&self) -> Result<Inspector, BrokerError> {
        let (connection, channel) = self.connect("grapevine inspection").await?;
        let dead_letters = Box::pin(DeadLetters::open(&connection, self)).await?;
        let mut inspector = Inspector::new(connection, channel, self.queue.clone(), dead_letters);
        inspector.sort_dead_letters().await?;
        Ok(inspector)
    }

    /// Moves this queue's dead letters back to it and returns the count. Messages that still cannot be forwarded are
    /// dead-lettered again.
    ///
    /// # Errors
    /// Fails if the broker is unreachable or the queue refuses a message, which then remains a dead letter.
    pub async fn requeue(&self) -> Result<u64, BrokerError> {
        let (connection, _channel) = self.connect("grapevine requeue").await?;
        Box::pin(async { DeadLetters::open(&connection, self).await?.requeue().await }).await
    }

    async fn connect(&self, name: &str) -> Result<(Connection, Channel), BrokerError> {
        Ok(self.connect_any(name).await?.1)
    }

    /// Tries each node in turn. Returns the index of the first that works, with its connection.
    async fn connect_any(&self, name: &str) -> Result<(usize, (Connection, Channel)), BrokerError> {
        let mut failure = BrokerError::Closed;
        for (node, uri) in self.nodes.in_order() {
            match self.connect_node(uri, name).await {
                Ok(connected) => {
                    self.nodes.prefer(node);
                    return Ok((node, connected));
                }
                // The error of a running node explains more than that of a stopped one.
                Err(BrokerError::Failed { doing: CONNECTING, .. } | BrokerError::TimedOut { doing: CONNECTING })
                    if !matches!(failure, BrokerError::Closed) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Connects, declares the topology and opens a channel.
    async fn connect_node(&self, uri: &AMQPUri, name: &str) -> Result<(Connection, Channel), BrokerError> {
        let properties = ConnectionProperties::default().with_connection_name(name.into());
        // The connect and declare futures are large; box them to keep callers' futures small.
        let connecting = Box::pin(transport::connect(uri.clone(), self.trust.as_ref(), properties));
        let connection = with_timeout(CONNECT_TIMEOUT, CONNECTING, connecting).await?;
        if let Err(error) = Box::pin(topology::declare(&connection, &self.queue, &uri.vhost)).await {
            return Err(self.diagnose(&connection, error).await);
        }
        let channel = request(CONNECTING, connection.create_channel()).await?;
        Ok((connection, channel))
    }

    /// Makes the next connection go to another node, because this one may be hung, or cut off from the majority of its
    /// cluster. Returns the cause of `error`.
    async fn leave_node(&self, node: usize, connection: &Connection, error: BrokerError) -> BrokerError {
        self.nodes.prefer(node + 1);
        self.diagnose(connection, error).await
    }

    /// Attributes a timeout to lost quorum if the node still responds to requests that involve no queue.
    async fn diagnose(&self, connection: &Connection, error: BrokerError) -> BrokerError {
        let probe = async || with_timeout(PROBE_TIMEOUT, CONNECTING, connection.create_channel()).await.is_ok();
        if matches!(error, BrokerError::TimedOut { .. }) && probe().await {
            self.lost_quorum.store(true, Ordering::Relaxed);
            return BrokerError::NoQuorum { queue: self.queue.to_string() };
        }
        error
    }
}

impl Broker for Amqp {
    type Publisher = AmqpPublisher;
    type Deliveries = AmqpDeliveries;

    fn place(&self) -> String {
        format!("RabbitMQ at {}", self.nodes.address())
    }

    async fn publisher(&self) -> Result<AmqpPublisher, BrokerError> {
        let (node, (connection, channel)) = self.connect_any("grapevine relay").await?;
        enable_confirms(&channel).await?;
        Ok(AmqpPublisher::new(self.clone(), node, connection, channel))
    }

    async fn subscribe(&self) -> Result<AmqpDeliveries, BrokerError> {
        let (node, (connection, channel)) = self.connect_any("grapevine bridge").await?;
        // RabbitMQ completes an abandoned subscription when the majority returns. Each message that it gets loses one
        // of its deliveries, and a brief one gets at most one.
        if self.lost_quorum.load(Ordering::Relaxed)
            && let Err(error) = subscribe_briefly(self, &connection).await
        {
            return Err(self.leave_node(node, &connection, error).await);
        }
        let prefetching = channel.basic_qos(PREFETCH, BasicQosOptions::default());
        request("setting the prefetch limit", prefetching).await?;
        let options = BasicConsumeOptions::default();
        let consuming = channel.basic_consume(self.queue.clone(), "".into(), options, FieldTable::default());
        let consumer = match request(SUBSCRIBING, consuming).await {
            Ok(consumer) => consumer,
            Err(error) => return Err(self.leave_node(node, &connection, error).await),
        };
        self.lost_quorum.store(false, Ordering::Relaxed);
        Ok(AmqpDeliveries::new(self.clone(), node, connection, consumer))
    }

    async fn waiting(&self) -> Result<u64, BrokerError> {
        // Bridges call this. They must not open an inspector, which would move the dead letters.
        let (_connection, channel) = self.connect("grapevine inspection").await?;
        Ok(inspector::depth(&channel, self.queue.clone()).await?.messages)
    }

    async fn dead_letters(&self) -> Result<u64, BrokerError> {
        Ok(self.inspector().await?.depths().await?.dead_letters)
    }
}

async fn enable_confirms(channel: &Channel) -> Result<(), BrokerError> {
    request("enabling publisher confirms", channel.confirm_select(ConfirmSelectOptions::default())).await
}

fn parse_message_id(properties: &BasicProperties) -> Option<Uuid> {
    properties.message_id().as_ref()?.as_str().parse().ok()
}

/// Derives a message ID from the body, so that duplicates without an ID are still detected.
fn id_of_body(body: &[u8]) -> Uuid {
    let [bytes @ .., _, _, _, _, _, _, _, _, _, _, _, _, _, _, _, _] = *blake3::hash(body).as_bytes();
    Builder::from_custom_bytes(bytes).into_uuid()
}

async fn request<T>(
    doing: &'static str,
    work: impl Future<Output = Result<T, lapin::Error>>,
) -> Result<T, BrokerError> {
    with_timeout(RESPONSE_TIMEOUT, doing, work).await
}

async fn with_timeout<T>(
    limit: Duration,
    doing: &'static str,
    work: impl Future<Output = Result<T, lapin::Error>>,
) -> Result<T, BrokerError> {
    match timeout(limit, work).await {
        Ok(done) => done.map_err(|error| failed(doing, error)),
        Err(_elapsed) => Err(BrokerError::TimedOut { doing }),
    }
}

fn failed(doing: &'static str, error: impl Error + Send + Sync + 'static) -> BrokerError {
    BrokerError::Failed { doing, source: Box::new(error) }
}
