//! Deterministic simulation of the gossip protocol. Runs the real [`crate::gossip::node::Node`] and codec in virtual
//! time, with links, disks and faults derived from one seed.
//!
//! Safety is checked after each step: file versions never decrease, and peers hold only published updates. Liveness is
//! checked once the faults end: connected peers converge on the same catalogue.

pub mod event_log;
pub mod host;
pub mod invariants;
pub mod network;
pub mod outcome;
pub mod queue;
pub mod report;
pub mod scenario;
pub mod world;
