//! The trace of a delivery, which the server renders as text and the dashboard as a picture.
#![expect(clippy::float_arithmetic, reason = "only for display")]

pub mod axis;
pub mod format;
pub mod progress;
#[cfg(test)]
mod testing;
pub mod text;
pub mod timeline;
