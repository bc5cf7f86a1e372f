//! Task tracking, clock, identity key and event bus.

pub mod clock;
pub mod deadline;
pub mod error_chain;
pub mod events;
pub mod file_watch;
pub mod flag_values;
pub mod identity;
pub mod log_lines;
pub mod log_throttle;
pub mod name_filter;
pub mod names;
pub mod paths;
pub mod pem;
pub mod private_file;
pub mod rlimit;
pub mod run_as;
pub mod secret;
pub mod shutdown;
pub mod text;
pub mod unicode;
