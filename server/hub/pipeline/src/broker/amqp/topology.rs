//! Declares the RabbitMQ exchanges and queues, and migrates the topology of earlier releases.
//!
//! ```text
//!   relay ──▶ default exchange (mandatory) ──▶ grapevine.bridge ──▶ bridge
//!     │                                          │ rejected, expired or over the delivery limit
//!     │                                          └─▶ grapevine.dlx ──▶ grapevine.dead ──▶ grapevine.dead.<queue>
//!     └─ mirror ─▶ grapevine.files (topic) ──▶ third-party queues
//! ```
//!
//! A publisher confirm only proves that *some* queue has the message. The default exchange routes to exactly one queue
//! and returns unroutable messages. If the bridge queue were fed by `grapevine.files`, a message that reached only
//! third-party queues would count as delivered.

use lapin::options::{
    ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{Channel, Connection, ErrorKind, ExchangeKind, Queue};
use tracing::{info, warn};

use crate::broker::amqp::request;
use crate::broker::{BrokerError, REDELIVERY_LIMIT};

/// Topic exchange that mirrors events for third-party consumers.
pub(super) const FILES_EXCHANGE: &str = "grapevine.files";
const ALL_FILE_EVENTS: &str = "file.#";
/// Exchange and queue in which earlier releases collected unroutable messages.
pub(super) const LEGACY_UNROUTED: &str = "grapevine.unrouted";
const DEAD_EXCHANGE: &str = "grapevine.dlx";
/// Receives the dead letters of every bridge queue in the virtual host.
pub(super) const DEAD_QUEUE: &str = "grapevine.dead";
/// RabbitMQ 4 defaults to 20 and counts each inspection of a dead letter. Version 3 lacks its "unlimited" value, -1.
const DEAD_LETTER_DELIVERY_LIMIT: i64 = 1_000_000_000;
/// Longer queue names are hashed, to leave space for the prefix and the virtual host within RabbitMQ's 255 bytes.
const MAX_SUFFIX_BYTES: usize = 128;

/// Reply codes (AMQP 0-9-1, section 1.2, "constants").
pub(super) const ACCESS_REFUSED: u16 = 403;
pub(super) const NOT_FOUND: u16 = 404;
const RESOURCE_LOCKED: u16 = 405;
const PRECONDITION_FAILED: u16 = 406;

const DECLARING: &str = "declaring exchanges and queues";
pub(super) const QUERYING: &str = "querying queue depth";

/// Declares the exchanges and queues. Idempotent, but fails with [`BrokerError::Taken`] on conflicting settings.
pub(super) async fn declare(connection: &Connection, queue: &ShortString, vhost: &str) -> Result<(), BrokerError> {
    let channel = request(DECLARING, connection.create_channel()).await?;
    declare_exchange(&channel, DEAD_EXCHANGE, ExchangeKind::Fanout).await?;
    let dead_letters = declare_queue(&channel, &DEAD_QUEUE.into(), quorum()).await;
    dead_letters
        .map_err(|error| map_conflict(error, format!("the queue {DEAD_QUEUE}"), delete_command(DEAD_QUEUE, vhost)))?;
    bind(&channel, &DEAD_QUEUE.into(), DEAD_EXCHANGE, "").await?;
    let mut arguments = quorum();
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongLongInt(REDELIVERY_LIMIT.into()));
    // At-least-once dead-lettering requires both a dead-letter exchange and `reject-publish` overflow.
    insert(&mut arguments, "x-dead-letter-exchange", DEAD_EXCHANGE);
    insert(&mut arguments, "x-dead-letter-strategy", "at-least-once");
    insert(&mut arguments, "x-overflow", "reject-publish");
    let declared = declare_queue(&channel, queue, arguments).await;
    declared
        .map_err(|error| map_conflict(error, format!("the queue {queue}"), delete_command(queue.as_str(), vhost)))?;
    match declare_exchange(&channel, FILES_EXCHANGE, ExchangeKind::Topic).await {
        // Remove the binding made by earlier releases, which would duplicate every event.
        Ok(()) => unbind(&channel, queue, FILES_EXCHANGE, ALL_FILE_EVENTS).await,
        Err(BrokerError::Taken { reason, .. }) if reason.contains("alternate-exchange") => {
            recreate_files_exchange(connection, queue).await
        }
        Err(error) => Err(error),
    }
}

/// Returns the name of the queue that stores the dead letters of `queue`.
pub(super) fn dead_letter_queue(queue: &str) -> ShortString {
    if queue.len() > MAX_SUFFIX_BYTES {
        return format!("{DEAD_QUEUE}.{}", blake3::hash(queue.as_bytes())).into();
    }
    format!("{DEAD_QUEUE}.{queue}").into()
}

pub(super) async fn declare_dead_letter_queue(
    connection: &Connection,
    name: &ShortString,
    vhost: &str,
) -> Result<(), BrokerError> {
    let channel = request(DECLARING, connection.create_channel()).await?;
    let mut arguments = quorum();
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongLongInt(DEAD_LETTER_DELIVERY_LIMIT));
    insert(&mut arguments, "x-overflow", "reject-publish");
    let declared = declare_queue(&channel, name, arguments).await;
    declared.map_err(|error| map_conflict(error, format!("the queue {name}"), delete_command(name.as_str(), vhost)))
}

/// Returns the message and consumer counts of an existing queue.
pub(super) async fn query(channel: &Channel, queue: ShortString) -> Result<Queue, BrokerError> {
    let options = QueueDeclareOptions::durable().passive();
    request(QUERYING, channel.queue_declare(queue, options, FieldTable::default())).await
}

/// Recreates `grapevine.files` without the alternate exchange that earlier releases set, since exchange arguments are
/// immutable. Skipped if third-party queues are bound. During the migration, unroutable messages go to the bridge
/// queue.
async fn recreate_files_exchange(connection: &Connection, queue: &ShortString) -> Result<(), BrokerError> {
    let channel = request(DECLARING, connection.create_channel()).await?;
    declare_exchange(&channel, LEGACY_UNROUTED, ExchangeKind::Fanout).await?;
    bind(&channel, queue, LEGACY_UNROUTED, "").await?;
    unbind(&channel, queue, FILES_EXCHANGE, ALL_FILE_EVENTS).await?;
    let unused = ExchangeDeleteOptions { if_unused: true, ..ExchangeDeleteOptions::default() };
    let deleting = request(DECLARING, channel.exchange_delete(FILES_EXCHANGE.into(), unused)).await;
    let channel = request(DECLARING, connection.create_channel()).await?;
    if deleting.is_err() {
        // Rebind so that the alternate exchange receives nothing. The bridge drops the resulting duplicates.
        bind(&channel, queue, FILES_EXCHANGE, ALL_FILE_EVENTS).await?;
        warn!(
            "[Broker] cannot migrate the legacy exchange {FILES_EXCHANGE} because other queues are bound to it; the \
             bridge will receive each change twice until the exchange is deleted"
        );
        return Ok(());
    }
    declare_exchange(&channel, FILES_EXCHANGE, ExchangeKind::Topic).await?;
    request(DECLARING, channel.exchange_delete(LEGACY_UNROUTED.into(), ExchangeDeleteOptions::default())).await?;
    info!("[Broker] recreated the legacy exchange {FILES_EXCHANGE} without an alternate exchange");
    delete_if_empty(&channel, LEGACY_UNROUTED).await
}

/// Deletes a retired queue if it is empty. Otherwise the queue monitor reports it.
async fn delete_if_empty(channel: &Channel, queue: &str) -> Result<(), BrokerError> {
    match query(channel, queue.into()).await {
        Ok(declared) if declared.message_count() == 0 => {
            let deleting = channel.queue_delete(queue.into(), QueueDeleteOptions::default());
            request(DECLARING, deleting).await.map(drop)
        }
        // Not empty, or already deleted.
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn declare_exchange(channel: &Channel, name: &str, kind: ExchangeKind) -> Result<(), BrokerError> {
    let options = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    let declared =
        request(DECLARING, channel.exchange_declare(name.into(), kind, options, FieldTable::default())).await;
    declared
        .map_err(|error| map_conflict(error, format!("the exchange {name}"), "the RabbitMQ management UI".to_owned()))
}

async fn declare_queue(channel: &Channel, name: &ShortString, arguments: FieldTable) -> Result<(), BrokerError> {
    let declaring = channel.queue_declare(name.clone(), QueueDeclareOptions::durable(), arguments);
    request(DECLARING, declaring).await.map(drop)
}

pub(super) fn delete_command(queue: &str, vhost: &str) -> String {
    let vhost_flag = if vhost == "/" { String::new() } else { format!(" --vhost {vhost}") };
    format!("`rabbitmqctl delete_queue {queue}{vhost_flag}`")
}

/// Converts a declaration conflict to [`BrokerError::Taken`] and passes other errors through.
fn map_conflict(error: BrokerError, what: String, removed_by: String) -> BrokerError {
    match refusal(&error) {
        Some((PRECONDITION_FAILED | RESOURCE_LOCKED, reason)) => BrokerError::Taken { what, reason, removed_by },
        Some(_) | None => error,
    }
}

/// Extracts the reply code and text if RabbitMQ refused an operation. A refusal closes only the channel.
pub(super) fn refusal(error: &BrokerError) -> Option<(u16, String)> {
    let BrokerError::Failed { source, .. } = error else { return None };
    match source.downcast_ref::<lapin::Error>()?.kind() {
        ErrorKind::ProtocolError(refused) => Some((refused.get_id(), refused.get_message().to_string())),
        _ => None,
    }
}

async fn bind(channel: &Channel, queue: &ShortString, exchange: &str, key: &str) -> Result<(), BrokerError> {
    let (options, none) = (QueueBindOptions::default(), FieldTable::default());
    request(DECLARING, channel.queue_bind(queue.clone(), exchange.into(), key.into(), options, none)).await
}

async fn unbind(channel: &Channel, queue: &ShortString, exchange: &str, key: &str) -> Result<(), BrokerError> {
    let none = FieldTable::default();
    request(DECLARING, channel.queue_unbind(queue.clone(), exchange.into(), key.into(), none)).await
}

fn quorum() -> FieldTable {
    let mut arguments = FieldTable::default();
    insert(&mut arguments, "x-queue-type", "quorum");
    arguments
}

fn insert(arguments: &mut FieldTable, key: &str, value: &str) {
    arguments.insert(key.into(), AMQPValue::LongString(value.into()));
}
