//! Owns what a server stores: the catalogue, the outbox, the blobs and the [`accounts`].
//!
//! 1. [`store`] opens and migrates the catalogue. Hosts that share one first verify their [`installation`].
//! 2. [`blobs`] receives an upload into a temporary file.
//! 3. [`store`] commits the blob, its version and its outbox row together.
//! 4. The relay reads the outbox, and [`store`] deletes the blobs that no version needs.
//!
//! Each query is written once against [`sql`], and runs on SQLite or on PostgreSQL's [`database`].

pub mod accounts;
pub mod blobs;
pub mod database;
pub mod installation;
pub mod sql;
pub mod store;
