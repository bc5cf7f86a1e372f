//! Parsing and generation of HTTP headers.

pub mod content;
pub(crate) mod cookies;
pub(crate) mod csp;
pub(crate) mod digest;
pub mod disposition;
pub mod forwarded;
pub mod idempotency;
pub mod pagination;
pub mod preconditions;
pub mod range;
pub mod single_value;
