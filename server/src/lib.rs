//! The parts of the `grapevine` binary. Parts don't import each other; [`commands`] joins them.

pub mod accounts;
pub mod assets;
pub mod bench;
pub mod bridge;
pub mod broker;
pub mod call;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod commands;
pub mod concurrency;
pub mod config;
pub mod connection;
pub mod contents;
pub mod db;
pub mod deadline;
pub mod dial;
pub mod error_chain;
pub mod export;
pub mod fault_injection;
pub mod flag_values;
pub mod follow;
pub mod front;
pub mod fsck;
pub mod gauge;
pub mod http;
pub mod hub;
pub mod log_lines;
pub mod logging;
pub mod lookout;
pub mod mender;
pub mod open_files;
pub mod outage;
pub mod output;
pub mod paths;
pub mod peer;
pub mod private_file;
pub mod relay;
pub mod republish;
pub mod shutdown;
pub mod simulate;
pub mod site;
pub mod store;
pub mod swarm;
pub mod tally;
pub mod tls;
pub mod transfer;
pub mod wall;
pub mod watch;
pub mod way;

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{commands as app, logging as telemetry};
