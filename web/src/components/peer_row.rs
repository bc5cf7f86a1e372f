//! A row of the peer table.

use leptos::callback::{Callable, Callback};
use leptos::html::Td;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;

use crate::components::focus;
use crate::components::peer_graph::SelectedPeers;
use crate::components::peer_graph::selection::choose;
use crate::components::reactive::{Part, Text, click, part, text};

#[derive(Debug, Clone, Copy)]
pub struct PeerActions {
    /// Shuts the peer down gracefully.
    pub leave: Callback<PeerId>,
    /// Stops the peer without notifying its neighbours.
    pub kill: Callback<PeerId>,
    pub rejoin: Callback<PeerId>,
    /// Whether actions are disabled because the server is unreachable.
    pub off: Signal<bool>,
}

#[component]
pub fn PeerTableRow(
    peer: PeerId,
    state: Memo<PeerState>,
    /// The row's `data-state` attribute.
    state_name: Text,
    /// The accessible label of the row's checkbox.
    choose_it: Text,
    /// The peer's name and state, and what it runs.
    facts: Part,
    chosen: SelectedPeers,
    actions: PeerActions,
) -> impl IntoView {
    let cell = NodeRef::<Td>::new();
    let buttons = buttons(peer, state, actions, refocus_after_press(cell, state));
    view! {
        <tr id=peer.to_string() data-testid="peer-row" data-state=state_name>
            <td>
                <input
                    type="checkbox"
                    aria-label=choose_it
                    prop:checked=move || chosen.with(|chosen| chosen.contains(&peer))
                    on:change=move |_| {
                        chosen.update(|chosen| choose(chosen, Some(peer), true));
                        // Keep the row visible when the action tray opens below it.
                        focus::scroll_into_view(peer.to_string());
                    }
                />
            </td>
            <td class="wide" title=peer.to_string()>{facts}</td>
            <td class="actions" node_ref=cell>{buttons}</td>
        </tr>
    }
}

/// Returns a flag to set when a button in `cell` is pressed. If the peer's state then changes and the buttons are
/// replaced, the first new button receives focus.
fn refocus_after_press(cell: NodeRef<Td>, state: Memo<PeerState>) -> StoredValue<bool> {
    let pressed = StoredValue::new(false);
    Effect::new(move |before: Option<PeerState>| {
        let now = state.get();
        if before.is_some_and(|before| before != now) && pressed.get_value() {
            pressed.set_value(false);
            focus::when_lost(move || focus::first_in(cell.try_get_untracked()??.as_ref()));
        }
        now
    });
    pressed
}

fn buttons(peer: PeerId, state: Memo<PeerState>, actions: PeerActions, pressed: StoredValue<bool>) -> impl IntoView {
    let button = move |label: &'static str, testid: &'static str, action: Callback<PeerId>| {
        let press = move |_| {
            pressed.set_value(true);
            action.run(peer);
        };
        view! {
            <button
                type="button"
                class="quiet experiment"
                data-testid=testid
                aria-disabled=text(move || actions.off.get().to_string())
                on:click=click(press)
            >
                {label}
            </button>
        }
    };
    part(move || {
        Some(match state.get() {
            PeerState::Up | PeerState::Frozen | PeerState::StandsBy => {
                let (leave, kill) = (actions.leave, actions.kill);
                (button("Leave", "peer-leave", leave), button("Kill", "peer-kill", kill)).into_any()
            }
            PeerState::Left | PeerState::Killed => button("Rejoin", "peer-rejoin", actions.rejoin).into_any(),
            PeerState::Origin | PeerState::Remote | PeerState::Unknown => return None,
        })
    })
}

/// Returns the commands for the actions that a peer in `state` allows.
pub(crate) fn curl_lines(api: &str, peer: PeerId, state: PeerState) -> Vec<String> {
    let act = |action: &str| {
        format!("curl -H 'Content-Type: application/json' -d '{{\"action\":\"{action}\"}}' {api}/peers/{peer}/actions")
    };
    match state {
        PeerState::Up | PeerState::Frozen | PeerState::StandsBy => {
            vec![format!("curl -X DELETE {api}/peers/{peer}"), act("kill")]
        }
        PeerState::Left | PeerState::Killed => {
            vec![act("rejoin"), format!("curl -X DELETE '{api}/peers/{peer}?forget=true'")]
        }
        PeerState::Origin | PeerState::Remote | PeerState::Unknown => Vec::new(),
    }
}
