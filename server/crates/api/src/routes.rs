//! Request handlers, one module per resource.

pub mod accounts;
pub(crate) mod diffs;
pub mod download;
pub(crate) mod entries;
pub mod events;
pub mod faults;
pub mod files;
pub mod health;
pub mod history;
pub mod lab;
pub(crate) mod machines;
pub(crate) mod names;
pub mod openapi;
pub mod peers;
pub(crate) mod promote;
pub mod recover;
pub(crate) mod releases;
pub mod replicas;
pub mod republish;
pub(crate) mod rollouts;
pub mod shares;
pub mod signin;
pub(crate) mod stages;
pub mod stream;
pub(crate) mod troubleshooting;
pub mod ui;
