//! The browser-independent half of the dashboard, which can be tested natively. The `web` crate runs it in a browser.
//!
//! Start with [`model`] (state built from the event stream), then [`topology`] and [`timeline`] (the topology graph and
//! timeline), [`layout`] (geometry), [`route`] (routing) and [`api`] (REST responses).
//! The `views` feature adds the Leptos views, which the server does not need.

pub mod api;
pub mod archive;
pub mod fleet;
pub mod format;
pub mod interleavings;
pub mod json;
pub mod layout;
pub mod lessons;
pub mod model;
pub mod playback;
pub mod problems;
pub mod releases;
pub mod replay;
pub mod route;
pub mod simulation;
pub mod small_map;
pub mod timeline;
pub mod topology;
#[cfg(feature = "views")]
pub mod views;
