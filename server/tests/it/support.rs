//! Fixtures and utilities shared by the integration tests.

pub(crate) mod app;
pub(crate) mod browser;
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod fleet;
pub(crate) mod network;
pub(crate) mod nginx;
pub(crate) mod peer_client;
pub(crate) mod process;
pub(crate) mod rabbit;
pub(crate) mod raw_http;
pub(crate) mod recorder;
pub(crate) mod rerun;
pub(crate) mod unshare;

pub(crate) use grapevine_testbed::ports;
