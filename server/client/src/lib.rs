//! The client side of the commands that call a server. Owns the requests, their retries, and what the commands print.
//!
//! 1. [`endpoint`] parses the URL, proxy and token from which a [`client::Client`] is built.
//! 2. A command's module makes its requests: [`publish`], [`status`], [`machines`], [`services`], [`trace`] or
//!    [`watch`].
//! 3. [`client`] sends each request, and repeats it as `retry` decides.
//! 4. [`wait`] follows an operation, a delivery or the health of a service.
//! 5. `report`, [`rollout`] and [`facts`] print the result through `terminal`, which escapes the server's text.

mod address;
pub mod client;
pub mod deployed;
mod duplicates;
pub mod endpoint;
pub mod error;
pub mod facts;
pub mod machines;
pub mod operations;
mod progress;
pub mod publish;
pub mod push_request;
mod report;
mod retry;
pub mod rollout;
pub mod services;
mod spelling;
pub mod status;
mod terminal;
pub mod trace;
pub mod wait;
pub mod watch;
