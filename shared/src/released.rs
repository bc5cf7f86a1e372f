//! Released items that the product does not use. Each converts into or calls its current counterpart.

pub(crate) mod aliases;
pub(crate) mod delta_upload;
pub(crate) mod status;
