//! The dashboard's views and panels. Each owns its data and API requests.

pub mod concurrency;
pub(crate) mod demo;
pub mod faults;
pub mod file;
pub mod files;
pub mod header;
pub mod inspector;
pub mod lessons;
pub mod live;
pub(crate) mod live_commands;
mod local_peers;
pub mod machines;
pub mod network;
pub(crate) mod publish;
pub(crate) mod releases;
mod remedies;
pub mod requests;
mod rollback;
pub mod simulator;
pub mod time;
pub mod uploads;
