//! Released items that the product does not use. Each converts into or calls the current one.

pub(crate) mod preconditions;
pub(crate) mod router;
