//! The inspector panel for the selected peer, link or server component.

use std::time::Duration;

use dashboard::layout::scene::Pointed;
use dashboard::picture;
use dashboard::place::Place;
use dashboard::views::{self, inspector};
use leptos::prelude::*;
use shared::ids::{FileId, PeerId};
use shared::wire::event::Entry;
use shared::wire::rest::PeerSaysOut;

use crate::components::changing::{dynamic, effect, flag, memo, news_at, part, text};
use crate::pages::calls::{Calls, Pace};
use crate::rest;
use crate::session::{self, Session};

/// Minimum interval between refreshes. Matches the event stream's heartbeat.
const PAUSE: Duration = Duration::from_secs(2);
/// The number of recent events shown.
const EVENTS: usize = 20;

/// The data fetched for the selected peer. Copies share state.
#[derive(Debug, Clone, Copy)]
struct Known {
    session: Session,
    calls: Calls,
    /// The only selected peer, or one end of the selected link.
    peer: Memo<Option<PeerId>>,
    /// The other end of the selected link.
    other: Memo<Option<PeerId>>,
    /// `None` if the peer has not responded.
    says: RwSignal<Option<PeerSaysOut>>,
    log: RwSignal<Vec<Entry>>,
}

impl Known {
    fn ask(self) {
        let Some(peer) = self.peer.get_untracked() else { return };
        let user = self.session.user.get_untracked();
        self.calls.run(async move {
            let said = rest::peer_says(&user, peer).await;
            let events = rest::events(&user, &format!("limit={EVENTS}&peer={peer}")).await;
            if self.peer.get_untracked() == Some(peer) {
                self.says.set(said.ok().flatten());
                self.log.set(events.unwrap_or_default());
            }
        });
    }

    /// Renders the peer's recent events, newest first.
    fn events(self) -> AnyView {
        let Self { session, log, .. } = self;
        let name = |file: &FileId| session.called(file);
        session.model.with_untracked(|model| {
            log.with(|log| views::events::log(model, log.iter(), &name, session::ahead_min(), true))
        })
    }

    /// Renders the peer's files, newest first.
    fn files(self) -> Option<AnyView> {
        let peer = self.peer.get()?;
        let name = |file: &FileId| self.session.called(file);
        self.says.with(|_| self.session.model.with_untracked(|model| Some(inspector::files(model, &peer, &name))))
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
        Pointed::Part(index) => session.model.with(|model| index < picture::parts(model, None).len()).then_some(index),
        Pointed::Peers | Pointed::Link => None,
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
    let is_link = move || session.pointed.get() == Pointed::Link;
    let other =
        memo(move || session.chosen.with(|chosen| chosen.last().copied().filter(|_| chosen.len() == 2 && is_link())));
    let peer = memo(move || {
        session.chosen.with(|chosen| chosen.first().copied().filter(|_| chosen.len() == 1 || other.get().is_some()))
    });
    let (says, log) = (RwSignal::new(None), RwSignal::new(Vec::new()));
    let known = Known { session, calls: Calls::new(), peer, other, says, log };
    let (pace, news) = (Pace::new(PAUSE), news_at(session, Place::Live));
    effect(move || {
        peer.get();
        says.set(None);
        log.set(Vec::new());
        known.ask();
    });
    effect(move || {
        news.get();
        pace.run(move || known.ask());
    });
    view! {
        <section aria-labelledby="peer-title" data-testid="inspector" hidden=flag(move || peer.get().is_none())>
            <h2 id="peer-title">{text(move || known.name())}</h2>
            <Told known=known />
        </section>
    }
}

#[component]
fn Told(known: Known) -> impl IntoView {
    let is_silent = move || known.says.with(Option::is_none);
    let addresses = text(move || {
        let count = known.says.with(|says| says.as_ref().map(|says| says.known_addresses));
        count.map(|count| format!("Known addresses: {count}")).unwrap_or_default()
    });
    let links = part(move || {
        let (other, says) = (known.other.get(), known.says.get()?);
        Some(known.session.model.with_untracked(|model| inspector::links(model, &says, other.as_ref())))
    });
    let counters = part(move || known.says.with(|says| says.as_ref().map(inspector::counters)));
    // Hide the peer's other details when a link is selected.
    let is_link = move || flag(move || known.other.get().is_some());
    view! {
        <p class="muted" hidden=flag(move || !is_silent())>"No details available"</p>
        <table class="figures" hidden=flag(is_silent)>
            <thead>
                <tr>{views::table::headers(&["Neighbour", "Round trip", "Mode"])}</tr>
            </thead>
            <tbody data-testid="peer-links">{links}</tbody>
        </table>
        <p class="muted" hidden=is_link()>{addresses}</p>
        <details hidden=is_link()>
            <summary>"Files"</summary>
            <ul data-testid="peer-files">{part(move || known.files())}</ul>
        </details>
        <details hidden=is_link()>
            <summary>"Counters"</summary>
            <table class="figures">
                <tbody data-testid="peer-counters">{counters}</tbody>
            </table>
        </details>
        <details hidden=is_link()>
            <summary>"Recent events"</summary>
            <ol class="events" data-testid="peer-log">{dynamic(move || known.events())}</ol>
        </details>
    }
}
