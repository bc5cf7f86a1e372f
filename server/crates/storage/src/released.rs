//! Released items that the product does not use. Each converts into or calls the current one.

pub(crate) mod accounts;
mod commit;
pub(crate) mod content;
mod documents;
pub(crate) mod names;
mod outbox;
pub(crate) mod store;
