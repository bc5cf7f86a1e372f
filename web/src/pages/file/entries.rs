//! The paged listing of a directory's latest version.

use dashboard::views;
use leptos::prelude::*;
use shared::wire::names::EntryOut;

use super::FileDetails;
use crate::components::file_row::is_directory;
use crate::components::focus;
use crate::components::reactive::{Part, click, flag, memo, part, text};
use crate::pages::requests::RequestScope;
use crate::rest;

const TITLE_ID: &str = "entries-title";

/// Renders the listing if the file is a directory. A new version restarts it at the first page.
pub(super) fn section(details: FileDetails) -> Part {
    let is_listed = move |latest: &_| is_directory(latest) && details.may_download.get();
    let version = memo(move || details.latest().filter(is_listed).map(|latest| latest.version));
    part(move || version.get().map(|version| listing(details, version)))
}

fn listing(details: FileDetails, version: u64) -> impl IntoView {
    let (session, requests) = (details.session, RequestScope::new());
    let (entries, problem) = (RwSignal::new(None::<Vec<EntryOut>>), RwSignal::new(None));
    // The query string of the next page, which is kept after a failure so that the button retries it.
    let next = RwSignal::new(Some(format!("version={version}")));
    let is_loading = RwSignal::new(false);
    let load = move || {
        let Some(query) = next.get_untracked().filter(|_| !is_loading.get_untracked()) else { return };
        is_loading.set(true);
        requests.run(async move {
            let page = rest::versions::entries(&session.user.get_untracked(), &details.id.get_value(), &query).await;
            is_loading.set(false);
            problem.set(page.as_ref().err().map(|error| format!("Failed to list the directory: {error}")));
            if let Ok(page) = page {
                if page.next.is_none() && entries.with_untracked(Option::is_some) {
                    focus::when_lost(|| focus::by_id(TITLE_ID)); // the "More" button disappears
                }
                entries.update(|entries| entries.get_or_insert_default().extend(page.items));
                next.set(page.next);
            }
        });
    };
    load();
    let label = move || match (is_loading.get(), problem.with(Option::is_some)) {
        (true, _) => "Loading…",
        (false, true) => "Try again",
        (false, false) => "More",
    };
    view! {
        <section class="file-entries" aria-labelledby=TITLE_ID data-testid="entries">
            <h3 id=TITLE_ID tabindex="-1">{format!("Contents of v{version}")}</h3>
            {part(move || entries.read().as_deref().map(views::directory::table))}
            {part(move || problem.get().map(|problem| view! { <p class="error" role="alert">{problem}</p> }))}
            <button
                type="button"
                hidden=flag(move || next.with(Option::is_none))
                aria-disabled=text(move || is_loading.get().to_string())
                on:click=click(move |_| load())
            >
                {text(label)}
            </button>
        </section>
    }
}
