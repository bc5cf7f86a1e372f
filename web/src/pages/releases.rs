//! The Releases view: the list of deployed names, the page of one, and the list of problems.

mod actions;
mod changes;
mod history;
pub(crate) mod map;
mod name;
mod policy;
mod problems;
mod state;

use dashboard::releases::{Tone, matching, needs_attention, services};
use dashboard::route::ReleasesRoute;
use dashboard::views;
use grapevine_control::wire::release_status::ReleaseOut;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::FileId;

use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{click, flag, keyed, memo, part, rows, text};
use crate::components::row_order::RowOrder;
use crate::components::shell_commands::Curl;
use crate::findings::Findings;
use crate::pages::uploads::{Draft, Uploads};
use crate::recent_frames::{age_s, now_ms};
use crate::refetch::Fetched;
use crate::server_url;
use crate::session::Session;

const TITLE_ID: &str = "releases-title";

pub(crate) fn view(session: Session) -> AnyView {
    let uploads = expect_context::<Uploads>();
    let route = memo(move || session.address.with(|address| ReleasesRoute::at(address)));
    let findings = expect_context::<Findings>();
    let all = findings.releases;
    let file = memo(move || match route.get()? {
        ReleasesRoute::Name(file) => Some(file),
        ReleasesRoute::Named(name) => all.map(|all| all.iter().find(|it| it.name() == name)?.id.parse().ok())?,
        _ => None,
    });
    let shows_problems = memo(move || route.get() == Some(ReleasesRoute::Problems));
    // The list also resolves a name, and shows in its place until then.
    let is_listed = memo(move || !shows_problems.get() && file.with(Option::is_none));
    let unknown = move || {
        match route.get()? {
        ReleasesRoute::Named(name) if is_listed.get() => all.map(|_| {
            view! { <p class="error" role="status">"No machine deploys "{printable(&name)}", or you cannot see it."</p> }
        }),
        _ => None,
    }
    };
    view! {
        {uploads.tray(None, "content")}
        <div hidden=flag(move || !is_listed.get())>{part(unknown)}{list(session, uploads, all)}</div>
        {rows(move || Vec::from_iter(file.get()), FileId::to_string, move |file| name::page(session, uploads, &file))}
        {part(move || shows_problems.get().then(|| problems::page(session, findings)))}
    }
    .into_any()
}

#[derive(PartialEq)]
enum Entry {
    Service(String, (Tone, &'static str)),
    Name(Box<ReleaseOut>),
}

/// Puts each service before its names, which are adjacent in `names`.
fn entries<'a>(all: &[ReleaseOut], names: impl Iterator<Item = &'a ReleaseOut>) -> Vec<(String, Entry)> {
    let mut entries = Vec::new();
    let mut previous = None;
    for release in names {
        let service = services::of(release);
        if let Some(name) = service.clone().filter(|_| service != previous) {
            entries.push((format!("service {name}"), Entry::Service(name, services::health(all, release))));
        }
        entries.push((release.id.clone(), Entry::Name(Box::new(release.clone()))));
        previous = service;
    }
    entries
}

fn list(session: Session, uploads: Uploads, all: Fetched<Vec<ReleaseOut>>) -> AnyView {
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
    let order = RowOrder::of("table.releases");
    let entries = move |all: &Vec<ReleaseOut>| {
        let mut rows = matching(all, &search.get(), only_attention.get());
        order.apply(&mut rows, |release| release.id.clone());
        services::gather(&mut rows);
        entries(all, rows.into_iter().take(limit.get()))
    };
    // Heartbeats keep the age current.
    let second = memo(move || session.model.with(|_| now_ms() / 1000));
    let row = move |entry: &Entry| match entry {
        Entry::Service(name, health) => views::releases::service_row(name, *health),
        Entry::Name(release) => {
            second.track();
            views::releases::row(release, age_s)
        }
    };
    let table = views::releases::table(keyed(move || all.or_default(entries), row));
    let absence = move |all: &Vec<ReleaseOut>| match (all.is_empty(), total.get() == 0) {
        (true, _) => view! {
            <p class="muted">
                "No machine deploys a published name that you can see. Start a peer with "
                <code>"--deploy OWNER/NAME=PATH"</code>", and publish that name."
            </p>
        }
        .into_any(),
        (false, true) => view! { <p class="muted">"No name matches."</p> }.into_any(),
        (false, false) => ().into_any(),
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
            {part(move || all.map(absence))}
            <div hidden=flag(move || total.get() == 0)>{table}</div>
            {show_more(limit, total)}
        </section>
    }
    .into_any()
}
