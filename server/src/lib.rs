//! The `grapevine` binary: command line, configuration, and the [`commands`] that connect the library crates.

pub mod args;
pub mod assets;
pub mod backup;
pub mod commands;
pub mod config;
mod fsck;
pub mod init;
pub mod logging;
pub mod output;
