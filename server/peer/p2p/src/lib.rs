//! Gossip driver, blob transfer and status reports.

mod deploy_feed;
pub mod fault_injection;
pub mod host;
pub mod peer;
pub mod transfer;
