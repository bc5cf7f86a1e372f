//! Task tracking, clock, identity key and event bus.

#[doc(hidden)] // internal
pub mod blocking;
pub mod clock;
pub mod deadline;
pub mod error_chain;
pub mod events;
pub mod file_watch;
pub mod flag_values;
#[doc(hidden)] // internal
pub mod free_space;
#[doc(hidden)] // internal
pub mod hint;
pub mod identity;
pub mod log_lines;
pub mod log_throttle;
pub mod name_filter;
pub mod names;
#[doc(hidden)] // internal
pub mod os;
#[doc(hidden)] // internal
pub mod patch_savings;
pub mod paths;
pub mod pem;
pub mod private_file;
pub mod rlimit;
pub mod run_as;
pub mod secret;
pub mod shutdown;
pub mod text;
#[doc(hidden)] // internal; released as `grapevine_p2p::transfer::throttle`
pub mod throttle;
#[doc(hidden)] // internal
pub mod timers;
#[doc(hidden)] // internal; released in `grapevine_p2p::transfer`
pub mod transfer_policy;
pub mod unicode;
