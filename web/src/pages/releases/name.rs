//! The page of one deployed name, and of a service that has no other: its three facts, machines, history and changes.

use dashboard::releases::locks::Artifact;
use dashboard::releases::machines::Machine;
use dashboard::releases::rights::Control;
use dashboard::releases::{describe_policy, qualified, sole_service};
use dashboard::{route, views};
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::service_status::ServiceStatus;
use grapevine_control::wire::verdict::VerdictLevel;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::FileId;
use shared::wire::accounts::Right;
use shared::wire::rest::FileOut;

use super::locks::Locks;
use super::state::NamePage;
use super::{changes, history, operation, operations, overview, policy};
use crate::components::file_row::local_name;
use crate::components::focus;
use crate::components::reactive::{click, effect, flag, memo, part, rows, text};
use crate::components::shell_commands::curl_for;
use crate::pages::uploads::{Draft, Source, Uploads};
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_events};
use crate::rest::releases::Topic;
use crate::session::Session;
use crate::{rest, tasks};

const TITLE_ID: &str = "release-title";

pub(super) fn page(session: Session, uploads: Uploads, all: Fetched<Vec<ReleaseOut>>, file: &FileId) -> AnyView {
    let page = NamePage::new(session, file);
    focus::soon(TITLE_ID);
    let facts = memo(move || page.release.map(|release| release.facts.clone()));
    let machines =
        memo(move || page.release.map(|it| it.machines.iter().map(Machine::from).collect()).unwrap_or_default());
    let service = memo(move || page.release.map(|release| all.map(|all| sole_service(release, all).cloned()))??);
    let topic = memo(move || page.release.map(|it| Topic::Artifact { id: it.id.clone(), name: it.name() }));
    let artifacts = memo(move || Vec::from_iter(page.release.map(Artifact::of)));
    let locks = Locks::new(session, facts, artifacts, TITLE_ID);
    let is_editing = RwSignal::new(false);
    effect(move || {
        if !page.offers(Control::Policy) {
            is_editing.set(false);
        }
    });

    let title = move |release: &ReleaseOut| {
        let kind = views::releases::kind(release, service.read().as_ref());
        view! { <span class="name">{qualified(release)}</span>" "<span class="muted">{views::releases::versions(release)}</span>{kind} }
    };
    let curl = curl_for("Show the artifact's state", format!("{}/release", rest::file_path(file.as_str())));
    view! {
        <article class="release" aria-labelledby=TITLE_ID>
            <section>
                <a class="muted" href=route::RELEASES>"← Releases"</a>
                <div class="title">
                    <h2 id=TITLE_ID tabindex="-1"><span class="hidden">"Release "</span>{part(move || page.release.map(title))}</h2>
                    <div class="deeds">
                        {restart(page, service)}
                        {locks.buttons()}
                        {controls(page, uploads, is_editing)}
                    </div>
                    {curl}
                </div>
                {part(move || page.release.status("this name"))}
                {part(move || is_editing.get().then(|| policy::form(page, is_editing)))}
                {locks.panel(false)}
                {overview::summaries(facts, operation::panel(session, facts, Some(page), TITLE_ID))}
                {part(move || page.release.map(|release| notes(session, release, service.read().is_none())))}
            </section>
            {overview::machines(facts, machines)}
            <div class="release-panels" hidden=flag(move || facts.read().is_none())>
                {history::section(page)}
                {changes::section(page)}
            </div>
            {operations::section(session, topic)}
        </article>
    }
    .into_any()
}

fn notes(session: Session, release: &ReleaseOut, links_services: bool) -> AnyView {
    // Heartbeats keep the age current.
    session.model.track();
    let subject = release.stages.as_ref().map(|stages| match stages.state {
        StagesState::Aborted => "Aborted candidate: ",
        _ => "Candidate: ",
    });
    let next = release.stored_policy.as_ref().or(release.service_policy.as_ref());
    let warning = next.and_then(|policy| policy.warning(release.total() as usize));
    let policy = release.open_stages().map(|stages| &stages.policy).or(next);
    let policy = policy.map_or_else(|| "none; all machines at once".to_owned(), describe_policy);
    let service = |name: &String| {
        view! { <p class="muted">"Service: "<a href=route::service(name)>{printable(name)}</a></p> }.into_any()
    };
    view! {
        <p data-testid="release-change">{subject}{views::releases::change(&release.note, &release.changed_at, age_s)}</p>
        {if links_services { release.services.iter().map(service).collect() } else { Vec::new() }}
        <p class="muted" data-testid="release-policy">"Policy: "{policy}</p>
        {release.held_remark().map(|held| view! { <p class="muted">{printable(&held)}</p> })}
        {warning.map(|warning| view! { <p class="warning" role="alert" data-testid="policy-warning">"Warning: "{warning}"."</p> })}
        {release.readers.as_ref().map(|readers| view! { <p class="muted">"Readers: "{readers.to_string()}</p> })}
    }
    .into_any()
}

/// Only the service's status says whether the user may restart it, because other machines may give it other artifacts.
fn restart(page: NamePage, service: Memo<Option<String>>) -> AnyView {
    // The recipient of a share cannot see the service.
    let is_relevant = move || page.release.map(|it| it.facts.restartable && it.right >= Right::Operate) == Some(true);
    let button = move |name: String| {
        let status = Fetched::<ServiceStatus>::new();
        let input = move || (!document().hidden()).then(|| name.clone());
        refetch_on_events(page.session, input, status, move |name| async move {
            status.set(rest::services::get(&name).await);
        });
        overview::restart(page.session, status)
    };
    rows(move || Vec::from_iter(service.get().filter(|_| is_relevant())), String::clone, button)
}

/// Saves the latest version. The download continues if the user leaves the page.
fn download(page: NamePage) {
    let Some(file) = untrack(|| latest(page)).filter(|_| page.session.may_act()) else { return };
    let owner = page.owner();
    let path = format!("{}?version={}", rest::file_path(&file.id), file.version);
    let name = local_name(&file);
    let done = printable(&format!("Downloading {}/{} v{}.", file.owner_id, file.filename, file.version));
    tasks::spawn(async move {
        page.session.report(rest::files::start_download(&owner, &path, &name).await, done);
    });
}

/// Reactive.
fn latest(page: NamePage) -> Option<FileOut> {
    page.history.map(|history| history.items.first().map(|latest| latest.file.clone()))?
}

fn controls(page: NamePage, uploads: Uploads, is_editing: RwSignal<bool>) -> AnyView {
    let publish = move |_| {
        let name = untrack(|| page.release.map(ReleaseOut::name));
        uploads.add_draft(Draft { name: name.unwrap_or_default(), ..Draft::default() });
    };
    // During a rollout or after a failure, the latest version is probably not the content that the user means.
    let promotable = move || {
        let is_settled = page.release.map(|it| it.stages.is_none() && it.facts.level() != VerdictLevel::Error)?;
        latest(page).filter(|_| is_settled && page.offers(Control::Publish))
    };
    let promote = move |_| {
        if let Some(file) = untrack(promotable) {
            let name = format!("{}/", file.owner_id);
            uploads.add_draft(Draft { name, source: Some(Source::Version(Box::new(file))), ..Draft::default() });
        }
    };
    view! {
        <button
            type="button"
            id=policy::BUTTON_ID
            hidden=flag(move || !page.offers(Control::Policy))
            aria-expanded=text(move || is_editing.get().to_string())
            on:click=click(move |_| is_editing.update(|is_editing| *is_editing = !*is_editing))
        >
            "Policy"
        </button>
        <button type="button" hidden=flag(move || !page.may_download() || latest(page).is_none()) on:click=click(move |_| download(page))>
            "Download"
        </button>
        <button type="button" hidden=flag(move || promotable().is_none()) on:click=click(promote)>"Promote…"</button>
        <button type="button" hidden=flag(move || !page.offers(Control::Publish)) on:click=click(publish)>"Publish…"</button>
    }
    .into_any()
}
