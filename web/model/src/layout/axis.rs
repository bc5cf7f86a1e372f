//! The time axis of a trace. The server renders it too.

pub use grapevine_control::trace::axis::Axis;
