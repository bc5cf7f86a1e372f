//! The file detail view: propagation trace, versions, replicas, shares and events.

use std::time::Duration;

use dashboard::api::RestError;
use dashboard::model::Model;
use dashboard::route::Tab;
use dashboard::{format, views};
use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::wire::event::Entry;
use shared::wire::overview::Overview;
use shared::wire::queue::ChangeKind;
use shared::wire::rest::{FileOut, HolderOut, HoldersOut, ShareOut};

use crate::components::file_row::{FileActions, action_controls, last_found};
use crate::components::reactive::{click, dynamic, effect, flag, memo, part, rows, text};
use crate::pages::requests::{RequestScope, Throttle};
use crate::session::{self, Session};
use crate::{rest, server_url, tasks};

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
    /// The peers that store the file's content, or `None` until they have responded.
    holders: RwSignal<Option<Result<HoldersOut, String>>>,
    shares: RwSignal<Vec<ShareOut>>,
    events: RwSignal<Vec<Entry>>,
    /// Number of the latest request for the file's replicas, used to discard outdated responses.
    holders_request: StoredValue<u32>,
    metadata_request: StoredValue<u32>,
}

impl FileDetails {
    /// Fetches the peers that hold the file's content.
    fn fetch_holders(self) {
        let is_current = begin_request(self.holders_request);
        if self.lacks_details() {
            self.holders.set(None);
            return;
        }
        self.requests.run(async move {
            let holders = rest::holders(&self.session.user.get_untracked(), &self.id.get_value()).await;
            if is_current() {
                self.holders.set(Some(holders.map_err(|error| error.to_string())));
            }
        });
    }

    /// Fetches the file's recent events, versions and shares.
    fn fetch_metadata(self) {
        let is_current = begin_request(self.metadata_request);
        self.requests.run(async move {
            let (id, user) = (self.id.get_value(), self.session.user.get_untracked());
            let events = rest::events(&user, &format!("limit={EVENTS}&file={id}")).await;
            let lacks_details = self.lacks_details();
            let versions = if self.is_deleted() { Ok(Vec::new()) } else { rest::history(&user, &id).await };
            // Users who may not list shares see an empty list.
            let shares = if lacks_details { Ok(Vec::new()) } else { rest::shares(&user, &id).await };
            if !is_current() {
                return;
            }
            if let Ok(events) = events {
                self.events.set(events);
            }
            match &versions {
                // Access may have just been revoked or granted.
                Err(RestError::Refused { detail, .. }) => self.holders.set(Some(Err(detail.clone()))),
                Ok(_) if matches!(self.holders.get_untracked(), Some(Err(_))) => self.fetch_holders(),
                Ok(_) | Err(_) => {}
            }
            self.versions.set(versions.unwrap_or_default());
            self.shares.set(shares.unwrap_or_default());
        });
    }

    /// Whether replicas and shares are unavailable because the file is deleted or a standalone peer serves the
    /// dashboard.
    fn lacks_details(self) -> bool {
        self.session.model.with_untracked(Model::is_a_peers) || self.is_deleted()
    }

    fn is_deleted(self) -> bool {
        let id = self.id.get_value().parse::<FileId>().ok();
        let change = |model: &Model| model.overview()?.files.get(id.as_ref()?)?.change;
        self.session.model.with_untracked(change) == Some(ChangeKind::Deleted)
    }

    fn holders_response(self) -> Option<HoldersOut> {
        self.holders.get()?.ok()
    }

    fn name(self) -> String {
        let latest = self.versions.with(|versions| versions.first().map(|file| file.filename.clone()));
        // A deleted file has no versions, so fall back to the cached name.
        let listed = || self.session.names.with(|names| names.get(&self.id.get_value()).cloned());
        latest.or_else(listed).unwrap_or_else(|| self.id.get_value())
    }

    fn save(self, path: String) {
        if self.session.may_act() {
            let name = self.name();
            // Not tied to this component, so the download survives navigation.
            tasks::spawn(async move {
                let saved = rest::download(&self.session.user.get_untracked(), &path, &name).await;
                self.session.report(saved, format!("Downloaded {name}."));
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
        holders: RwSignal::new(None),
        shares: RwSignal::new(Vec::new()),
        events: RwSignal::new(Vec::new()),
        holders_request: StoredValue::new(0),
        metadata_request: StoredValue::new(0),
    };
    let graph_href = format!("{}/{}", Tab::Live.address(), js_sys::encode_uri_component(file.as_str()));
    let traced = file.clone();
    let trace = part(move || session.model.with(|model| views::trace::summary(model, &traced, &details.name(), true)));
    let touched = file.clone();
    // Refresh the replicas when the version, the number of holders or the number of running peers changes.
    let milestone = memo(move || {
        let of = |overview: &Overview| {
            let view = overview.files.get(&file)?;
            Some((view.version, overview.holding(&file, view.version), overview.running()))
        };
        session.model.with(|model| of(model.overview()?))
    });
    let events = dynamic(move || {
        let name = |_: &FileId| details.name();
        let log = |model: &Model| {
            details
                .events
                .with(|events| views::events::log(model, events.iter(), &name, session::utc_offset_min(), true))
        };
        session.model.with_untracked(log) // for the peers' names
    });
    let (metadata_throttle, holders_throttle) = (Throttle::new(REFRESH_INTERVAL), Throttle::new(REFRESH_INTERVAL));
    let touched = memo(move || session.model.with(|model| Some(model.overview()?.files.get(&touched)?.touched_seq)));
    effect(move || {
        touched.get();
        session.user.get();
        // Also refreshes after a reconnect.
        if !session.stale.get() {
            metadata_throttle.run(move || details.fetch_metadata());
        }
    });
    effect(move || {
        milestone.get();
        session.user.get();
        if !session.stale.get() {
            holders_throttle.run(move || details.fetch_holders());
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
            <div class="way-of-file">{trace}</div>
            <div class="facts">
                <Versions details=details />
                <Holders details=details />
                <Shares details=details />
            </div>
            <h3>"File events"</h3>
            <ol class="events" aria-label="File events" data-testid="file-events">{events}</ol>
            <p class="muted" hidden=flag(move || details.events.with(|events| events.len() < EVENTS))>
                {format!("Showing the last {EVENTS} events. Use GET /events?file=ID for older ones.")}
            </p>
        </section>
    }
}

/// The action buttons for the file's latest version.
#[component]
fn ActionBar(details: FileDetails, actions: FileActions) -> impl IntoView {
    let exists = memo(move || details.versions.with(|versions| !versions.is_empty()));
    let controls = move || {
        let latest = last_found(move || details.versions.with(|versions| versions.first().cloned()))?;
        let (buttons, panel) =
            action_controls(latest, details.session.user.into(), server_url::api(), actions, NodeRef::new());
        Some(view! {
            <div data-testid="deeds">{buttons}</div>
            {part(panel)}
        })
    };
    part(move || exists.get().then(controls))
}

#[component]
fn Versions(details: FileDetails) -> impl IntoView {
    let row = move |file: FileOut| {
        let label =
            format!("v{} · {} · {}", file.version, format::bytes(file.size_bytes), format_timestamp(&file.updated_at));
        let path = format!("{}?version={}", rest::file_path(&file.id), file.version);
        view! {
            <li>
                <span>{label}</span>
                <button type="button" class="quiet" on:click=click(move |_| details.save(path.clone()))>"Download"</button>
            </li>
        }
    };
    view! {
        <section aria-labelledby="versions-title">
            <h3 id="versions-title">"Versions"</h3>
            <ul class="made" data-testid="versions">
                {rows(move || details.versions.get(), |file| file.version.to_string(), row)}
            </ul>
        </section>
    }
}

#[component]
fn Holders(details: FileDetails) -> impl IntoView {
    let found = move || details.holders_response().map(|found| found.holders).unwrap_or_default();
    let row = move |holder: HolderOut| {
        let size_bytes = details.holders_response().map_or(0, |found| found.size_bytes);
        let peer = holder.peer_id.parse::<PeerId>().ok();
        let peer = peer.map(|peer| details.session.model.with(|model| model.peer_label(&peer)));
        let is_whole = holder.held_bytes >= size_bytes;
        let percent = format::percent(holder.held_bytes, size_bytes);
        let share = if is_whole { "a full copy".to_owned() } else { format!("{percent} %") };
        let path = format!("/peers/{}{}", holder.peer_id, rest::file_path(&details.id.get_value()));
        view! {
            <li>
                <span>{format!("{} has {share}", peer.unwrap_or_else(|| holder.addr.to_string()))}</span>
                <button type="button" class="quiet" hidden=!is_whole on:click=click(move |_| details.save(path.clone()))>
                    "Download from peer"
                </button>
            </li>
        }
    };
    let peers = |asked| format::counted(u64::try_from(asked).unwrap_or(u64::MAX), "peer");
    let status = text(move || match details.holders.get() {
        None if details.is_deleted() => "This file was deleted.".to_owned(),
        None => "Querying peers…".to_owned(),
        Some(Err(error)) => error,
        Some(Ok(HoldersOut { silent: 0, asked, .. })) => format!("{} queried; all responded.", peers(asked)),
        Some(Ok(HoldersOut { silent, asked, .. })) => format!("{} queried; {silent} did not respond.", peers(asked)),
    });
    view! {
        <section aria-labelledby="holders-title">
            <h3 id="holders-title">"Replicas"</h3>
            <ul class="made" data-testid="holders">
                {rows(found, |holder| format!("{} {}", holder.peer_id, holder.held_bytes), row)}
            </ul>
            <p class="muted">{status}</p>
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
                <button type="button" class="quiet" on:click=click(move |_| details.unshare(target.clone()))>"Revoke"</button>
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

/// Formats a timestamp such as `2026-12-20T07:03:37.123Z` to the minute.
fn format_timestamp(at: &str) -> String {
    format!("{} UTC", at.get(..16).unwrap_or(at).replace('T', " "))
}
