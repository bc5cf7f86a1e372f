//! Extractors for request bodies and path parameters.

pub(crate) mod delta;
pub mod json;
pub(crate) mod lanes;
pub mod multipart;
pub mod path;
pub(crate) mod raw;
