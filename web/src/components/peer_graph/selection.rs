//! Selection in the topology graph by click, lasso and keyboard.

use std::collections::BTreeSet;

use dashboard::layout::Point;
use dashboard::layout::scene::SelectionKind;
use dashboard::model::Model;
use leptos::ev::{KeyboardEvent, MouseEvent};
use leptos::prelude::*;
use shared::ids::PeerId;

use crate::components::focus;
use crate::components::peer_graph::{RendererSlot, SelectedPeers};

/// Minimum number of points in a lasso. A shorter drag counts as a click.
const LASSO_POINTS: usize = 6;

/// Updates the selection after a click or a completed lasso.
pub(super) fn handle_click(
    slot: RendererSlot,
    chosen: SelectedPeers,
    pointed: RwSignal<SelectionKind>,
    event: &MouseEvent,
) {
    let (peer, extend) = (peer_at(slot, event), event.shift_key() || event.ctrl_key() || event.meta_key());
    let choose_all = |peers: &[PeerId]| {
        chosen.update(|chosen| {
            if !extend {
                chosen.clear();
            }
            chosen.extend(peers);
        });
    };
    if let Some(caught) = finish_lasso(slot) {
        choose_all(&caught);
        pointed.set(SelectionKind::Peers);
        return;
    }
    if let Some((what, peers)) = link_or_component_at(slot, event).filter(|_| peer.is_none()) {
        choose_all(&peers);
        pointed.set(what);
        return;
    }
    chosen.update(|chosen| choose(chosen, peer, extend));
    pointed.set(SelectionKind::Peers);
    focus_row(peer);
}

/// Returns the server component, or the link and its two peers, under the pointer.
fn link_or_component_at(slot: RendererSlot, event: &MouseEvent) -> Option<(SelectionKind, Vec<PeerId>)> {
    slot.try_with_value(|slot| {
        let (scene, at) = (&slot.as_ref()?.scene, pointer_position(event));
        let part = scene.part_at(at).map(|part| (SelectionKind::Part(part), Vec::new()));
        part.or_else(|| scene.link_at(at).map(|(one, other)| (SelectionKind::Link, vec![one, other])))
    })?
}

/// Moves focus to the peer's row in the peer table, if there is one.
fn focus_row(peer: Option<PeerId>) {
    let row = peer.and_then(|peer| focus::by_id(&peer.to_string()));
    row.and_then(|row| focus::first_in(&row)).as_ref().map(focus::focus_without_scroll);
}

/// Handles a key press. Arrow keys step through the peers in table order, then the server components. Shift extends the
/// selection, Enter focuses the peer's row and Escape clears the selection.
pub(super) fn handle_key(
    slot: RendererSlot,
    model: RwSignal<Model>,
    chosen: SelectedPeers,
    pointed: RwSignal<SelectionKind>,
    event: &KeyboardEvent,
) {
    let is_forward = match event.key().as_str() {
        "ArrowRight" | "ArrowDown" => true,
        "ArrowLeft" | "ArrowUp" => false,
        "Enter" => return focus_row(chosen.with_untracked(|chosen| chosen.first().copied())),
        "Escape" => {
            pointed.set(SelectionKind::Peers);
            return chosen.update(BTreeSet::clear);
        }
        _ => return,
    };
    event.prevent_default();
    let parts = slot.with_value(|slot| slot.as_ref().map_or(0, |picture| picture.scene.stations.len()));
    let (peer, part) = model.with_untracked(|model| {
        let peers = model.peers_by_address();
        let mut are_chosen = peers.iter().map(|peer| chosen.with_untracked(|chosen| chosen.contains(peer)));
        let now = match pointed.get_untracked() {
            SelectionKind::Part(part) => Some(peers.len() + part),
            _ if is_forward => are_chosen.rposition(|is_chosen| is_chosen),
            _ => are_chosen.position(|is_chosen| is_chosen),
        };
        let next = match now {
            Some(now) if is_forward => now + 1,
            None if is_forward => 0,
            now => now.unwrap_or(peers.len()).wrapping_sub(1),
        };
        (peers.get(next).copied(), next.checked_sub(peers.len()).filter(|part| *part < parts))
    });
    if peer.is_some() {
        pointed.set(SelectionKind::Peers);
        chosen.update(|chosen| choose(chosen, peer, event.shift_key()));
    } else if let Some(part) = part {
        chosen.update(BTreeSet::clear);
        pointed.set(SelectionKind::Part(part));
    }
}

/// Selects only `peer`, or toggles it in the existing selection if `extend` is set.
pub fn choose(chosen: &mut BTreeSet<PeerId>, peer: Option<PeerId>, extend: bool) {
    if !extend {
        chosen.clear();
    }
    if let Some(peer) = peer.filter(|peer| !chosen.remove(peer)) {
        chosen.insert(peer);
    }
}

/// Returns the peer under the pointer.
pub(super) fn peer_at(slot: RendererSlot, event: &MouseEvent) -> Option<PeerId> {
    slot.try_with_value(|slot| slot.as_ref()?.scene.peer_at(pointer_position(event)))?
}

fn pointer_position(event: &MouseEvent) -> Point {
    Point { x: event.offset_x().into(), y: event.offset_y().into() }
}

/// Extends the lasso during a drag that started outside any peer. Returns whether a redraw is needed.
pub(super) fn draw_lasso(slot: RendererSlot, event: &MouseEvent) -> bool {
    let is_down = event.buttons() == 1;
    let drawn = slot.try_update_value(|slot| {
        let picture = slot.as_mut()?;
        let (at, begins) = (pointer_position(event), picture.lasso.is_empty());
        if !is_down {
            picture.lasso.clear();
        } else if !begins || picture.scene.peer_at(at).is_none() {
            picture.lasso.push(at);
        }
        Some(!(begins && picture.lasso.is_empty()))
    });
    drawn.flatten().unwrap_or(false)
}

/// Ends the lasso and returns the peers inside it, or `None` if there was no lasso.
fn finish_lasso(slot: RendererSlot) -> Option<Vec<PeerId>> {
    slot.try_update_value(|slot| {
        let picture = slot.as_mut()?;
        let line = std::mem::take(&mut picture.lasso);
        (line.len() >= LASSO_POINTS).then(|| picture.scene.peers_within(&line))
    })?
}
