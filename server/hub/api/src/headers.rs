//! Parsing and generation of HTTP headers.

pub mod content;
pub(crate) mod cookies;
pub(crate) mod csp;
pub(crate) mod digest;
pub(crate) mod disposition;
pub mod forwarded;
pub mod idempotency;
pub(crate) mod pagination;
pub(crate) mod preconditions;
pub mod range;
pub(crate) mod single_value;
