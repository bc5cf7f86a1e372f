//! The core's behaviour, seen from outside.
#![cfg(test)]

mod addressing;
mod content;
mod contention;
mod convergence;
mod corpus;
mod directory;
mod event_log;
mod fetch;
mod forward_compat;
mod grafts;
mod hostile;
mod json_lines;
mod overlay;
mod replay;
mod seeds;
mod wire;
