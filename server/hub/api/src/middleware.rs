//! Layers that apply to every request.

pub(crate) mod access;
pub mod audit;
pub(crate) mod auth;
pub(crate) mod base_path;
pub(crate) mod cache;
pub mod cors;
pub mod exposure;
pub mod origin_check;
pub(crate) mod rights;
pub(crate) mod scope;
pub(crate) mod switches;
