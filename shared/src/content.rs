//! Sans-I/O logic for replicating file content (blobs).
//!
//! A blob is split into chunks ([`chunker`]) whose hashes are listed in a [`manifest`] (see [`manifest_builder`] and [`scanner`]),
//! so each chunk can be verified on arrival from any peer. [`fetch`] schedules the requests.
//!
//! This module is independent of [`crate::gossip`], which replicates metadata. A driver owns the files and sockets.

pub mod bitset;
#[doc(hidden)] // internal
pub mod block_patch;
#[doc(hidden)] // internal
pub mod blocks;
pub mod chunker;
pub mod delta;
pub mod fetch;
pub mod io;
pub mod manifest;
pub mod manifest_builder;
#[doc(hidden)] // internal
pub mod moved;
#[doc(hidden)] // internal
pub mod patch;
#[doc(hidden)] // internal
pub mod rechunker;
pub mod scanner;
pub mod sent_chunks;
#[doc(hidden)] // internal
pub mod sharing;
#[doc(hidden)] // internal
pub mod swarm;
#[doc(hidden)] // internal
pub mod tree_index;
