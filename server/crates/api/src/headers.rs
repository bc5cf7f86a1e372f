//! Parsing and generation of HTTP headers.

pub(crate) mod csp;
pub mod disposition;
pub mod forwarded;
pub mod idempotency;
pub mod pagination;
pub mod preconditions;
pub mod range;
pub mod single_value;
