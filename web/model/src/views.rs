//! Display-only Leptos views.
//!
//! Each function renders plain data and reads no signals. `web` calls them from reactive closures, and Leptos patches
//! the existing DOM nodes with the result. They return `AnyView` because deeply nested view types compile slowly.

pub mod delivery;
pub mod diff;
pub mod directory;
pub mod events;
pub mod facts;
pub mod inspector;
pub mod lab;
pub mod legend;
pub mod locks;
pub mod operations;
pub mod releases;
pub mod replication;
pub mod roster;
pub mod service;
pub mod simulation;
pub mod status;
pub mod table;
pub mod trace;
pub mod upload;

use leptos::prelude::*;

/// Returns the seconds since an RFC 3339 time.
pub type Age = fn(&str) -> u64;

pub(crate) fn list(items: impl IntoIterator<Item = AnyView>) -> AnyView {
    Vec::from_iter(items).into_any()
}

/// Renders a view as HTML, without Leptos's placeholder comments.
#[cfg(test)]
pub(crate) fn render(view: impl RenderHtml) -> String {
    view.to_html().replace("<!>", "")
}
