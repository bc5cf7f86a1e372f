//! Queries RabbitMQ queue depths over a dedicated connection.

use lapin::Channel;
use lapin::types::ShortString;

use crate::broker::BrokerError;
use crate::broker::amqp::dead_letters::DeadLetters;
use crate::broker::amqp::request;
use crate::broker::amqp::topology::{self, NOT_FOUND, QUERYING, refusal};
use crate::broker::amqp::transport::Connection;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Depth {
    /// Ready messages, excluding unacknowledged deliveries.
    pub messages: u64,
    pub consumers: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Depths {
    pub bridge: Depth,
    pub dead_letters: u64,
}

/// Queries queue depths. Must be replaced after any error.
pub struct Inspector {
    connection: Connection,
    channel: Channel,
    queue: ShortString,
    dead_letters: DeadLetters,
}

impl std::fmt::Debug for Inspector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inspector").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl Inspector {
    pub(super) fn new(connection: Connection, channel: Channel, queue: ShortString, dead_letters: DeadLetters) -> Self {
        Self { connection, channel, queue, dead_letters }
    }

    pub(crate) fn dead_letter_queue(&self) -> &str {
        self.dead_letters.queue().as_str()
    }

    /// Collects new dead letters, so that [`Self::depths`] counts them.
    pub(crate) async fn sort_dead_letters(&mut self) -> Result<(), BrokerError> {
        Box::pin(self.dead_letters.sort_unless_suspended()).await
    }

    /// Returns the depths of the bridge queue and the dead-letter queue.
    ///
    /// # Errors
    /// Fails if the broker is unreachable or a queue is missing. Reconnecting declares it again.
    pub(crate) async fn depths(&self) -> Result<Depths, BrokerError> {
        let bridge = self.query(self.queue.clone()).await?;
        let dead_letters = self.query(self.dead_letters.queue().clone()).await?.messages;
        Ok(Depths { bridge, dead_letters })
    }

    /// Returns the depth of `queue`, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the broker is unreachable.
    pub(crate) async fn depth(&mut self, queue: &str) -> Result<Option<Depth>, BrokerError> {
        match self.query(queue.into()).await {
            Ok(depth) => Ok(Some(depth)),
            Err(error) if refusal(&error).is_some_and(|(code, _)| code == NOT_FOUND) => {
                self.channel = request(QUERYING, self.connection.create_channel()).await?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn query(&self, queue: ShortString) -> Result<Depth, BrokerError> {
        depth(&self.channel, queue).await
    }
}

/// Returns the depth of an existing queue.
pub(super) async fn depth(channel: &Channel, queue: ShortString) -> Result<Depth, BrokerError> {
    let declared = topology::query(channel, queue).await?;
    Ok(Depth { messages: declared.message_count().into(), consumers: declared.consumer_count() })
}
