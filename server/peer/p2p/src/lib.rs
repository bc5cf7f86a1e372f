//! Owns a running peer: the sockets, timers and files around the state machines of [`shared`].
//!
//! 1. [`peer`] loads the peer's state, and gossips about file versions.
//! 2. [`transfer`] downloads the blobs of those versions, and serves them to other peers.
//! 3. `deploy_feed` passes both to `grapevine_deploy`.
//! 4. `peer::status` reports the results to a server, and receives its grants.
//!
//! A peer inside a server's process reaches that server through [`host`], and obeys [`fault_injection`].

mod deploy_feed;
pub mod fault_injection;
pub mod host;
pub mod peer;
pub mod transfer;
