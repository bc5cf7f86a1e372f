//! The page of one service: its verdict and controls, above its machines and the history of all its names.

use dashboard::api::RestError;
use dashboard::releases::services::{self, Change, NameHistory};
use dashboard::{format, route, views};
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::service_status::{ServiceMachine, ServiceStatus};
use leptos::prelude::*;
use shared::format::printable;
use shared::ids::UserId;

use super::state::{acting_user, may_change};
use crate::components::confirm::confirmed;
use crate::components::focus;
use crate::components::list_controls::{PAGE_ROWS, show_more};
use crate::components::reactive::{click, flag, keyed, memo, part, rows};
use crate::components::row_order::RowOrder;
use crate::components::shell_commands::Curl;
use crate::pages::{remedies, rollback};
use crate::recent_frames::age_s;
use crate::refetch::{Fetched, refetch_on_events, refetch_on_fleet_change};
use crate::session::Session;
use crate::{rest, server_url, tasks};

const TITLE_ID: &str = "service-title";
const RESTART_CONSEQUENCE: &str = "Its machines drain, reload and return in turns. The first failure halts the others.";

/// The newest versions of each file ID.
type Histories = Vec<(String, Vec<VersionOut>)>;

/// The state of the page. Copies share it.
#[derive(Clone, Copy)]
struct ServicePage {
    session: Session,
    name: StoredValue<String>,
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
        let files =
            move || releases.read().iter().map(|it| (acting_user(session, it), it.id.clone())).collect::<Vec<_>>();
        let input = move || (!document().hidden()).then(files);
        let histories = Fetched::new();
        refetch_on_events(session, input, histories, move |files| async move { histories.set(fetch(files).await) });

        Self { session, name, status, releases, histories }
    }

    /// Reactive.
    fn with_histories<T>(self, read: impl FnOnce(&[NameHistory<'_>]) -> T) -> T {
        let releases = self.releases.read();
        self.histories.or_default(|histories| {
            let versions = |wanted: &str| histories.iter().find(|(id, _)| id == wanted).map(|(_, all)| all.as_slice());
            read(&releases.iter().map(|it| (it, versions(&it.id).unwrap_or_default())).collect::<Vec<_>>())
        })
    }

    /// Reports the result even if the user has left the page.
    fn restart(self) {
        let name = self.name.get_value();
        if self.session.may_act() {
            tasks::spawn(async move {
                let done = format!("Restarting {}.", printable(&name));
                if let Some(status) = self.session.report(rest::services::restart(&name).await, done)
                    && !self.name.is_disposed()
                {
                    self.status.set(Ok(status));
                }
            });
        }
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
    focus_soon(TITLE_ID);
    let url = format!("{}{}", server_url::api(), rest::services::path(name));
    let is_absent = move || page.status.map(|_| ()).is_none();
    view! {
        <article class="release service-page" aria-labelledby=TITLE_ID>
            <section>
                <a class="muted" href=route::RELEASES>"← Releases"</a>
                <div class="title">
                    <h2 id=TITLE_ID tabindex="-1"><span class="muted">"Service "</span><span class="name">{printable(name)}</span></h2>
                    <Curl lines=Signal::stored(vec![format!("curl {}", format::quoted(&url))]) />
                </div>
                {part(move || page.status.status("this service"))}
                <div class="release-status" data-testid="service-status">{part(move || page.status.map(|it| views::service::status(it, age_s)))}</div>
                {remedies::of_verdict(session, memo(move || page.status.map(|it| it.verdict.clone())))}
                {controls(page)}
            </section>
            <section hidden=flag(is_absent)><h3>"Machines"</h3>{machines(page)}</section>
            <section hidden=flag(is_absent)><h3>"History"</h3>{history(page)}</section>
        </article>
    }
    .into_any()
}

fn focus_soon(id: &'static str) {
    request_animation_frame(|| focus::by_id(id).iter().for_each(focus::focus_without_scroll));
}

fn controls(page: ServicePage) -> AnyView {
    let session = page.session;
    let target = memo(move || {
        page.with_histories(|names| {
            let (release, version) = services::rollback_target(names)?;
            may_change(session, release).then(|| ((acting_user(session, release), release.id.clone()), version))
        })
    });

    let pending = RwSignal::new(None);
    let ask = move |_| {
        pending.set(target.get_untracked());
        focus_soon(rollback::CANCEL_ID);
    };
    let close = move |_| {
        pending.set(None);
        focus_soon(TITLE_ID);
    };
    let confirmation = move |(file, version)| rollback::confirmation(session, file, version, close);
    view! {
        <div class="deeds" hidden=flag(move || !page.releases.read().iter().any(|it| may_change(session, it)))>
            {confirmed("Restart".to_owned(), RESTART_CONSEQUENCE, Box::new(move || page.restart()))}
            <button type="button" hidden=flag(move || target.read().is_none()) on:click=click(ask)>"Roll back…"</button>
        </div>
        {rows(move || Vec::from_iter(pending.get()), |target| format!("{target:?}"), confirmation)}
    }
    .into_any()
}

fn machines(page: ServicePage) -> AnyView {
    let limit = RwSignal::new(PAGE_ROWS);
    let names = memo(move || page.status.map(|it| it.names.clone()).unwrap_or_default());
    let order = RowOrder::of(".service-machines");
    let entries = move |status: &ServiceStatus| {
        let mut rows: Vec<_> = status.machines.iter().collect();
        order.apply(&mut rows, |machine| machine.id.to_string());
        rows.into_iter().take(limit.get()).map(|machine| (machine.id.to_string(), machine.clone())).collect()
    };
    let row = move |machine: &ServiceMachine| views::service::machine_row(machine, &names.read());
    view! {
        <table class="stacked service-machines">
            <thead><tr>{part(move || Some(views::service::machine_headers(&names.read())))}</tr></thead>
            <tbody>{keyed(move || page.status.map(entries).unwrap_or_default(), row)}</tbody>
        </table>
        {show_more(limit, memo(move || page.status.map(|it| it.machines.len()).unwrap_or(0)))}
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
