//! A row of the peer table.

use leptos::html::Td;
use leptos::prelude::*;
use shared::ids::PeerId;
use shared::wire::event::PeerState;

use crate::components::focus;
use crate::components::peer_graph::SelectedPeers;
use crate::components::peer_graph::selection::choose;
use crate::components::reactive::{Part, Text, click};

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
    /// The actions that its state allows.
    buttons: Part,
) -> impl IntoView {
    let cell = NodeRef::<Td>::new();
    let pressed = refocus_after_press(cell, state);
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
            <td class="actions" node_ref=cell on:click=click(move |_| pressed.set_value(true))>{buttons}</td>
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
