//! A file's versions, with their download and rollback controls.

use dashboard::format;
use leptos::prelude::*;
use shared::wire::rest::FileOut;

use super::FileDetails;
use crate::components::file_row::{local_time, may_change};
use crate::components::focus;
use crate::components::reactive::{click, flag, memo, part, rows, text};
use crate::pages::rollback;
use crate::rest;

const TITLE_ID: &str = "versions-title";

pub(super) fn section(details: FileDetails) -> AnyView {
    let pending = RwSignal::new(None);
    let key = |version: &FileOut| format!("{} {}", version.version, version.pruned);
    view! {
        <section aria-labelledby=TITLE_ID>
            <h3 id=TITLE_ID tabindex="-1">"Versions"</h3>
            <ul class="made versions" data-testid="versions">
                {rows(move || details.versions.get(), key, move |version| row(details, &version, pending))}
            </ul>
        </section>
    }
    .into_any()
}

fn row(details: FileDetails, file: &FileOut, pending: RwSignal<Option<u64>>) -> AnyView {
    let (session, version) = (details.session, file.version);
    let label = format!("v{version} · {} · {}", format::bytes(file.size_bytes), local_time(&file.updated_at));
    if file.pruned {
        return view! { <li><span>{label}</span><span class="muted">"pruned"</span></li> }.into_any();
    }
    let path = format!("{}?version={version}", rest::file_path(&file.id));
    let content = file.content_hash.clone();
    // Memoised so that a refresh does not recreate a focused button.
    let may_roll_back = memo(move || {
        details
            .latest()
            .is_some_and(|latest| latest.content_hash != content && may_change(&session.user.get(), &latest))
    });
    let is_open = memo(move || pending.get() == Some(version) && may_roll_back.get());
    let id = file.id.clone();
    let toggle = move |_| {
        if is_open.get_untracked() {
            pending.set(None);
        } else if session.may_act() {
            pending.set(Some(version));
        }
    };
    let button = move || {
        view! {
            <button
                type="button"
                class="quiet"
                id=button_id(version)
                aria-label=format!("Roll back to v{version}")
                aria-expanded=text(move || is_open.get().to_string())
                aria-disabled=text(move || session.stale.get().to_string())
                on:click=click(toggle)
            >
                "Roll back"
            </button>
        }
    };
    view! {
        <li>
            <span>{label}</span>
            <button type="button" class="quiet" hidden=flag(move || !details.may_download.get()) on:click=click(move |_| details.save(path.clone()))>
                "Download"
            </button>
            {part(move || may_roll_back.get().then(button))}
            {part(move || is_open.get().then(|| confirmation(details, id.clone(), version, pending)))}
        </li>
    }
    .into_any()
}

fn button_id(version: u64) -> String {
    format!("roll-back-{version}")
}

fn confirmation(details: FileDetails, id: String, to: u64, pending: RwSignal<Option<u64>>) -> AnyView {
    let close = move |is_confirmed| {
        pending.set(None);
        // The new version may prune this one and so remove its button.
        focus::when_lost(move || focus::by_id(&if is_confirmed { TITLE_ID.to_owned() } else { button_id(to) }));
    };
    request_animation_frame(|| focus::by_id(rollback::CANCEL_ID).iter().for_each(focus::focus));
    rollback::confirmation(details.session, (details.session.user.get_untracked(), id), Some(to), close)
}
