//! Table building blocks.

use leptos::prelude::*;

use super::list;

pub fn headers(names: &[&'static str]) -> AnyView {
    list(names.iter().map(|&name| view! { <th scope="col">{name}</th> }.into_any()))
}

pub(super) fn cells(values: impl IntoIterator<Item = String>) -> AnyView {
    list(values.into_iter().map(|value| view! { <td>{value}</td> }.into_any()))
}

pub(super) fn row(header: String, values: impl IntoIterator<Item = String>) -> AnyView {
    view! { <tr><th scope="row">{header}</th>{cells(values)}</tr> }.into_any()
}

/// Renders a cell that shows its column's label on narrow screens, where it is omitted if it has no value.
pub(super) fn labelled_cell(label: &'static str, value: Option<String>) -> AnyView {
    match value {
        Some(value) => view! { <td data-label=label>{value}</td> }.into_any(),
        None => view! { <td class="absent">"–"</td> }.into_any(),
    }
}
