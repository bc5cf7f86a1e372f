//! Packs directories into the format of [`shared::wire::directory`] and unpacks them. All functions block.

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
