//! Puts replicated files to use on a machine: exports them as plain files, deploys them as releases, and runs hooks.
//!
//! This crate is internal. Its released items have stable paths in `grapevine_p2p`, which feeds it a peer's events.
#![doc(hidden)]

pub mod deploy;
pub mod export;
pub mod hook;
pub mod results;
mod root;
mod stored_blob;
