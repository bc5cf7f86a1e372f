//! The `grapevine` binary. Owns the command line and the wiring of the other crates, and `fsck` and [`backup`], which
//! work on a whole data directory.
//!
//! 1. [`args`] declares the commands, and [`config`] merges their flags, variables and configuration file.
//! 2. [`logging`] is set up.
//! 3. [`commands`] runs one command. `serve` and `peer` start their components there, and stop them on a signal.

pub mod args;
pub mod assets;
pub mod backup;
pub mod commands;
pub mod config;
mod fsck;
pub mod init;
pub mod logging;
pub mod output;
