//! Serialization formats for the network and for files on disk.
//!
//! Snapshot tests pin the message encodings. A changed snapshot is a format change: check compatibility with older
//! readers and writers before accepting it.

pub mod accounts;
pub mod advert;
pub mod backup;
pub mod binary;
pub mod broadcast;
pub mod census;
pub mod checksummed;
pub mod condition;
pub mod content;
pub mod delta_upload;
pub mod deployment;
pub mod directory;
pub mod downloads;
pub mod enrolment;
pub mod event;
pub mod fault;
pub mod file_view;
pub mod fleet;
pub mod frame;
pub mod identity;
pub mod installation;
pub mod json_lines;
pub mod lab;
pub mod labels;
pub mod layout;
pub mod listing;
pub mod manifest;
pub mod names;
pub mod overview;
pub mod peer;
pub mod peer_view;
pub mod queue;
pub mod receipts;
pub mod release_event;
pub mod replica_view;
pub mod rest;
pub mod revocations;
pub mod roster;
pub mod seal;
pub mod signed;
pub mod status;
pub mod stream;
pub mod update;
pub mod zone;
