//! The differences between two versions.

use grapevine_control::wire::releases::{ChangeOut, DiffOut};
use leptos::prelude::*;

use super::list;

pub fn changes(diff: &DiffOut) -> AnyView {
    view! {
        <div class="diff" data-testid="diff">
            <p class="muted">{diff.summary()}</p>
            {list(diff.changes.iter().map(change))}
            <p class="muted">{diff.omission()}</p>
        </div>
    }
    .into_any()
}

fn change(change: &ChangeOut) -> AnyView {
    let (verb, path, details) = change.headline();
    let lines: Vec<_> = change.lines().collect();
    // One element for each run of lines keeps a large patch cheap.
    let runs = lines.chunk_by(|a, b| tone(a) == tone(b)).map(|run| {
        view! { <span data-tone=run.first().and_then(|line| tone(line))>{run.join("\n") + "\n"}</span> }.into_any()
    });
    let hunks = (!lines.is_empty()).then(|| view! { <pre>{list(runs)}</pre> }.into_any());
    view! { <p><span class="name">{path}</span>" "<span class="muted">{verb}{details}</span></p>{hunks} }.into_any()
}

fn tone(line: &str) -> Option<&'static str> {
    match line.chars().next()? {
        '+' => Some("good"),
        '-' => Some("bad"),
        ' ' => None,
        _ => Some("idle"),
    }
}
