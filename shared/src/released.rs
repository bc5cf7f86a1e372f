//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod accounts;
pub(crate) mod aliases;
pub(crate) mod delta;
pub(crate) mod delta_upload;
mod event_log;
pub(crate) mod fleet;
pub(crate) mod installation;
pub(crate) mod names;
pub mod ops;
pub(crate) mod rest;
pub(crate) mod roster;
pub(crate) mod status;
