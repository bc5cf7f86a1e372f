//! Behaviour that all confirmations share.

use leptos::ev::KeyboardEvent;
use leptos::html::Button;
use leptos::prelude::*;
use wasm_bindgen::JsCast as _;

use crate::components::focus;
use crate::components::reactive::{click, flag};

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

/// Renders a button that asks before it runs `action`. The question is its `label`, followed by the `consequence`.
pub(crate) fn confirmed(label: String, consequence: &'static str, action: Box<dyn Fn()>) -> AnyView {
    let is_asking = RwSignal::new(false);
    let opener = NodeRef::<Button>::new();
    let cancel = NodeRef::<Button>::new();
    let ask = move |asks: bool| {
        is_asking.set(asks);
        if let Some(next) = if asks { cancel } else { opener }.get_untracked() {
            request_animation_frame(move || focus::focus(&next));
        }
    };
    on_escape(move || {
        if is_asking.get_untracked() {
            ask(false);
        }
    });

    let confirm = move |_| {
        ask(false);
        action();
    };
    let offer = format!("{label}…");
    let question = format!("{label}? {consequence}");
    view! {
        <button type="button" node_ref=opener hidden=flag(move || is_asking.get()) on:click=click(move |_| ask(true))>{offer}</button>
        <div class="inline question" role="group" aria-label=question.clone() hidden=flag(move || !is_asking.get())>
            <p>{question.clone()}</p>
            <button type="button" class="danger" on:click=click(confirm)>{label}</button>
            <button type="button" class="quiet" node_ref=cancel on:click=click(move |_| ask(false))>"Cancel"</button>
        </div>
    }
    .into_any()
}
