//! Runs the peers inside a server's process: the origin peer, which serves the uploads, and the local peers of
//! `--peers`.
//!
//! 1. [`supervisor`] starts and stops the peers, for `serve` and for the API.
//! 2. `fleet_feed` and [`store_feed`] give them the roster and the store, behind the traits of `grapevine_p2p::host`.
//! 3. [`repair`] fetches the store's damaged blobs from peers, and [`resigning`] replaces signatures that have lost
//!    their trust.

mod fleet_feed;
pub mod repair;
pub mod resigning;
pub mod store_feed;
pub mod supervisor;
