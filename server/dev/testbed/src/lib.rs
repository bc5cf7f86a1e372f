//! Owns the fixtures for tests and benchmarks: `grapevine` processes, private servers and a proxy, all on loopback.
//! Every failure panics.
//!
//! 1. [`prerequisites`] finds the programs that a test needs, and [`ports`] reserves its ports.
//! 2. [`fleet`] starts a server and its machines, each a [`process`].
//! 3. The test calls them through [`client`], and polls with [`wait`]. Dropping a fixture stops its processes.
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::missing_panics_doc,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "test support"
)]

pub mod client;
pub mod deployment;
pub mod fleet;
pub mod hooks;
pub mod leftovers;
pub mod machine;
pub mod nginx;
pub mod node;
pub mod pgbouncer;
pub mod ports;
pub mod postgres;
pub mod prerequisites;
pub mod process;
pub mod process_group;
pub mod proxy;
pub mod rabbit;
pub mod seaweed;
mod test_run;
pub mod wait;
