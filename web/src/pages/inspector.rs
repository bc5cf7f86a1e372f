//! The inspector panel for the selected peer, link or server component.

use std::time::Duration;

use dashboard::layout::scene::SelectionKind;
use dashboard::route::{self, Tab};
use dashboard::topology;
use dashboard::views::{self, inspector};
use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::wire::event::Entry;
use shared::wire::release_event::LogEntry;
use shared::wire::rest::PeerSaysOut;

use crate::components::reactive::{dynamic, effect, flag, frames_while_visible, memo, part, text};
use crate::pages::requests::{RequestScope, Throttle};
use crate::rest;
use crate::session::{self, Session};

/// Minimum interval between refreshes. Matches the event stream's heartbeat.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The number of recent events shown.
const EVENTS: usize = 20;

/// The data fetched for the selected peer. Copies share state.
#[derive(Debug, Clone, Copy)]
struct PeerDetails {
    session: Session,
    requests: RequestScope,
    /// The only selected peer, or one end of the selected link.
    peer: Memo<Option<PeerId>>,
    /// If a link is selected, the peer at the opposite end from `peer`.
    other: Memo<Option<PeerId>>,
    /// The selected peer's links and counters, or `None` if it has not responded.
    report: RwSignal<Option<PeerSaysOut>>,
    log: RwSignal<Vec<Entry>>,
}

impl PeerDetails {
    fn refresh(self) {
        let Some(peer) = self.peer.get_untracked() else { return };
        let user = self.session.user.get_untracked();
        self.requests.run(async move {
            let response = rest::peer_report(&user, peer).await;
            let events = rest::events(&user, &format!("limit={EVENTS}&peer={peer}")).await;
            if self.peer.get_untracked() == Some(peer) {
                self.report.set(response.ok().flatten());
                self.log.set(events.unwrap_or_default());
            }
        });
    }

    /// Renders the peer's recent events, newest first.
    fn events(self) -> AnyView {
        let Self { session, log, .. } = self;
        let name = |file: &FileId| session.called(file);
        session.model.with_untracked(|model| {
            log.with(|log| {
                views::events::rows(model, log.iter().map(LogEntry::Event), &name, session::utc_offset_min(), true)
            })
        })
    }

    /// Renders the peer's files, newest first.
    fn files(self) -> Option<AnyView> {
        let peer = self.peer.get()?;
        let name = |file: &FileId| self.session.called(file);
        self.report.with(|_| self.session.model.with_untracked(|model| Some(inspector::files(model, &peer, &name))))
    }

    /// Returns the selected peer if it is a machine in another process.
    fn remote_machine(self) -> Option<PeerId> {
        let peer = self.peer.get().filter(|_| self.other.get().is_none())?;
        let is_local =
            self.session.model.with(|model| Some(model.overview()?.peers.get(&peer)?.machine.as_ref()?.local));
        (!is_local?).then_some(peer)
    }

    fn name(self) -> String {
        let name = |peer: PeerId| self.session.model.with(|model| model.peer_label(&peer));
        let ends = [self.peer.get(), self.other.get()].into_iter().flatten().map(name);
        ends.collect::<Vec<_>>().join(" – ")
    }
}

/// Describes the selected server component, if any.
#[component]
pub fn ServerPart(session: Session) -> impl IntoView {
    let selected = memo(move || match session.pointed.get() {
        SelectionKind::Part(index) => {
            session.model.with(|model| index < topology::server_components(model, None).len()).then_some(index)
        }
        SelectionKind::Peers | SelectionKind::Link => None,
    });
    let details = part(move || {
        selected.get().and_then(|index| session.model.with(|model| inspector::server_component(model, index)))
    });
    let is_hidden = flag(move || selected.get().is_none());
    view! {
        <section aria-label="Server component" aria-live="polite" data-testid="server-part" hidden=is_hidden>
            {details}
        </section>
    }
}

/// Shows details of the selected peer or link, if any.
#[component]
pub fn Inspector(session: Session) -> impl IntoView {
    let is_link = move || session.pointed.get() == SelectionKind::Link;
    let other =
        memo(move || session.chosen.with(|chosen| chosen.last().copied().filter(|_| chosen.len() == 2 && is_link())));
    let peer = memo(move || {
        session.chosen.with(|chosen| chosen.first().copied().filter(|_| chosen.len() == 1 || other.get().is_some()))
    });
    let (report, log) = (RwSignal::new(None), RwSignal::new(Vec::new()));
    let details = PeerDetails { session, requests: RequestScope::new(), peer, other, report, log };
    let (throttle, frames) = (Throttle::new(REFRESH_INTERVAL), frames_while_visible(session, Tab::Live));
    effect(move || {
        peer.get();
        report.set(None);
        log.set(Vec::new());
        details.refresh();
    });
    effect(move || {
        frames.get();
        throttle.run(move || details.refresh());
    });
    view! {
        <section aria-labelledby="peer-title" data-testid="inspector" hidden=flag(move || peer.get().is_none())>
            <h2 id="peer-title">{text(move || details.name())}</h2>
            <DetailTables details=details />
        </section>
    }
}

#[component]
fn DetailTables(details: PeerDetails) -> impl IntoView {
    let is_silent = move || details.report.with(Option::is_none);
    let addresses = text(move || {
        let count = details.report.with(|report| report.as_ref().map(|report| report.known_addresses));
        count.map(|count| format!("Known addresses: {count}")).unwrap_or_default()
    });
    let links = part(move || {
        let (other, report) = (details.other.get(), details.report.get()?);
        Some(details.session.model.with_untracked(|model| inspector::links(model, &report, other.as_ref())))
    });
    let counters = part(move || details.report.with(|report| report.as_ref().map(inspector::counters)));
    // Hide the peer's other details when a link is selected.
    let is_link = move || flag(move || details.other.get().is_some());
    let machine = memo(move || details.remote_machine());
    let facts = part(move || details.session.model.with(|model| inspector::machine(model, &machine.get()?)));
    let machine_page = text(move || machine.get().as_ref().map(route::machine).unwrap_or_default());
    view! {
        <div class="machine-facts" hidden=flag(move || machine.get().is_none())>
            <table class="figures"><tbody>{facts}</tbody></table>
            <a class="button quiet" href=machine_page>"Open in Machines"</a>
        </div>
        <p class="muted" hidden=flag(move || !is_silent() || machine.get().is_some())>"No details available"</p>
        <table class="figures" hidden=flag(is_silent)>
            <thead>
                <tr>{views::table::headers(&["Neighbour", "Round trip", "Mode"])}</tr>
            </thead>
            <tbody data-testid="peer-links">{links}</tbody>
        </table>
        <p class="muted" hidden=is_link()>{addresses}</p>
        <details hidden=is_link()>
            <summary>"Recent files"</summary>
            <ul data-testid="peer-files">{part(move || details.files())}</ul>
        </details>
        <details hidden=flag(move || is_silent() || details.other.get().is_some())>
            <summary>"Counters"</summary>
            <table class="figures">
                <tbody data-testid="peer-counters">{counters}</tbody>
            </table>
        </details>
        <details hidden=is_link()>
            <summary>"Recent events"</summary>
            <ol class="events" data-testid="peer-log">{dynamic(move || details.events())}</ol>
        </details>
    }
}
