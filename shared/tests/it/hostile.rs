//! Tests a node against hostile neighbours. It must not panic, busy-loop or exceed its memory and output limits, and
//! must keep serving honest peers. Each limit has a test that fails without it.

mod addresses;
mod formats;
mod links;
mod news;
mod records;
mod sets;
mod stage;
