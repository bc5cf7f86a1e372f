//! Extractors for request bodies and path parameters.

pub mod json;
pub mod multipart;
pub mod path;
pub(crate) mod raw;
