//! The connection status badge.

use dashboard::model::connection::Connection;
use leptos::prelude::*;

use crate::components::reactive::text;

/// Shows the event stream's connection state. Screen readers announce changes.
#[component]
pub fn ConnectionBadge(connection: Signal<Connection>) -> impl IntoView {
    let tone = text(move || match connection.get() {
        Connection::Connected | Connection::Connecting => "idle",
        Connection::Reconnecting | Connection::Waiting { .. } => "wait",
        Connection::Incompatible => "bad",
    });
    view! {
        <span class="badge" data-tone=tone data-testid="connection" role="status" aria-live="polite">
            {text(move || connection.get().words())}
        </span>
    }
}
