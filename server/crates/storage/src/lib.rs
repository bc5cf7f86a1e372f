//! Catalogue, outbox, blobs and accounts.

pub mod accounts;
pub mod blobs;
pub mod sqlite;
pub mod store;
