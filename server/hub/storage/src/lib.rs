//! Catalogue, outbox, blobs and accounts.
#![expect(clippy::missing_errors_doc, reason = "any query can fail on a database error; other errors are documented")]

pub mod accounts;
pub mod blobs;
pub mod database;
pub mod installation;
pub mod sql;
pub mod store;
