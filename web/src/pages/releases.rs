//! The Releases view: the list of deployed names, and the page of one.

mod changes;
mod history;
mod name;
mod policy;
mod state;

use dashboard::releases::{matching, needs_attention};
use dashboard::route::ReleasesRoute;
use dashboard::views;
use leptos::prelude::*;
use shared::ids::FileId;
use shared::wire::release_status::ReleaseOut;

use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{click, flag, memo, part, rows, text};
use crate::components::shell_commands::Curl;
use crate::pages::uploads::{Draft, Uploads};
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_fleet_change};
use crate::session::Session;
use crate::{rest, server_url};

const TITLE_ID: &str = "releases-title";

pub(crate) fn view(session: Session) -> AnyView {
    let uploads = expect_context::<Uploads>();
    let route = memo(move || session.address.with(|address| ReleasesRoute::at(address)));
    let is_listed = memo(move || route.get() == Some(ReleasesRoute::List));
    let file = move || if let Some(ReleasesRoute::Name(file)) = route.get() { vec![file] } else { Vec::new() };
    view! {
        <div hidden=flag(move || !is_listed.get())>{list(session, uploads, is_listed)}</div>
        {rows(file, FileId::to_string, move |file| name::page(session, uploads, &file))}
        {uploads.tray(None, "content")}
    }
    .into_any()
}

fn list(session: Session, uploads: Uploads, is_shown: Memo<bool>) -> AnyView {
    let all = Fetched::<Vec<ReleaseOut>>::new();
    refetch_on_fleet_change(
        session,
        move || is_shown.get().then_some(()),
        move |()| async move { all.set(rest::releases::list(None).await) },
    );
    let search = RwSignal::new(String::new());
    let only_attention = RwSignal::new(false);
    let limit = RwSignal::new(PAGE_ROWS);
    let total = memo(move || all.map(|all| matching(all, &search.get(), only_attention.get()).len()).unwrap_or(0));
    let choice = move |label: &'static str, wanted: bool| {
        let count = move || all.map(|all| all.iter().filter(|it| !wanted || needs_attention(it)).count()).unwrap_or(0);
        let pressed = text(move || (only_attention.get() == wanted).to_string());
        view! {
            <button type="button" aria-pressed=pressed on:click=click(move |_| only_attention.set(wanted))>
                {text(move || format!("{label} {}", count()))}
            </button>
        }
    };
    let table = move |all: &Vec<ReleaseOut>| {
        let mut rows = matching(all, &search.get(), only_attention.get());
        rows.truncate(limit.get());
        match (all.is_empty(), rows.is_empty()) {
            (true, _) => view! {
                <p class="muted">
                    "No machine deploys a published name that you can see. Start a peer with "
                    <code>"--deploy OWNER/NAME=PATH"</code>", and publish that name."
                </p>
            }
            .into_any(),
            (false, true) => view! { <p class="muted">"No name matches."</p> }.into_any(),
            (false, false) => views::releases::table(&rows, age_s),
        }
    };
    let publish = move |_| {
        uploads.add_draft(Draft { name: format!("{}/", session.user.get_untracked()), ..Draft::default() });
    };
    view! {
        <section aria-labelledby=TITLE_ID data-testid="releases">
            <div class="title">
                <h2 id=TITLE_ID>"Releases"</h2>
                {search_field("Search names", search)}
                <div class="segments">{choice("All", false)}{choice("Needs attention", true)}</div>
                <button type="button" class="primary needs-write" on:click=click(publish)>"Publish"</button>
                <Curl lines=Signal::stored(vec![format!("curl {}/releases", server_url::api())]) />
            </div>
            {part(move || all.status("the releases"))}
            <div>{part(move || all.map(table))}</div>
            {show_more(limit, total)}
        </section>
    }
    .into_any()
}
