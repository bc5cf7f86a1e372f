//! REST and WebSocket client for the command line.

mod address;
pub mod client;
pub mod deployed;
mod duplicates;
pub mod endpoint;
pub mod error;
pub mod facts;
pub mod machines;
mod progress;
pub mod publish;
pub mod push_request;
mod report;
mod retry;
pub mod rollout;
pub mod services;
pub mod status;
mod terminal;
pub mod trace;
pub mod wait;
pub mod watch;
