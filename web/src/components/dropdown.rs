//! A drop-down filter.

use leptos::callback::{Callable, Callback};
use leptos::prelude::*;

use crate::components::reactive::{Text, part};

/// A drop-down that selects one option or "all".
#[component]
pub fn Choice(
    /// The accessible label.
    what: &'static str,
    /// The label of the "all" option.
    all: Text,
    /// The selected value; empty for "all".
    chosen: Signal<String>,
    /// Called with the newly selected value.
    choose: Callback<String>,
    /// The options as (value, label) pairs.
    options: Memo<Vec<(String, String)>>,
) -> impl IntoView {
    // Set `selected` on each option: when options change, the browser keeps the index rather than the value.
    let option = move |(value, label): (String, String)| {
        let own_value = value.clone();
        view! { <option value=value prop:selected=move || chosen.get() == own_value>{label}</option> }
    };
    view! {
        <select aria-label=what on:change=move |event| choose.run(event_target_value(&event))>
            <option value="" prop:selected=move || chosen.with(String::is_empty)>{all}</option>
            {part(move || Some(options.get().into_iter().map(option).collect_view().into_any()))}
        </select>
    }
}
