//! The Releases view: the list of deployed names, the pages of a name and of a service, and the list of problems.

mod actions;
mod changes;
mod history;
mod locks;
pub(crate) mod map;
mod name;
mod operation;
mod operations;
mod overview;
mod policy;
mod problems;
mod service;
mod state;

use dashboard::releases::{matching, services, sole_service};
use dashboard::route::{ReleasesRoute, Tab};
use dashboard::views;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::service_status::ServiceStatus;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::FileId;

use crate::components::list_controls::{PAGE_ROWS, search_field, show_more};
use crate::components::reactive::{click, flag, keyed, memo, part, rows, text};
use crate::components::row_order::RowOrder;
use crate::components::shell_commands::curl_for;
use crate::findings::Findings;
use crate::pages::uploads::{Draft, Uploads};
use crate::recent_frames::{age_s, now_ms};
use crate::refetch::{Fetched, refetch_on_events};
use crate::rest;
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
        ReleasesRoute::Service(name) => {
            let is_whole =
                |all: &[ReleaseOut], it: &ReleaseOut| it.services.contains(&name) && sole_service(it, all).is_some();
            all.map(|all| all.iter().find(|it| is_whole(all, it))?.id.parse().ok())?
        }
        _ => None,
    });
    let shows_problems = memo(move || route.get() == Some(ReleasesRoute::Problems));
    // Which page a service has depends on its names.
    let is_known = move || all.map(|_| ()).is_some() || all.has_error();
    let service = memo(move || if let ReleasesRoute::Service(name) = route.get()? { Some(name) } else { None });
    let of_several = move || if is_known() && file.with(Option::is_none) { service.get() } else { None };
    // The list also resolves a name, and shows in its place until then.
    let is_listed = memo(move || !shows_problems.get() && file.with(Option::is_none) && service.with(Option::is_none));

    let declared = Fetched::new();
    let input = move || (is_listed.get() && route.with(Option::is_some) && !document().hidden()).then_some(());
    refetch_on_events(session, input, declared, move |()| async move { declared.set(rest::services::list().await) });

    let unknown = move || {
        match route.get()? {
        ReleasesRoute::Named(name) if is_listed.get() => all.map(|_| {
            view! { <p class="error" role="status">"No machine deploys "{printable(&name)}", or you cannot see it."</p> }
        }),
        _ => None,
    }
    };
    view! {
        {uploads.tray(Tab::Releases, "content")}
        <div hidden=flag(move || !is_listed.get())>{part(unknown)}{list(session, uploads, all, declared)}</div>
        {rows(move || Vec::from_iter(file.get()), FileId::to_string, move |file| name::page(session, uploads, all, &file))}
        {rows(move || Vec::from_iter(of_several()), String::clone, move |name| service::page(session, all, &name))}
        {part(move || shows_problems.get().then(|| problems::page(session, findings)))}
    }
    .into_any()
}

#[derive(PartialEq)]
enum Entry {
    Service(String),
    /// With the service that has no other name.
    Name(Box<ReleaseOut>, Option<String>),
}

/// Puts each service before its names, which are adjacent in `names`.
fn entries<'a>(names: impl Iterator<Item = &'a ReleaseOut>, all: &[ReleaseOut]) -> Vec<(String, Entry)> {
    let mut entries = Vec::new();
    let mut previous = None;
    for release @ ReleaseOut { services, .. } in names {
        let sole = sole_service(release, all).cloned();
        if previous.replace(services) != Some(services) && sole.is_none() {
            entries
                .extend(services.iter().map(|name| (format!("{name} of {services:?}"), Entry::Service(name.clone()))));
        }
        entries.push((release.id.clone(), Entry::Name(Box::new(release.clone()), sole)));
    }
    entries
}

/// Returns the services that no name would bring into the list, because none is published.
fn unpublished(declared: &[ServiceStatus], search: &str) -> Vec<(String, Entry)> {
    let is_match =
        |it: &&ServiceStatus| it.names.iter().all(|name| name.id.is_none()) && it.name.contains(search.trim());
    declared
        .iter()
        .filter(is_match)
        .map(|it| (format!("service {}", it.name), Entry::Service(it.name.clone())))
        .collect()
}

fn list(
    session: Session,
    uploads: Uploads,
    all: Fetched<Vec<ReleaseOut>>,
    declared: Fetched<Vec<ServiceStatus>>,
) -> AnyView {
    let search = RwSignal::new(String::new());
    let only_attention = RwSignal::new(false);
    let limit = RwSignal::new(PAGE_ROWS);
    let total = memo(move || all.map(|all| matching(all, &search.get(), only_attention.get()).len()).unwrap_or(0));
    let choice = move |label: &'static str, wanted: bool| {
        let count =
            move || all.map(|all| all.iter().filter(|it| !wanted || it.facts.needs_attention()).count()).unwrap_or(0);
        let pressed = text(move || (only_attention.get() == wanted).to_string());
        view! {
            <button type="button" aria-pressed=pressed on:click=click(move |_| only_attention.set(wanted))>
                {text(move || format!("{label} {}", count()))}
            </button>
        }
    };
    let order = RowOrder::of("table.releases");
    let unpublished = move || declared.or_default(|declared| unpublished(declared, &search.get()));
    let entries = move |all: &Vec<ReleaseOut>| {
        let mut rows = matching(all, &search.get(), only_attention.get());
        order.apply(&mut rows, |release| release.id.clone());
        services::gather(&mut rows);
        unpublished().into_iter().chain(entries(rows.into_iter().take(limit.get()), all)).collect()
    };
    // Heartbeats keep the age current.
    let second = memo(move || session.model.with(|_| now_ms() / 1000));
    let row = move |entry: &Entry| {
        second.track();
        match entry {
            Entry::Service(name) => declared
                .or_default(|all| views::releases::service_row(name, all.iter().find(|it| it.name == *name), age_s)),
            Entry::Name(release, service) => views::releases::row(release, service.as_ref(), age_s),
        }
    };
    let table = views::releases::table(keyed(move || all.or_default(entries), row));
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
                {curl_for("List the deployed artifacts", "/releases".to_owned())}
            </div>
            {part(move || all.status("the releases").or_else(|| declared.is_failing().then(|| declared.status("the services"))?))}
            {part(move || all.map(|all| absence(all.is_empty(), total.get() == 0)))}
            <div hidden=flag(move || total.get() == 0 && unpublished().is_empty())>{table}</div>
            {show_more(limit, total)}
        </section>
    }
    .into_any()
}

fn absence(has_no_names: bool, has_no_match: bool) -> AnyView {
    match (has_no_names, has_no_match) {
        (true, _) => view! {
            <p class="muted">
                "No machine deploys a published name that you can see. Start a peer with "
                <code>"--deploy OWNER/NAME=PATH"</code>", and publish that name."
            </p>
        }
        .into_any(),
        (false, true) => view! { <p class="muted">"No name matches."</p> }.into_any(),
        (false, false) => ().into_any(),
    }
}
