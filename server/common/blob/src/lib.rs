//! Owns the format of blobs on disk, for servers and peers alike. All functions block.
//!
//! 1. A writer builds a blob, on the packs of an earlier one if it can ([`sharing`]). [`arrival`] lets others read it
//!    early.
//! 2. [`digest`] verifies it, and [`directory`] adds it. [`manifests`] caches its list of chunks.
//! 3. [`directory`] opens it as a [`Blob`] for reading. [`listing`] moves it aside if it has [`damage`].
//!
//! A *plain* blob is the file `HASH`. A *layered* blob is the directory `HASH.layers`, which has its layout and a hard
//! link to each of its packs. Packs never change, and the file system frees one when the last blob that links to it is
//! deleted, so no index of references is needed. A plain blob is a valid pack.
//!
//! On a peer, a layered blob can also have [`placed`] files, which it shares with a release.

pub mod arrival;
mod blob;
pub mod damage;
pub mod digest;
pub mod directory;
pub mod error;
pub mod listing;
pub mod manifests;
pub mod placed;
pub mod sharing;
mod verification;

pub use self::blob::{Blob, Reader};

#[cfg(test)]
mod tests;
