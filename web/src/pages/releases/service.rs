//! The page of a service of several names: its three facts, its machines, and the history of all its names.

use dashboard::api::RestError;
use dashboard::releases::locks::Artifact;
use dashboard::releases::machines::Machine;
use dashboard::releases::services::{self, Change, NameHistory};
use dashboard::{route, views};
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::service_status::ServiceStatus;
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::{FileId, UserId};

use super::locks::Locks;
use super::state::{NamePage, owner};
use super::{operation, operations, overview};
use crate::components::focus;
use crate::components::list_controls::{PAGE_ROWS, show_more};
use crate::components::reactive::{flag, keyed, memo, part, rows};
use crate::components::shell_commands::curl_for;
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_events, refetch_on_fleet_change};
use crate::rest::releases::Topic;
use crate::session::Session;
use crate::{rest, user};

const TITLE_ID: &str = "service-title";

/// The newest versions of each file ID.
type Histories = Vec<(String, Vec<VersionOut>)>;

/// The state of the page. Copies share it.
#[derive(Clone, Copy)]
struct ServicePage {
    status: Fetched<ServiceStatus>,
    releases: Memo<Vec<ReleaseOut>>,
    histories: Fetched<Histories>,
}

impl ServicePage {
    /// Creates the state, and keeps it current until the page is unmounted.
    fn new(session: Session, all: Fetched<Vec<ReleaseOut>>, name: &str) -> Self {
        let name = StoredValue::new(name.to_owned());
        let status = Fetched::new();
        refetch_on_fleet_change(
            session,
            || Some(()),
            move |()| async move { status.set(rest::services::get(&name.get_value()).await) },
        );

        let is_own = move |release: &&ReleaseOut| release.services.contains(&name.get_value());
        let releases = memo(move || all.or_default(|all| all.iter().filter(is_own).cloned().collect::<Vec<_>>()));
        let files = move || releases.read().iter().map(|it| (owner(session, it), it.id.clone())).collect::<Vec<_>>();
        let input = move || (!document().hidden()).then(files);
        let histories = Fetched::new();
        refetch_on_events(session, input, histories, move |files| async move { histories.set(fetch(files).await) });

        Self { status, releases, histories }
    }

    /// Reactive.
    fn artifacts(self) -> Vec<Artifact> {
        let may_write = user::permissions().write_files;
        let mut artifacts: Vec<_> = self.releases.read().iter().map(Artifact::of).collect();
        self.status.map(|status| {
            artifacts.extend(status.names.iter().filter_map(|member| Artifact::unpublished(member, may_write)));
        });
        artifacts
    }

    /// Reactive.
    fn with_histories<T>(self, read: impl FnOnce(&[NameHistory<'_>]) -> T) -> T {
        let releases = self.releases.read();
        self.histories.or_default(|histories| {
            let versions = |wanted: &str| histories.iter().find(|(id, _)| id == wanted).map(|(_, all)| all.as_slice());
            read(&releases.iter().map(|it| (it, versions(&it.id).unwrap_or_default())).collect::<Vec<_>>())
        })
    }
}

async fn fetch(files: Vec<(UserId, String)>) -> Result<Histories, RestError> {
    let mut histories = Vec::new();
    for (user, id) in files {
        let versions = rest::releases::history(&user, &id).await?.items;
        histories.push((id, versions));
    }
    Ok(histories)
}

pub(super) fn page(session: Session, all: Fetched<Vec<ReleaseOut>>, name: &str) -> AnyView {
    let page = ServicePage::new(session, all, name);
    focus::soon(TITLE_ID);
    let facts = memo(move || page.status.map(|status| status.facts.clone()));
    let machines =
        memo(move || page.status.map(|it| it.machines.iter().map(Machine::from).collect()).unwrap_or_default());
    let locks = Locks::new(session, facts, memo(move || page.artifacts()), TITLE_ID);
    let topic = memo(move || page.status.map(|status| Topic::Service(status.name.clone())));

    let subject =
        memo(move || services::foremost(facts.read().as_ref()?, &page.releases.read())?.id.parse::<FileId>().ok());
    let panel = move |file: Option<FileId>| {
        operation::panel(session, facts, file.map(|it| NamePage::new(session, &it)), TITLE_ID)
    };
    let operation = rows(move || vec![subject.get()], |file| format!("{file:?}"), panel).into_any();

    let curl = curl_for("Show the service's state", rest::services::path(name));
    view! {
        <article class="release" aria-labelledby=TITLE_ID>
            <section>
                <a class="muted" href=route::RELEASES>"← Releases"</a>
                <div class="title">
                    <h2 id=TITLE_ID tabindex="-1"><span class="muted">"Service "</span><span class="name">{printable(name)}</span></h2>
                    <div class="deeds">{overview::restart(session, page.status)}{locks.buttons()}</div>
                    {curl}
                </div>
                {part(move || page.status.status("this service"))}
                {locks.panel(true)}
                {overview::summaries(facts, operation)}
            </section>
            {overview::machines(facts, machines)}
            <section hidden=flag(move || facts.read().is_none())><h3>"History"</h3>{history(page)}</section>
            {operations::section(session, topic)}
        </article>
    }
    .into_any()
}

fn history(page: ServicePage) -> AnyView {
    let limit = RwSignal::new(PAGE_ROWS);
    let changes = memo(move || page.with_histories(services::history));
    let entries = move || changes.read().iter().take(limit.get()).map(|it| (it.key(), it.clone())).collect();
    let row = move |change: &Change| {
        // Each response keeps the age current.
        page.status.map(|_| ());
        views::service::change_row(change, age_s)
    };
    view! {
        {part(move || page.histories.status("the history"))}
        <table class="stacked">
            <thead><tr>{views::table::headers(&["Versions", "Change", "Outcome"])}</tr></thead>
            <tbody>{keyed(entries, row)}</tbody>
        </table>
        {show_more(limit, memo(move || changes.read().len()))}
    }
    .into_any()
}
