//! Concurrency lab and the simulator command.

pub mod concurrency;
pub mod simulate;
