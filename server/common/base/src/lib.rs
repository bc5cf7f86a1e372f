//! Owns the services that every process needs.
//!
//! 1. At startup, [`flag_values`], [`text`] and [`secret`] parse the input, and [`identity`] loads the process's key.
//! 2. While the process runs, [`shutdown`] owns its tasks, and [`events`] its conditions and event stream.
//! 3. On a signal, [`shutdown`] cancels the tasks and waits for them.
//!
//! The other modules are small helpers for clocks, files, names and system calls.

pub mod blocking;
pub mod clock;
pub mod deadline;
pub mod error_chain;
pub mod events;
pub mod file_watch;
pub mod flag_values;
pub mod free_space;
pub mod hint;
pub mod identity;
pub mod log_lines;
pub mod log_throttle;
pub mod name_filter;
pub mod names;
pub mod os;
pub mod patch_savings;
pub mod paths;
pub mod pem;
pub mod private_file;
pub mod rlimit;
pub mod run_as;
pub mod secret;
pub mod shutdown;
pub mod spelling;
pub mod text;
pub mod throttle;
pub mod timers;
pub mod transfer_policy;
pub mod unicode;
