//! Outbox relay, message brokers and the bridge to the overlay.

pub mod bridge;
pub mod broker;
mod message_body;
pub mod outbox_depth;
pub mod queue_monitor;
pub mod relay;
pub mod services;
