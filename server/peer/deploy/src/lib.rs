//! Puts replicated files to use on a machine: exports them as plain files, deploys them as releases, and runs hooks.
//!
//! `grapevine_p2p` feeds it a peer's events.

pub mod deploy;
pub mod export;
pub mod hook;
pub mod results;
mod root;
mod stored_blob;
