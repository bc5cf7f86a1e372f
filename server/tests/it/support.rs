//! Fixtures that need the `server` crate or this test binary. The others are in `grapevine_testbed`.

pub(crate) mod app;
pub(crate) mod browser;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod network;
pub(crate) mod peer_client;
pub(crate) mod raw_http;
pub(crate) mod receiver;
pub(crate) mod rerun;
pub(crate) mod roster;
pub(crate) mod unshare;
