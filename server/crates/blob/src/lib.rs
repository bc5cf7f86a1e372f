//! Reads and stores blobs, for servers and peers alike. Internal. All functions block.
//!
//! A *plain* blob is the file `HASH`. A *layered* blob is the directory `HASH.layers`, which has its layout and a hard
//! link to each of its packs. Packs never change, and the file system frees one when the last blob that links to it is
//! deleted, so no index of references is needed. A plain blob is a valid pack.

#![doc(hidden)]

mod blob;
pub mod digest;
pub mod directory;
mod download;
pub mod sharing;
mod verification;

pub use self::blob::{Blob, Reader};
pub use self::download::Download;

#[cfg(test)]
mod tests;
