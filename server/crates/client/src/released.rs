//! Released items that the product does not use. Each converts into or calls the current one.

pub(crate) mod machines;
mod methods;
pub(crate) mod print;
pub(crate) mod push;
pub(crate) mod request;
