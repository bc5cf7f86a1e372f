//! The peer table and its actions. It is also the text alternative to the topology graph.

use dashboard::model::Model;
use dashboard::route::Tab;
use dashboard::views;
use leptos::ev::PointerEvent;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use wasm_bindgen::JsCast;
use web_sys::{Element, Event};

use crate::components::peer_graph::Hovered;
use crate::components::peer_row::PeerTableRow;
use crate::components::reactive::{click, effect, flag, frames_while_visible, memo, part, rows, text};
use crate::findings::Findings;
use crate::pages::{live_commands, local_peers};
use crate::session::Session;
use crate::user;

/// Peers per page.
const PAGE: usize = 50;

#[component]
pub fn Peers(session: Session) -> impl IntoView {
    let limit = RwSignal::new(PAGE);
    let changes = memo(move || session.model.with(Model::peer_changes));
    let peers = memo(move || {
        changes.get();
        session.model.with_untracked(|model| session.chosen.with(|chosen| model.foremost(limit.get(), chosen)))
    });
    deselect_removed(session, changes);
    let frames = frames_while_visible(session, Tab::Live);
    // The upload panel has the control, unless it is hidden.
    let commands = part(move || (!user::permissions().write_files).then(|| live_commands::control(session)));
    let is_empty = memo(move || session.model.with(Model::is_without_peers));
    let empty = part(move || is_empty.get().then(|| view! { <p class="muted">"No peers yet."</p> }));
    let more = memo(move || session.model.with(|model| model.peers_by_address().len() > limit.get()));
    let hovered = use_context::<Hovered>().unwrap_or_default();
    view! {
        <section
            aria-labelledby="network-title"
            on:pointerenter=|event| pin_layout(&event, true)
            on:pointerleave=|event| pin_layout(&event, false)
        >
            <div class="title">
                <h2 id="network-title">"Peers"</h2>
                {local_peers::start_button(session)}
                {commands}
            </div>
            {empty}
            {part(move || link_help(session))}
            <table class="peers" class:empty=flag(move || peers.get().is_empty())>
                <thead>
                    <tr>
                        <th scope="col"><span class="hidden">"Select"</span></th>
                        <th scope="col">"Peer"</th>
                        <th scope="col"><span class="hidden">"Actions"</span></th>
                    </tr>
                </thead>
                <tbody
                    on:mousemove=click(move |event| hovered.set(peer_of_row(&event)))
                    on:pointerleave=move |_| hovered.set(None)
                    on:focusin=move |event| hovered.set(peer_of_row(&event))
                    on:focusout=move |_| hovered.set(None)
                >
                    {rows(move || peers.get(), PeerId::to_string, move |peer| row(session, peer, frames))}
                </tbody>
            </table>
            {part(move || more.get().then(|| {
                let more = click(move |_| limit.update(|limit| *limit += PAGE));
                view! { <button type="button" data-testid="more-peers" data-repeats on:click=more>"More"</button> }
            }))}
        </section>
    }
}

fn deselect_removed(session: Session, changes: Memo<u64>) {
    effect(move || {
        changes.get();
        let exists = |peer: &PeerId| session.model.with_untracked(|model| model.peers_by_address().contains(peer));
        if !session.chosen.with_untracked(|chosen| chosen.iter().all(exists)) {
            session.chosen.update(|chosen| chosen.retain(exists));
        }
    });
}

fn peer_of_row(event: &Event) -> Option<PeerId> {
    event.target()?.unchecked_into::<Element>().closest("tr").ok()??.id().parse().ok()
}

fn link_help(session: Session) -> Option<AnyView> {
    let help = if session.in_cluster.get()? { views::status::invitation_help } else { views::status::link_help };
    session.model.with(help)
}

/// Stops the section above the table from shrinking during a hover, which could move another peer's "Kill" button under
/// the pointer.
fn pin_layout(event: &PointerEvent, pinned: bool) {
    let list = event.current_target().and_then(|list| list.dyn_into::<Element>().ok());
    if let Some(above) = list.and_then(|list| list.previous_element_sibling()) {
        let style = if pinned { format!("min-height:{}px", above.client_height()) } else { String::new() };
        // A failure only affects layout.
        drop(above.set_attribute("style", &style));
    }
}

fn row(session: Session, peer: PeerId, frames: Memo<u64>) -> impl IntoView {
    let findings = use_context::<Findings>();
    let summary = part(move || {
        frames.get();
        let runs = findings.and_then(|findings| findings.running.read().get(&peer).cloned());
        session.model.with_untracked(|model| views::status::peer_summary(model, &peer, runs))
    });
    // Memoised so that other changes to the peer do not recreate a focused button. A row briefly outlives its peer.
    let state = memo(move || {
        let view = session.model.with(|model| Some(model.overview()?.peers.get(&peer)?.state));
        view.unwrap_or(PeerState::Left)
    });
    let state_name = text(move || {
        let machine = session.model.with(|model| Some(model.overview()?.peers.get(&peer)?.machine.as_ref()?.state));
        let remote = machine.filter(|_| !state.get().is_ours());
        remote.map_or_else(|| views::status::state_label(state.get()).to_owned(), |remote| remote.to_string())
    });
    let label = text(move || format!("Select {}", session.model.with(|model| model.peer_label(&peer))));
    view! {
        <PeerTableRow
            peer=peer
            state=state
            state_name=state_name
            choose_it=label
            facts=summary
            chosen=session.chosen
            buttons=local_peers::buttons(session, peer, state)
        />
    }
}
