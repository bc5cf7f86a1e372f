//! Behaviour that all confirmations share.

use leptos::ev::KeyboardEvent;
use leptos::prelude::*;
use wasm_bindgen::JsCast as _;

/// Calls `cancel` when Escape is pressed anywhere, until the current view is unmounted.
pub(crate) fn on_escape(cancel: impl Fn() + 'static) {
    let cancel: Box<dyn Fn()> = Box::new(cancel);
    let listener = window_event_listener_untyped("keydown", move |event| {
        if event.unchecked_ref::<KeyboardEvent>().key() == "Escape" {
            cancel();
        }
    });
    on_cleanup(move || listener.remove());
}
