//! Catalogue, outbox, blobs and accounts.

pub mod accounts;
pub mod blobs;
pub mod database;
pub mod installation;
mod released;
pub mod sql;
pub mod sqlite;
pub mod store;
