//! Machines and rollouts, with the server and every peer in a separate process.

mod dashboard;
mod deliveries;
mod rejections;
mod reports;
mod roster;
mod separation;
