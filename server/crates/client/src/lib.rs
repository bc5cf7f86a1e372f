//! REST and WebSocket client for the command line.

pub mod endpoint;
pub mod republish;
pub mod request;
pub mod trace;
pub mod watch;
