//! Text fields, and row limits for long tables.

use leptos::prelude::*;

use crate::components::reactive::{click, flag, text};

/// Rows shown at first, and added by each "Show more".
pub(crate) const PAGE_ROWS: usize = 50;
/// Bounds the size of the DOM. Further rows are reached by searching.
const MAX_ROWS: usize = 1000;

pub(crate) fn search_field(label: &'static str, search: RwSignal<String>) -> AnyView {
    view! {
        <input
            type="search"
            aria-label=label
            placeholder=label
            spellcheck="false"
            prop:value=move || search.get()
            on:input=move |event| search.set(event_target_value(&event))
        />
    }
    .into_any()
}

pub(crate) fn text_field(label: &'static str, id: &'static str, value: RwSignal<String>) -> AnyView {
    view! {
        <label class="field">
            {label}
            <input
                type="text"
                id=id
                spellcheck="false"
                prop:value=move || value.get()
                on:input=move |event| value.set(event_target_value(&event))
            />
        </label>
    }
    .into_any()
}

/// Renders the number of rows shown and a button that raises `limit`, if the table is truncated.
pub(crate) fn show_more(limit: RwSignal<usize>, total: Memo<usize>) -> AnyView {
    view! {
        <p class="deeds" data-testid="show-more" hidden=flag(move || total.get() <= limit.get())>
            <span class="muted">{text(move || format!("Showing {} of {}", limit.get(), total.get()))}</span>
            <button
                type="button"
                data-repeats
                hidden=flag(move || limit.get().ge(&MAX_ROWS))
                on:click=click(move |_| limit.update(|limit| *limit += PAGE_ROWS))
            >
                "Show more"
            </button>
        </p>
    }
    .into_any()
}
