//! Leaves the page when its session has ended, and hides its data until the browser has replaced it.

use leptos::prelude::*;

use crate::{server_url, user};

/// Keeps a page that returns from the browser's history from showing what it had. Another person may have pressed Back.
pub(crate) fn guard_history() {
    window_event_listener_untyped("pagehide", |_| {
        if untrack(user::has_session) {
            hide_page();
        }
    });
    window_event_listener_untyped("pageshow", |_| {
        if is_leaving() {
            drop(location().reload());
        }
    });
}

pub(crate) fn reload() {
    if hide_page() {
        drop(location().reload());
    }
}

/// Replaces the page with the sign-in form, which returns to the current view.
pub(crate) fn to_sign_in() {
    if hide_page() {
        drop(location().replace(&format!("{}/signin{}", server_url::api(), location().hash().unwrap_or_default())));
    }
}

/// Returns whether the page has been hidden, because it is about to be replaced.
pub(crate) fn is_leaving() -> bool {
    document().body().is_some_and(|body| body.hidden())
}

/// Returns whether it was visible.
fn hide_page() -> bool {
    let was_visible = !is_leaving();
    if let Some(body) = document().body() {
        body.set_hidden(true);
    }
    was_visible
}
