//! Owns what a machine does with the files that it has received. It knows nothing of the network.
//!
//! 1. `grapevine_p2p` feeds it a peer's catalogue entries and stored blobs.
//! 2. [`export`] writes them as plain files, or [`deploy`] unpacks, checks and activates them as releases.
//! 3. [`hook`] runs the user's commands for both.
//! 4. [`results`] passes each outcome back to the peer, which reports it.

pub mod deploy;
pub mod export;
pub mod hook;
pub mod results;
mod root;
mod stored_blob;
