//! Owns the way of a committed change from the outbox to the overlay. [`services`] starts the tasks.
//!
//! 1. [`relay`] publishes the outbox rows in order, and deletes each once it is confirmed.
//! 2. A [`broker`], embedded or RabbitMQ, keeps the messages.
//! 3. [`bridge`] submits each to a peer, and acknowledges it once the peer has stored it.
//!
//! [`outbox_depth`] and [`queue_monitor`] report the backlog of the first two steps.

pub mod bridge;
pub mod broker;
mod message_body;
pub mod outbox_depth;
pub mod queue_monitor;
pub mod relay;
pub mod services;
