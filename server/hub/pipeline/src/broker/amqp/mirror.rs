//! Mirrors published messages to a topic exchange for third-party consumers. The mirror has its own connection and no
//! confirms, so a slow or full third-party queue cannot stall the relay. When the buffer overflows, messages are
//! dropped with a warning.

use std::convert::Infallible;
use std::fmt;
use std::future::{Future, pending};
use std::pin::Pin;

use grapevine_base::error_chain::explain;
use grapevine_base::log_throttle::LogThrottle;
use lapin::options::BasicPublishOptions;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::broker::amqp::message::{properties, routing_key};
use crate::broker::amqp::topology::FILES_EXCHANGE;
use crate::broker::amqp::{Amqp, request};
use crate::broker::{BrokerError, Message, RECONNECT_BACKOFF, WINDOW};

/// Maximum messages waiting to be mirrored, enough to absorb a short stall.
const CAPACITY: usize = 4 * WINDOW;

/// Mirrors messages to the topic exchange. Makes progress only while [`Mirror::run`] is polled.
pub(super) struct Mirror {
    waiting: mpsc::Sender<Message>,
    sending: Pin<Box<dyn Future<Output = Infallible> + Send>>,
    outage: LogThrottle,
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").field("capacity", &self.waiting.capacity()).finish_non_exhaustive()
    }
}

impl Mirror {
    pub(super) fn new(broker: Amqp) -> Self {
        let (waiting, messages) = mpsc::channel(CAPACITY);
        Self { waiting, sending: Box::pin(send(broker, messages)), outage: LogThrottle::default() }
    }

    /// Queues `message` for mirroring, or drops it if the buffer is full.
    pub(super) fn add(&mut self, message: Message) {
        if self.waiting.try_send(message).is_ok() {
            if let Some(line) = self.outage.over(Instant::now()) {
                info!("[Broker] mirroring to {FILES_EXCHANGE} resumed {line}");
            }
        } else if let Some(line) = self.outage.failed(&format!("buffer is full ({CAPACITY} messages)"), Instant::now())
        {
            warn!(
                "[Broker] dropping events mirrored to {FILES_EXCHANGE} because a bound queue is not accepting them: {line}"
            );
        }
    }

    /// Sends queued messages and never returns. Cancel safe.
    pub(super) async fn run(&mut self) -> Infallible {
        (&mut self.sending).await
    }
}

async fn send(broker: Amqp, mut messages: mpsc::Receiver<Message>) -> Infallible {
    let mut outage = LogThrottle::default();
    loop {
        let Err(error) = send_on_one_connection(&broker, &mut messages).await;
        if let Some(line) = outage.failed(&explain(&error), Instant::now()) {
            warn!("[Broker] failed to mirror events to {FILES_EXCHANGE}: {line}");
        }
        sleep(RECONNECT_BACKOFF.longest).await;
    }
}

async fn send_on_one_connection(
    broker: &Amqp,
    messages: &mut mpsc::Receiver<Message>,
) -> Result<Infallible, BrokerError> {
    let (_connection, channel) = broker.connect("grapevine copies").await?;
    loop {
        // The sender is only dropped together with this future.
        let Some(message) = messages.recv().await else { pending().await };
        let key = routing_key(&message)?;
        let properties = properties(&message, key.clone());
        let sending = channel.basic_publish(
            FILES_EXCHANGE.into(),
            key,
            BasicPublishOptions::default(),
            &message.body,
            properties,
        );
        // The channel is not in confirm mode, so there is no confirm to await.
        drop(request("publishing a mirrored event", sending).await?);
    }
}
