//! Gossip driver, blob transfer and status reports.

mod deploy_feed;
pub mod fault_injection;
mod fleet_feed;
pub mod peer;
pub mod repair;
pub mod resigning;
pub mod supervisor;
pub mod transfer;
