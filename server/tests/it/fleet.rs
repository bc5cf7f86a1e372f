//! Machines and rollouts, with the server and every peer in a separate process.

mod dashboard;
mod rejections;
mod reports;
mod rollouts;
mod roster;
