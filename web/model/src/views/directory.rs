//! The entries of a published directory.

use leptos::prelude::*;
use shared::format::printable;
use shared::wire::names::{EntryKind, EntryOut};

use super::list;
use super::table::{headers, labelled_cell};
use crate::format;

pub fn table(entries: &[EntryOut]) -> AnyView {
    if entries.is_empty() {
        return view! { <p class="muted">"This directory is empty."</p> }.into_any();
    }
    view! {
        <table class="entries stacked" aria-label="Contents">
            <thead><tr>{headers(&["Path", "Kind", "Mode", "Size"])}</tr></thead>
            <tbody>{list(entries.iter().map(row))}</tbody>
        </table>
    }
    .into_any()
}

fn row(entry: &EntryOut) -> AnyView {
    let (kind, size) = match entry.kind {
        EntryKind::Directory => ("directory", None),
        EntryKind::File => ("file", Some(format::bytes(entry.size_bytes))),
        EntryKind::Symlink => ("symlink", None),
    };
    let target = entry.target.as_deref().map(|target| view! { <small>"→ "<bdi>{printable(target)}</bdi></small> });
    view! {
        <tr>
            <th scope="row"><bdi>{printable(&entry.path)}</bdi>{target}</th>
            <td>{kind}</td>
            {labelled_cell("Mode", Some(entry.mode.clone()))}
            {labelled_cell("Size", size)}
        </tr>
    }
    .into_any()
}
