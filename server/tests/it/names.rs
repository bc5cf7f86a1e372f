//! Publishing by name, through the API and the client commands, against a server in its own process.

mod api;
mod commands;
pub(crate) mod commits;
mod deltas;
mod owners;
mod patches;
mod pull;
mod restore;
mod retries;
mod sources;
mod waiting;
