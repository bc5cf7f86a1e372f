//! Builds the AMQP routing key and properties of an outgoing message.

use grapevine_base::clock;
use lapin::BasicProperties;
use lapin::types::ShortString;

use crate::broker::amqp::failed;
use crate::broker::{BrokerError, Message};

/// AMQP delivery mode for persistent messages.
const PERSISTENT: u8 = 2;
pub(super) const PUBLISHING: &str = "publishing";

pub(super) fn routing_key(message: &Message) -> Result<ShortString, BrokerError> {
    ShortString::try_new(message.routing_key.as_str()).map_err(|error| failed(PUBLISHING, error))
}

pub(super) fn properties(message: &Message, key: ShortString) -> BasicProperties {
    BasicProperties::default()
        .with_delivery_mode(PERSISTENT)
        .with_message_id(message.id.to_string().into())
        .with_type(key)
        .with_app_id("grapevine".into())
        .with_content_type("application/json".into())
        .with_timestamp(clock::now_ms() / 1000)
}
