//! Grapevine's sans-I/O core: identifiers, wire formats, the gossip and transfer protocols, and the simulator. Callers
//! supply time, input and randomness, so all behaviour is deterministic.
//!
//! Suggested reading order: [`ids`], [`wire`], [`gossip`], [`content`], [`sim`].
#![warn(clippy::float_arithmetic)]
#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))]

pub mod backoff;
pub mod content;
pub mod format;
pub mod gossip;
pub mod hybrid_clock;
pub mod ids;
pub mod rng;
pub mod sim;
pub mod time;
pub mod wire;
