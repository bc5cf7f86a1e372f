//! The browser-independent half of the dashboard, which can be tested natively. The `web` crate runs it in a browser.
//!
//! Start with [`model`] (state built from the event stream), then [`picture`] and [`lane`] (the topology graph and
//! timeline), [`layout`] (geometry), [`place`] (routing) and [`api`] (REST responses).
//! The `views` feature adds the Leptos views, which the server does not need.

pub mod api;
pub mod film;
pub mod format;
#[cfg(feature = "views")]
#[doc(hidden)]
pub mod html;
pub mod interleavings;
pub mod json;
pub mod lane;
pub mod layout;
pub mod lessons;
pub mod model;
pub mod picture;
pub mod place;
pub mod replay;
pub mod simulation;
pub mod small_map;
pub mod terminal;
#[cfg(feature = "views")]
pub mod views;
