//! Sans-I/O logic for replicating file content (blobs).
//!
//! A blob is split into chunks ([`chunker`]) whose hashes are listed in a [`manifest`] (see [`manifest_builder`] and [`scanner`]),
//! so each chunk can be verified on arrival from any peer. [`fetch`] schedules the requests.
//!
//! This module is independent of [`crate::gossip`], which replicates metadata. A driver owns the files and sockets.

pub mod bitset;
pub mod block_patch;
pub mod blocks;
pub mod chunker;
pub mod fetch;
pub mod io;
pub mod manifest;
pub mod manifest_builder;
pub mod moved;
pub mod patch;
pub mod rechunker;
pub mod scanner;
pub mod sent_chunks;
pub mod sharing;
pub mod swarm;
pub mod tree_index;
