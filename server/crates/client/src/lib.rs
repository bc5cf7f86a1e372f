//! REST and WebSocket client for the command line.

mod address;
pub mod client;
#[doc(hidden)] // internal
pub mod deployed;
mod duplicates;
pub mod endpoint;
pub mod error;
#[doc(hidden)] // internal
pub mod facts;
pub mod machines;
mod progress;
#[doc(hidden)] // internal
pub mod proxy;
pub mod publish;
#[doc(hidden)] // internal
pub mod push_request;
mod report;
pub mod republish;
pub mod request;
#[doc(hidden)] // internal
pub mod rollout;
#[doc(hidden)] // internal
pub mod services;
pub mod status;
mod terminal;
pub mod trace;
#[doc(hidden)] // internal
pub mod wait;
pub mod watch;
