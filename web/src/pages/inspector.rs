//! The inspector panel for the selected peer, link or server component.

use std::time::Duration;

use dashboard::html::{self, inspector};
use dashboard::layout::scene::Pointed;
use dashboard::model::Model;
use dashboard::place::Place;
use leptos::prelude::{
    AriaAttributes, ClassAttribute, CustomAttribute, ElementChild, Get, GetUntracked, GlobalAttributes,
    InnerHtmlAttribute, IntoView, Memo, RwSignal, Set, With, WithUntracked, component, view,
};
use shared::ids::{FileId, PeerId};
use shared::wire::event::Entry;
use shared::wire::rest::PeerSaysOut;

use crate::components::changing::{Text, effect, flag, memo, news_at, text};
use crate::pages::calls::{Calls, Pace};
use crate::rest;
use crate::session::{self, Session};

/// Minimum interval between refreshes. Matches the event stream's heartbeat.
const PAUSE: Duration = Duration::from_secs(2);
/// The number of recent events shown.
const EVENTS: usize = 20;
const LINKS: &str = "<th scope=col>Neighbour<th scope=col>Round trip<th scope=col>Mode";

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

    fn shown(self, html: fn(&Model, &PeerSaysOut) -> String) -> Text {
        text(move || {
            let html = |says: &PeerSaysOut| self.session.model.with_untracked(|model| html(model, says));
            self.says.with(|says| says.as_ref().map(html).unwrap_or_default())
        })
    }

    /// Renders the peer's recent events, newest first.
    fn events(self) -> String {
        let Self { session, log, .. } = self;
        let name = |file: &FileId| session.called(file);
        session
            .model
            .with_untracked(|model| log.with(|log| html::entries(model, log.iter(), &name, session::ahead_min(), true)))
    }

    /// Renders the peer's files, newest first.
    fn files(self) -> String {
        let Some(peer) = self.peer.get() else { return String::new() };
        let name = |file: &FileId| self.session.called(file);
        self.says.with(|_| self.session.model.with_untracked(|model| inspector::files(model, &peer, &name)))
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
    let told = memo(move || match session.pointed.get() {
        Pointed::Part(part) => session.model.with(|model| inspector::part(model, part)),
        Pointed::Peers | Pointed::Link => String::new(),
    });
    view! {
        <section
            aria-label="Server component"
            aria-live="polite"
            data-testid="server-part"
            hidden=flag(move || told.with(String::is_empty))
            inner_html=text(move || told.get())
        ></section>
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
    let links = text(move || {
        let (other, says) = (known.other.get(), known.says.get());
        let html = |says: &PeerSaysOut| {
            known.session.model.with_untracked(|model| inspector::links(model, says, other.as_ref()))
        };
        says.as_ref().map(html).unwrap_or_default()
    });
    // Hide the peer's other details when a link is selected.
    let is_link = move || flag(move || known.other.get().is_some());
    view! {
        <p class="muted" hidden=flag(move || !is_silent())>"No details available"</p>
        <table class="figures" hidden=flag(is_silent)>
            <thead>
                <tr inner_html=LINKS></tr>
            </thead>
            <tbody data-testid="peer-links" inner_html=links></tbody>
        </table>
        <p class="muted" hidden=is_link()>{addresses}</p>
        <details hidden=is_link()>
            <summary>"Files"</summary>
            <ul data-testid="peer-files" inner_html=text(move || known.files())></ul>
        </details>
        <details hidden=is_link()>
            <summary>"Counters"</summary>
            <table class="figures">
                <tbody data-testid="peer-counters" inner_html=known.shown(|_, says| inspector::counters(says))></tbody>
            </table>
        </details>
        <details hidden=is_link()>
            <summary>"Recent events"</summary>
            <ol class="events" data-testid="peer-log" inner_html=text(move || known.events())></ol>
        </details>
    }
}
