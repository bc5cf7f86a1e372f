//! The rules and formats of rollouts, status reports and notifications. Like `shared`, it does no I/O and runs in the
//! browser too. It changes more often, so the crates below `storage` do not depend on it.
#![warn(clippy::float_arithmetic)]
#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))]

pub mod demo;
pub mod notify;
pub mod publish_rules;
pub mod rollout;
pub mod trace;
pub mod wire;
