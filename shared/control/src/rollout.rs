//! The state machines of staged rollouts: the server's and a machine's.
//!
//! A rollout leaves the latest version of a name in place. A candidate travels only over status connections, and becomes a
//! version when its rollout is promoted.

pub mod coordinator;
pub mod gate;
pub mod last_good;
pub mod participant;

pub mod rollback;
pub mod services;
pub mod set;
mod trial;
pub mod withdrawal;
