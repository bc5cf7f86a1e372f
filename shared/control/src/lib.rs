//! Owns the rules and formats of rollouts, status reports and notifications. Like `shared`, it does no I/O and runs in
//! the browser too. It changes more often, so the crates in `server/common` do not depend on it.
//!
//! 1. A client checks a publication with [`publish_rules`] and [`secrets`].
//! 2. The server and each machine step their side of a [`rollout`], and exchange the messages of [`wire`].
//! 3. [`notify`] decides which results are worth a message, and [`trace`] describes the delivery. [`output`] keeps
//!    what commands have printed from those who may not read it.
#![warn(clippy::float_arithmetic)]
#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))]

pub mod demo;
pub mod notify;
pub mod output;
pub mod publish_rules;
pub mod rollout;
pub mod secrets;
pub mod trace;
pub mod wire;
