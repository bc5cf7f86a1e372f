//! The file detail view: rollout, propagation trace, versions, directory entries, shares and events.

mod entries;
mod versions;

use std::time::Duration;

use dashboard::api::RestError;
use dashboard::model::Model;
use dashboard::model::trace::{Rollout, Trace};
use dashboard::route::Tab;
use dashboard::views;
use leptos::prelude::*;
use shared::ids::{FileId, Version};
use shared::wire::event::Entry;
use shared::wire::fleet::MachineState;
use shared::wire::overview::Overview;
use shared::wire::queue::ChangeKind;
use shared::wire::release_event::LogEntry;
use shared::wire::rest::{FileOut, ShareOut};

use crate::components::dropdown::Choice;
use crate::components::file_row::{FileActions, action_controls, last_found, local_name};
use crate::components::reactive::{click, dynamic, effect, flag, memo, part, rows, text};
use crate::components::rollout::RolloutTable;
use crate::components::shell_commands::{Command, Curl, as_user};
use crate::pages::requests::{RequestScope, Throttle};
use crate::session::{self, Session};
use crate::{rest, tasks};

/// Minimum interval between refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The number of events shown, which is the server's page limit.
const EVENTS: usize = 500;

/// The data fetched for the file. Copies share state.
#[derive(Debug, Clone, Copy)]
struct FileDetails {
    session: Session,
    requests: RequestScope,
    id: StoredValue<String>,
    versions: RwSignal<Vec<FileOut>>,
    /// Why the file cannot be shown.
    problem: RwSignal<Option<String>>,
    /// A viewer, or a user with the right `operate`, sees the versions but not their content.
    may_download: RwSignal<bool>,
    shares: RwSignal<Vec<ShareOut>>,
    events: RwSignal<Vec<Entry>>,
    /// Number of the latest request, used to discard outdated responses.
    metadata_request: StoredValue<u32>,
}

impl FileDetails {
    /// Fetches the file's recent events, versions and shares.
    fn fetch_metadata(self) {
        let is_current = begin_request(self.metadata_request);
        self.requests.run(async move {
            let (id, user) = (self.id.get_value(), self.session.user.get_untracked());
            let events = rest::events(&user, &format!("limit={EVENTS}&file={id}")).await;
            let lacks_details = self.lacks_details();
            let versions = if self.is_deleted() { Ok(Vec::new()) } else { rest::history(&user, &id).await };
            let is_foreign = versions.iter().flatten().any(|version| version.owner_id != user.as_str());
            // Users who may not list shares see an empty list.
            let shares = if lacks_details || is_foreign { Ok(Vec::new()) } else { rest::shares(&user, &id).await };
            let may_download = lacks_details
                || !is_foreign
                || rest::releases::get(&id).await.is_ok_and(|release| release.may_download);
            if !is_current() {
                return;
            }
            if let Ok(events) = events {
                self.events.set(events);
            }
            self.problem.set(match &versions {
                _ if self.is_deleted() => Some("This file was deleted.".to_owned()),
                // The header reports a lost connection.
                Ok(_) | Err(RestError::Unreachable) => None,
                Err(error) => Some(error.to_string()),
            });
            self.may_download.set(may_download);
            self.versions.set(versions.unwrap_or_default());
            self.shares.set(shares.unwrap_or_default());
        });
    }

    /// Whether shares are unavailable because the file is deleted or a standalone peer serves the
    /// dashboard.
    fn lacks_details(self) -> bool {
        self.session.model.with_untracked(Model::is_a_peers) || self.is_deleted()
    }

    fn is_deleted(self) -> bool {
        let id = self.id.get_value().parse::<FileId>().ok();
        let change = |model: &Model| model.overview()?.files.get(id.as_ref()?)?.change;
        self.session.model.with_untracked(change) == Some(ChangeKind::Deleted)
    }

    fn latest(self) -> Option<FileOut> {
        self.versions.with(|versions| versions.first().cloned())
    }

    fn name(self) -> String {
        let latest = self.latest().map(|file| file.filename);
        // A deleted file has no versions, so fall back to the cached name.
        let listed = || self.session.names.with(|names| names.get(&self.id.get_value()).cloned());
        latest.or_else(listed).unwrap_or_else(|| self.id.get_value())
    }

    fn save(self, path: String) {
        if self.session.may_act() {
            let name = self.name();
            // Not tied to this component, so the download survives navigation.
            tasks::spawn(async move {
                let saved = rest::files::start_download(&self.session.user.get_untracked(), &path, &name).await;
                self.session.report(saved, format!("Downloading {name}."));
            });
        }
    }

    /// Deletes the file, first removing the rollout table so that it stops polling.
    fn delete(self, file: FileOut, force: bool) {
        if self.session.may_act() {
            self.metadata_request.update_value(|latest| *latest += 1);
            self.versions.set(Vec::new());
            // Not tied to this component, so the result is reported after navigation too.
            tasks::spawn(async move {
                let user = self.session.user.get_untracked();
                let result = rest::delete_file(&user, &file.id, Version(file.version), force).await;
                let has_failed = self.session.report(result, format!("Deleted {}.", file.filename)).is_none();
                if has_failed && !self.versions.is_disposed() {
                    self.fetch_metadata();
                }
            });
        }
    }

    fn unshare(self, target: String) {
        if self.session.may_act() {
            self.requests.run(async move {
                let ended = rest::unshare(&self.session.user.get_untracked(), &self.id.get_value(), &target).await;
                self.session.report(ended, format!("Revoked access for {target}."));
                self.fetch_metadata();
            });
        }
    }
}

/// Increments a request counter and returns a check for whether this request is still the latest.
fn begin_request(asked: StoredValue<u32>) -> impl Fn() -> bool {
    let number = asked.get_value() + 1;
    asked.set_value(number);
    move || asked.try_get_value() == Some(number)
}

#[component]
pub fn OneFile(session: Session, file: FileId, actions: FileActions) -> impl IntoView {
    let details = FileDetails {
        session,
        requests: RequestScope::new(),
        id: StoredValue::new(file.to_string()),
        versions: RwSignal::new(Vec::new()),
        problem: RwSignal::new(None),
        may_download: RwSignal::new(false),
        shares: RwSignal::new(Vec::new()),
        events: RwSignal::new(Vec::new()),
        metadata_request: StoredValue::new(0),
    };
    let graph_href = format!("{}/{}", Tab::Live.address(), js_sys::encode_uri_component(file.as_str()));
    let traced = file.clone();
    let trace = part(move || session.model.with(|model| trace_summary(model, &traced, &details.name())));
    let touched = file.clone();
    let events = event_log(session, details, file.clone());
    let has_rollout =
        memo(move || details.versions.with(|versions| !versions.is_empty()) && !session.model.with(Model::is_a_peers));
    let rollout = part(move || {
        has_rollout.get().then(|| {
            view! {
                <section class="file-rollout" aria-labelledby="file-rollout-title">
                    <h3 id="file-rollout-title">"Delivery"</h3>
                    <RolloutTable session=session file=file.clone() />
                </section>
            }
        })
    });
    let metadata_throttle = Throttle::new(REFRESH_INTERVAL);
    let touched = memo(move || session.model.with(|model| Some(model.overview()?.files.get(&touched)?.touched_seq)));
    effect(move || {
        touched.get();
        session.user.get();
        // Also refreshes after a reconnect.
        if !session.stale.get() {
            metadata_throttle.run(move || details.fetch_metadata());
        }
    });
    view! {
        <section aria-labelledby="file-title" data-testid="file-page">
            <div class="title">
                <h2 id="file-title">{text(move || details.name())}</h2>
                <a class="button quiet" href=graph_href>"Show in graph"</a>
                <a class="button quiet" href=Tab::Files.address()>"All files"</a>
            </div>
            <ActionBar details=details actions=actions />
            {part(move || details.problem.get().map(|problem| view! { <p role="status">{problem}</p> }))}
            {rollout}
            <div class="way-of-file">{trace}</div>
            <div class="facts" hidden=flag(move || details.versions.with(Vec::is_empty))>
                {versions::section(details)}
                <MachineDownload details=details />
                <Shares details=details />
            </div>
            {entries::section(details)}
            <h3>"File events"</h3>
            <ol class="events" aria-label="File events" data-testid="file-events">{events}</ol>
            <p class="muted" hidden=flag(move || details.events.with(|events| events.len() < EVENTS))>
                {format!("Showing the last {EVENTS} events. Use GET /events?file=ID for older ones.")}
            </p>
        </section>
    }
}

/// Renders the file's events, merged with those of its releases.
fn event_log(session: Session, details: FileDetails, file: FileId) -> impl IntoView {
    let releases = memo(move || {
        session.model.with(|model| model.release_log().filter(|entry| entry.file == file).cloned().collect::<Vec<_>>())
    });
    dynamic(move || {
        let name = |_: &FileId| details.name();
        let releases = releases.get();
        let offset_min = session::utc_offset_min();
        let log = |model: &Model| {
            let render = |events: &Vec<_>| {
                views::events::rows(model, LogEntry::merged(events, &releases).into_iter(), &name, offset_min, true)
            };
            details.events.with(render)
        };
        session.model.with_untracked(log) // for the peers' names
    })
}

/// Renders the propagation trace, unless the event stream no longer follows the file.
fn trace_summary(model: &Model, file: &FileId, name: &str) -> Option<AnyView> {
    let overview = model.overview()?;
    let trace = Trace::of(overview, file, overview.files.get(file)?.version);
    views::trace::summary(model, file, name, true).filter(|_| trace.rollout != Some(Rollout::Unknown))
}

/// The action buttons for the file's latest version.
#[component]
fn ActionBar(details: FileDetails, actions: FileActions) -> impl IntoView {
    let actions = FileActions { delete: Callback::new(move |(file, force)| details.delete(file, force)), ..actions };
    let is_shown = memo(move || details.may_download.get() && details.versions.with(|versions| !versions.is_empty()));
    let controls = move || {
        let latest = last_found(move || details.latest())?;
        let (buttons, panel) = action_controls(latest, details.session.user.into(), actions, NodeRef::new());
        Some(view! {
            <div class="title" data-testid="deeds">{buttons}</div>
            {part(panel)}
        })
    };
    part(move || is_shown.get().then(controls))
}

/// Downloads the file from one machine instead of the server.
#[component]
fn MachineDownload(details: FileDetails) -> impl IntoView {
    let machines = memo(move || {
        let model = details.session.model.read();
        let all = model.overview().into_iter().flat_map(Overview::machines);
        let mut sources: Vec<_> = all
            .filter(|(_, machine)| machine.state == MachineState::Online && machine.stores_content)
            .map(|(id, machine)| (id.to_string(), machine.name.clone()))
            .collect();
        sources.sort_unstable_by(|a, b| a.1.cmp(&b.1));
        sources
    });
    let chosen = RwSignal::new(String::new());
    let path = move || {
        let machine = Some(chosen.get()).filter(|id| !id.is_empty())?;
        Some(format!("/peers/{machine}{}", rest::file_path(&details.id.get_value())))
    };
    let download = click(move |_| match untrack(path) {
        Some(path) => details.save(path),
        None => details.session.say("Choose a machine to download from.".to_owned()),
    });
    let command = move || {
        let user = as_user(&details.session.user.get());
        Some(Command::download("Download from this machine", &user, &path()?, &local_name(&details.latest()?)))
    };
    let command = Signal::derive(move || Vec::from_iter(command()));
    view! {
        <section aria-labelledby="replicas-title" hidden=flag(move || machines.with(Vec::is_empty) || !details.may_download.get())>
            <h3 id="replicas-title">"Replicas"</h3>
            <div class="title">
                <Choice
                    what="Machine to download from"
                    all=text(|| "Choose a machine")
                    chosen=chosen.into()
                    choose=Callback::new(move |id| chosen.set(id))
                    options=machines
                />
                <button type="button" on:click=download>"Download from machine"</button>
                {part(move || (!chosen.read().is_empty()).then(|| view! { <Curl commands=command /> }))}
            </div>
        </section>
    }
}

#[component]
fn Shares(details: FileDetails) -> impl IntoView {
    let row = move |share: ShareOut| {
        let target = share.target_user_id.clone();
        view! {
            <li>
                <span>{share.target_user_id}</span>
                <button type="button" class="quiet needs-write needs-unscoped" on:click=click(move |_| details.unshare(target.clone()))>"Revoke"</button>
            </li>
        }
    };
    view! {
        <section aria-labelledby="shares-title" hidden=flag(move || details.shares.with(Vec::is_empty))>
            <h3 id="shares-title">"Shared with"</h3>
            <ul class="made" data-testid="shares">
                {rows(move || details.shares.get(), |share| share.target_user_id.clone(), row)}
            </ul>
        </section>
    }
}
