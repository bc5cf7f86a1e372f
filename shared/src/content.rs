//! Sans-I/O logic for replicating file content (blobs).
//!
//! A blob is split into chunks ([`cut`]) whose hashes are listed in a [`manifest`] (see [`builder`] and [`scanner`]),
//! so each chunk can be verified on arrival from any peer. [`fetch`] schedules the requests.
//!
//! This module is independent of [`crate::gossip`], which replicates metadata. A driver owns the files and sockets.

pub mod bits;
pub mod builder;
pub mod cut;
pub mod fetch;
pub mod io;
pub mod leaves;
pub mod manifest;
pub mod scanner;
