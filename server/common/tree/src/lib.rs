//! Owns the conversion between directories and the archives of [`shared::wire::directory`]. All functions block.
//!
//! 1. On a client, [`exclude`] selects the entries, and [`pack`] streams them.
//! 2. On a peer or for `pull`, [`unpack`] writes them. It copies unchanged files with [`sparse`] or [`direct`], and
//!    makes the tree durable with [`bulk_sync`].
//! 3. [`remove`] deletes a tree that is no longer needed.

pub mod attributes;
pub mod bulk_sync;
pub mod clones;
pub mod direct;
mod error;
pub mod exclude;
pub mod pack;
pub mod remove;
pub mod sparse;
pub mod unpack;
pub mod writable;

pub use self::error::TreeError;

#[cfg(test)]
mod git_tests;
#[cfg(test)]
mod tests;
