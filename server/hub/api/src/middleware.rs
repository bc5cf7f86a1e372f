//! Layers that apply to every request.

pub mod audit;
pub mod auth;
pub mod base_path;
pub mod cache;
pub mod cors;
pub mod origin_check;
pub(crate) mod rights;
pub(crate) mod scope;
pub(crate) mod switches;
