//! Owns the demonstrations for students. They use neither a server's data nor its peers.
//!
//! The API runs the experiments of [`concurrency`] on real threads. The command line runs [`simulate`] in virtual time.

pub mod concurrency;
pub mod simulate;
