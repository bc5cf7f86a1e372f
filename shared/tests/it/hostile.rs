//! Tests a node against hostile neighbours. It must not panic, busy-loop or exceed its memory and output limits, and
//! must keep serving honest peers. Each limit has a test that fails without it.

mod addresses;
mod broadcasts;
mod formats;
mod harness;
mod links;
mod reconciliation;
mod records;
mod signatures;
