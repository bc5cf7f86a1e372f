//! The page of one deployed name, and of a service that has no other: its three facts, machines, history and changes.

use dashboard::releases::machines::Machine;
use dashboard::releases::{describe_policy, qualified, sole_service};
use dashboard::{format, route, views};
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollout::StagesState;
use grapevine_control::wire::verdict::VerdictLevel;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::FileId;

use super::state::NamePage;
use super::{changes, history, operation, operations, overview, policy};
use crate::components::focus;
use crate::components::reactive::{click, flag, memo, part, text};
use crate::components::shell_commands::Curl;
use crate::pages::uploads::{Draft, Source, Uploads};
use crate::recent_frames::age_s;
use crate::refetch::Fetched;
use crate::rest::releases::Topic;
use crate::session::Session;
use crate::{rest, server_url};

const TITLE_ID: &str = "release-title";

pub(super) fn page(session: Session, uploads: Uploads, all: Fetched<Vec<ReleaseOut>>, file: &FileId) -> AnyView {
    let page = NamePage::new(session, file);
    focus::soon(TITLE_ID);
    let facts = memo(move || page.release.map(|release| release.facts.clone()));
    let machines =
        memo(move || page.release.map(|it| it.machines.iter().map(Machine::from).collect()).unwrap_or_default());
    let service = memo(move || page.release.map(|release| all.map(|all| sole_service(release, all).cloned()))??);
    let topic = memo(move || page.release.map(|it| Topic::Artifact { id: it.id.clone(), name: it.name() }));
    let is_editing = RwSignal::new(false);

    let title = move |release: &ReleaseOut| {
        let kind = views::releases::kind(release, service.read().as_ref());
        view! { <span class="name">{qualified(release)}</span>" "<span class="muted">{views::releases::versions(release)}</span>{kind} }
    };
    let url = format!("{}{}", server_url::api(), rest::file_path(file.as_str()));
    view! {
        <article class="release" aria-labelledby=TITLE_ID>
            <section>
                <a class="muted" href=route::RELEASES>"← Releases"</a>
                <div class="title">
                    <h2 id=TITLE_ID tabindex="-1"><span class="hidden">"Release "</span>{part(move || page.release.map(title))}</h2>
                    <div class="deeds" hidden=flag(move || !page.may_change())>
                        {overview::restart(session, facts, service)}
                        {controls(page, uploads, is_editing)}
                    </div>
                    <Curl lines=Signal::stored(vec![format!("curl {}", format::quoted(&format!("{url}/release")))]) />
                </div>
                {part(move || page.release.status("this name"))}
                {part(move || is_editing.get().then(|| policy::form(page, is_editing)))}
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

fn controls(page: NamePage, uploads: Uploads, is_editing: RwSignal<bool>) -> AnyView {
    let publish = move |_| {
        let name = untrack(|| page.release.map(ReleaseOut::name));
        uploads.add_draft(Draft { name: name.unwrap_or_default(), ..Draft::default() });
    };
    // During a rollout or after a failure, the latest version is probably not the content that the user means.
    let promotable = move || {
        let is_settled = page.release.map(|it| it.stages.is_none() && it.facts.level() != VerdictLevel::Error)?;
        let latest = page.history.map(|history| history.items.first().map(|latest| latest.file.clone()))?;
        if is_settled { latest } else { None }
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
            class="needs-unscoped"
            aria-expanded=text(move || is_editing.get().to_string())
            on:click=click(move |_| is_editing.update(|is_editing| *is_editing = !*is_editing))
        >
            "Policy"
        </button>
        <button type="button" hidden=flag(move || promotable().is_none()) on:click=click(promote)>"Promote…"</button>
        <button type="button" on:click=click(publish)>"Publish…"</button>
    }
    .into_any()
}
