//! A labelled checkbox that starts unchecked.

use leptos::prelude::*;

pub(crate) fn checkbox(label: &'static str, testid: &'static str, is_checked: RwSignal<bool>) -> AnyView {
    let toggle = move |event| is_checked.set(event_target_checked(&event));
    view! { <label><input type="checkbox" data-testid=testid on:change=toggle/>" "{label}</label> }.into_any()
}
