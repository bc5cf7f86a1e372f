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
    selected: SelectedPeers,
    selection_kind: RwSignal<SelectionKind>,
    event: &MouseEvent,
) {
    let (peer, extend) = (peer_at(slot, event), event.shift_key() || event.ctrl_key() || event.meta_key());
    let select_all = |peers: &[PeerId]| {
        selected.update(|selected| {
            if !extend {
                selected.clear();
            }
            selected.extend(peers);
        });
    };
    if let Some(enclosed) = finish_lasso(slot) {
        select_all(&enclosed);
        selection_kind.set(SelectionKind::Peers);
        return;
    }
    if let Some((kind, peers)) = link_or_component_at(slot, event).filter(|_| peer.is_none()) {
        select_all(&peers);
        selection_kind.set(kind);
        return;
    }
    selected.update(|selected| choose(selected, peer, extend));
    selection_kind.set(SelectionKind::Peers);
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
    selected: SelectedPeers,
    selection_kind: RwSignal<SelectionKind>,
    event: &KeyboardEvent,
) {
    let is_forward = match event.key().as_str() {
        "ArrowRight" | "ArrowDown" => true,
        "ArrowLeft" | "ArrowUp" => false,
        "Enter" => return focus_row(selected.with_untracked(|selected| selected.first().copied())),
        "Escape" => {
            selection_kind.set(SelectionKind::Peers);
            return selected.update(BTreeSet::clear);
        }
        _ => return,
    };
    event.prevent_default();
    let parts = slot.with_value(|slot| slot.as_ref().map_or(0, |renderer| renderer.scene.stations.len()));
    let (peer, part) = model.with_untracked(|model| {
        let peers = model.peers_by_address();
        let mut flags = peers.iter().map(|peer| selected.with_untracked(|selected| selected.contains(peer)));
        let now = match selection_kind.get_untracked() {
            SelectionKind::Part(part) => Some(peers.len() + part),
            _ if is_forward => flags.rposition(|is_selected| is_selected),
            _ => flags.position(|is_selected| is_selected),
        };
        let next = match now {
            Some(now) if is_forward => now + 1,
            None if is_forward => 0,
            now => now.unwrap_or(peers.len()).wrapping_sub(1),
        };
        (peers.get(next).copied(), next.checked_sub(peers.len()).filter(|part| *part < parts))
    });
    if peer.is_some() {
        selection_kind.set(SelectionKind::Peers);
        selected.update(|selected| choose(selected, peer, event.shift_key()));
    } else if let Some(part) = part {
        selected.update(BTreeSet::clear);
        selection_kind.set(SelectionKind::Part(part));
    }
}

/// Selects only `peer`, or toggles it in the existing selection if `extend` is set.
pub fn choose(selected: &mut BTreeSet<PeerId>, peer: Option<PeerId>, extend: bool) {
    if !extend {
        selected.clear();
    }
    if let Some(peer) = peer.filter(|peer| !selected.remove(peer)) {
        selected.insert(peer);
    }
}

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
        let renderer = slot.as_mut()?;
        let (at, begins) = (pointer_position(event), renderer.lasso.is_empty());
        if !is_down {
            renderer.lasso.clear();
        } else if !begins || renderer.scene.peer_at(at).is_none() {
            renderer.lasso.push(at);
        }
        Some(!(begins && renderer.lasso.is_empty()))
    });
    drawn.flatten().unwrap_or(false)
}

/// Ends the lasso and returns the peers inside it, or `None` if there was no lasso.
fn finish_lasso(slot: RendererSlot) -> Option<Vec<PeerId>> {
    slot.try_update_value(|slot| {
        let renderer = slot.as_mut()?;
        let line = std::mem::take(&mut renderer.lasso);
        (line.len() >= LASSO_POINTS).then(|| renderer.scene.peers_within(&line))
    })?
}
