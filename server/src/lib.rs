//! The `grapevine` binary: command line, configuration, and the [`commands`] that connect the library crates.

pub mod assets;
pub mod backup;
pub mod cli;
pub mod commands;
mod compat;
pub mod config;
pub mod fsck;
pub mod init;
pub mod logging;
pub mod output;

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{commands as app, compat::*, logging as telemetry};
