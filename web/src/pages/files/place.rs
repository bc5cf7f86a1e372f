//! Keeps the file list's search, order, length and scroll position over Back and a reload.

use leptos::prelude::*;

use super::Listing;
use crate::components::reactive::{effect, memo};
use crate::tab_storage;

const KEY: &str = "grapevine.files";

/// The search, the order, the number of rows, and the scroll position in pixels.
type Place = (String, String, usize, f64);

pub(super) fn remember(listing: &Listing, is_listed: Memo<bool>) {
    let Listing { search, order, files, loaded, .. } = *listing;
    let position = StoredValue::new(0.0);
    if let Some(place) = tab_storage::get(KEY).and_then(|saved| serde_json::from_str::<Place>(&saved).ok()) {
        search.set(place.0);
        order.set(place.1);
        position.set_value(place.3);
        loaded.set(false);
        listing.fetch_rows(place.2);
    }

    // A file's page is shorter than the list, so the browser scrolls by itself when one replaces the other.
    let is_ready = memo(move || is_listed.get() && loaded.get());
    let is_restored = StoredValue::new(false);
    effect(move || {
        is_restored.set_value(false);
        if is_ready.get() {
            request_animation_frame(move || {
                window().scroll_to_with_x_and_y(0.0, position.get_value());
                is_restored.set_value(true);
            });
        }
    });

    let save = move || {
        let place: Place = (search.get(), order.get(), files.with(Vec::len), position.get_value());
        if loaded.get() {
            tab_storage::set(KEY, &serde_json::to_string(&place).unwrap_or_default());
        }
    };
    effect(save);
    window_event_listener_untyped("scroll", move |_| {
        if is_restored.get_value() && is_ready.get_untracked() {
            position.set_value(window().scroll_y().unwrap_or_default());
            untrack(save);
        }
    });
}
