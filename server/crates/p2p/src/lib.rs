//! Gossip driver, blob transfer and status reports.

mod deploy_feed;
pub mod fault_injection;
mod fleet_feed;
pub mod peer;
pub mod repair;
pub mod resigning;
pub mod supervisor;
pub mod transfer;

pub use grapevine_deploy::deploy;

/// Exports replicated files to an ordinary directory.
pub mod export {
    pub use grapevine_deploy::export::{ExportConfig, ExportError, Exporter, STATE_FILE, check, start};
    pub use grapevine_deploy::hook;
}
