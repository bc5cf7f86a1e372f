//! Draws a scene on a canvas. Each peer state has both a colour and a shape. Colour is reserved for activity and
//! faults.

use std::collections::BTreeSet;
use std::f64::consts::TAU;

use dashboard::layout::axis::Axis;
use dashboard::layout::scene::{ComponentNode, Node, PeerProgress, Scene, SelectionKind};
use dashboard::layout::{Point, Polar, Size};
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use wasm_bindgen::JsValue;
use web_sys::CanvasRenderingContext2d;

use crate::components::peer_graph::bounding_box::BoundingBox;
use crate::components::peer_graph::palette::Palette;

/// Maximum node radius. Nodes shrink in crowded graphs.
const RADIUS: f64 = 14.0;
/// Minimum radius of an unhealthy peer.
const UNHEALTHY_RADIUS: f64 = 8.0;
/// Half the width of a server component's square.
const COMPONENT_RADIUS: f64 = 6.0;
/// Above this count, links are drawn faintly so that they do not merge into a grey disc. Selected links still stand
/// out.
const MANY_LINKS: usize = 600;
/// Estimated width of a label character, as a fraction of its height.
const CHAR_WIDTH: f64 = 2.0 / 3.0;
/// Minimum peer spacing, in label heights, for labelling every peer. Below it, only the origin and selected or
/// unhealthy peers are labelled.
const LABEL_SPACING: f64 = 3.0;
/// Estimated factor by which peers are closer together in the propagation view than in the default layout.
const RING_CROWDING: f64 = 1.6;

#[derive(Debug, Clone, Copy)]
pub struct FrameParams<'a> {
    /// The browser's monotonic clock.
    pub now_ms: f64,
    /// The canvas's size in CSS pixels.
    pub size: Size,
    /// Whether the user prefers reduced motion. Links then light up instead of carrying dots.
    pub still: bool,
    /// The selected peers, whose links are highlighted.
    pub chosen: &'a BTreeSet<PeerId>,
    /// Whether the selection is of peers, a link or a server component.
    pub pointed: SelectionKind,
    /// The points of the lasso selection in progress.
    pub lasso: &'a [Point],
}

/// Draws the animated layer of messages in flight.
pub fn messages(context: &CanvasRenderingContext2d, scene: &Scene, palette: &Palette, frame: FrameParams<'_>) {
    context.clear_rect(0.0, 0.0, frame.size.width, frame.size.height);
    let painter = Painter { context, scene, palette };
    painter.messages(frame, false);
    painter.messages(frame, true);
}

/// Draws the background layer: rings, links, server components and peers.
pub fn background(context: &CanvasRenderingContext2d, scene: &Scene, palette: &Palette, frame: FrameParams<'_>) {
    let painter = Painter { context, scene, palette };
    context.clear_rect(0.0, 0.0, frame.size.width, frame.size.height);
    context.set_text_align("center");
    context.set_text_baseline("middle");
    context.set_font(&format!("600 {}px {}", palette.size, palette.font));
    match scene.axis {
        Some(axis) => painter.rings(axis),
        None => painter.free_slots(),
    }
    painter.links();
    painter.components();
    painter.chosen(frame.chosen, frame.pointed);
    // Drawing fails only for a negative radius, which cannot occur.
    let taken = painter.nodes(frame.chosen).unwrap_or_default();
    if let Some(axis) = scene.axis {
        painter.ring_labels(axis, &taken);
    }
    painter.lasso(frame.lasso);
}

struct Painter<'a> {
    context: &'a CanvasRenderingContext2d,
    scene: &'a Scene,
    palette: &'a Palette,
}

impl Painter<'_> {
    /// Draws a ring for each mark on the radial axis.
    fn rings(&self, axis: Axis) {
        let middle = self.scene.middle();
        for mark in axis.marks() {
            let reach = self.scene.ring(axis, Some(mark));
            self.stroke(&self.palette.seed, 1.0, || self.circle(middle, reach));
        }
    }

    /// Labels the rings, skipping labels that would overlap a peer.
    fn ring_labels(&self, axis: Axis, taken: &[BoundingBox]) {
        for mark in axis.marks() {
            let place = Polar { turn: self.scene.names_at, reach: self.scene.ring(axis, Some(mark)) };
            let (name, at) = (axis.name(mark), place.from(self.scene.middle()));
            let bounds = self.text_bounds(&name, at);
            if !taken.iter().any(|other| bounds.overlaps(other)) {
                self.write(&name, bounds.centre, &self.palette.soft);
            }
        }
    }

    fn lasso(&self, line: &[Point]) {
        self.stroke(&self.palette.ink, 1.0, || line.iter().for_each(|at| self.context.line_to(at.x, at.y)));
    }

    /// Draws a dot at each unoccupied peer position.
    fn free_slots(&self) {
        let taken = self.scene.nodes.entries();
        for slot in (0..self.scene.slots.count()).filter(|slot| !taken.iter().any(|(_, node)| node.slot == *slot)) {
            let at = self.scene.slots.place(slot).from(self.scene.middle());
            self.fill(&self.palette.seed, || self.circle(at, 2.0));
        }
    }

    fn links(&self) {
        // One-pixel lines draw ten times faster than wider ones, and the map has thousands.
        let (colour, width) = match self.scene.axis {
            Some(_) => (&self.palette.news, 1.2),
            None if self.scene.links.len() > MANY_LINKS => (&self.palette.seed, 1.0),
            None => (&self.palette.vine, 1.0),
        };
        self.stroke(colour, width, || {
            for (from, to) in &self.scene.links {
                if let (Some(from), Some(to)) = (self.scene.nodes.get(from), self.scene.nodes.get(to)) {
                    self.link_path(from.at, to.at);
                }
            }
        });
    }

    /// Draws the server components and the path that changes take through them.
    fn components(&self) {
        let (palette, components) = (self.palette, &self.scene.stations);
        let entry = self.scene.entry.and_then(|entry| self.scene.nodes.get(&entry)).map(|entry| entry.at);
        self.stroke(&palette.edge, 1.2, || {
            let next = components.iter().skip(1).map(|component| component.at).chain(entry);
            components.iter().zip(next).for_each(|(component, next)| self.link_path(component.at, next));
        });
        for ComponentNode { part, at, .. } in components {
            let has_acted = part.after_ms.is_some();
            let colour = match part.tone {
                "wait" => &palette.wait,
                "bad" => &palette.dead,
                _ if has_acted => &palette.news,
                _ => &palette.ink,
            };
            let Point { x, y } = at.from(self.scene.middle());
            self.fill(colour, || {
                self.context.rect(
                    x - COMPONENT_RADIUS,
                    y - COMPONENT_RADIUS,
                    2.0 * COMPONENT_RADIUS,
                    2.0 * COMPONENT_RADIUS,
                );
            });
            // Components on trace rings are too close together to label. The timeline names them instead.
            if !has_acted {
                let below = self.text_bounds(&part.words, Point { x, y: y + COMPONENT_RADIUS + palette.size * 0.9 });
                let is_below = self.scene.is_tall || below.width + 2.0 * COMPONENT_RADIUS > x;
                let beside = if is_below { below.centre } else { Point { x: x - 2.0 * COMPONENT_RADIUS, y } };
                self.context.set_text_align(if is_below { "center" } else { "right" });
                self.write(&part.words, beside, if part.tone == "ink" { &palette.soft } else { &palette.ink });
            }
        }
        self.context.set_text_align("center");
    }

    /// Highlights the selection: peers and their links, a single link or a server component.
    fn chosen(&self, chosen: &BTreeSet<PeerId>, pointed: SelectionKind) {
        let is_selected = |(from, to): &&(PeerId, PeerId)| match pointed {
            SelectionKind::Link => chosen.contains(from) && chosen.contains(to),
            SelectionKind::Peers | SelectionKind::Part(_) => chosen.contains(from) || chosen.contains(to),
        };
        self.stroke(&self.palette.ink, 2.5, || {
            for (from, to) in self.scene.links.iter().filter(is_selected) {
                if let (Some(from), Some(to)) = (self.scene.nodes.get(from), self.scene.nodes.get(to)) {
                    self.link_path(from.at, to.at);
                }
            }
            for node in chosen.iter().filter_map(|peer| self.scene.nodes.get(peer)) {
                self.circle(node.at.from(self.scene.middle()), self.radius() + 6.0);
            }
            if let SelectionKind::Part(part) = pointed
                && let Some(component) = self.scene.stations.get(part)
            {
                self.circle(component.at.from(self.scene.middle()), 1.7 * COMPONENT_RADIUS);
            }
        });
    }

    fn radius(&self) -> f64 {
        (self.spacing() / 4.0).clamp(2.0, RADIUS)
    }

    fn spacing(&self) -> f64 {
        let distance = self.scene.slots.distance();
        if self.scene.axis.is_some() { distance / RING_CROWDING } else { distance }
    }

    /// Adds a link to the current path, curving around the centre.
    fn link_path(&self, from: Polar, to: Polar) {
        let middle = self.scene.middle();
        let start = from.from(middle);
        self.context.move_to(start.x, start.y);
        for [a, b, end] in from.curves_to(to, middle) {
            self.context.bezier_curve_to(a.x, a.y, b.x, b.y, end.x, end.y);
        }
    }

    /// Draws the messages in flight: those new to their receiver if `fresh` is set, and duplicates otherwise.
    fn messages(&self, frame: FrameParams<'_>, fresh: bool) {
        let (colour, radius) = if fresh { (&self.palette.news, 4.5) } else { (&self.palette.edge, 2.5) };
        let draw = || {
            for particle in self.scene.particles.iter().filter(|particle| particle.fresh == fresh) {
                let ends = self.scene.nodes.get(&particle.from).zip(self.scene.nodes.get(&particle.to));
                let (Some((from, to)), Some(progress)) = (ends, particle.progress(frame.now_ms)) else { continue };
                if frame.still {
                    self.link_path(from.at, to.at);
                } else {
                    self.circle(from.at.towards(to.at, progress).from(self.scene.middle()), radius);
                }
            }
        };
        if frame.still {
            self.stroke(colour, radius / 1.5, draw);
        } else {
            self.fill(colour, draw);
        }
    }

    /// Draws the peers and their labels, and returns their bounding boxes.
    fn nodes(&self, chosen: &BTreeSet<PeerId>) -> Result<Vec<BoundingBox>, JsValue> {
        let (radius, mut taken) = (self.radius(), Vec::new());
        let has_space = !self.palette.sparse_labels && self.scene.slots.distance() >= LABEL_SPACING * self.palette.size;
        // Draw unhealthy peers last, so that they are on top.
        for unhealthy in [false, true] {
            let radius = if unhealthy { radius.max(UNHEALTHY_RADIUS) } else { radius };
            for (_, node) in self.scene.nodes.entries().iter().filter(|(_, node)| is_unhealthy(node.state) == unhealthy)
            {
                let centre = node.at.from(self.scene.middle());
                self.fill(&self.palette.paper, || self.circle(centre, radius + 2.5));
                self.shape(node, centre, radius)?;
                taken.push(BoundingBox { centre, width: 2.0 * radius, height: 2.0 * radius });
            }
        }
        let shapes = taken.len();
        // Label the origin and unhealthy peers first.
        let has_priority = |node: &Node| is_unhealthy(node.state) || node.state == PeerState::Origin;
        for priority in [true, false] {
            for (peer, node) in self.scene.nodes.entries().iter().filter(|(_, node)| has_priority(node) == priority) {
                let unhealthy = is_unhealthy(node.state);
                let radius = if unhealthy { radius.max(UNHEALTHY_RADIUS) } else { radius };
                let centre = node.at.from(self.scene.middle());
                let bounds =
                    self.text_bounds(&node.label, Point { y: centre.y + radius + self.palette.size * 0.9, ..centre });
                // Avoid overlaps. Priority labels may cover other nodes, but not other labels.
                let is_free = |from: usize| !taken.iter().skip(from).any(|other| bounds.overlaps(other));
                if chosen.contains(peer) || priority && is_free(shapes) || has_space && is_free(0) {
                    self.write(
                        &node.label,
                        bounds.centre,
                        if unhealthy { &self.palette.ink } else { &self.palette.soft },
                    );
                    taken.push(bounds);
                }
            }
        }
        Ok(taken)
    }

    /// Returns the bounding box of `text` centred on `at`, shifted sideways if needed to fit the canvas.
    fn text_bounds(&self, text: &str, at: Point) -> BoundingBox {
        let length = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let width = f64::from(length) * CHAR_WIDTH * self.palette.size;
        let x = at.x.min(2.0 * self.scene.middle().x - width / 2.0).max(width / 2.0);
        BoundingBox { centre: Point { x, ..at }, width, height: self.palette.size }
    }

    /// Draws a peer: a disc (up), square (origin), ring (left or standby), cross (killed), two bars (frozen) or diamond
    /// (remote; hollow if its state is unknown). In a trace, the disc's fill shows download progress.
    fn shape(&self, node: &Node, at: Point, radius: f64) -> Result<(), JsValue> {
        let (context, palette, Point { x, y }) = (self.context, self.palette, at);
        let shows_trace = self.scene.axis.is_some();
        let colour = match node.state {
            PeerState::Killed => &palette.dead,
            PeerState::StandsBy | PeerState::Frozen => &palette.wait,
            PeerState::Up | PeerState::Origin | PeerState::Remote if !shows_trace => &palette.ink,
            PeerState::Up | PeerState::Origin | PeerState::Remote if node.told.is_some() => &palette.news,
            PeerState::Up | PeerState::Origin | PeerState::Remote | PeerState::Left | PeerState::Unknown => {
                &palette.edge
            }
        };
        context.set_stroke_style_str(colour);
        context.set_fill_style_str(&palette.paper);
        let is_thick = matches!(node.state, PeerState::Killed | PeerState::Frozen);
        context.set_line_width(if is_thick { radius / 2.5 } else { 1.8 });
        context.begin_path();
        match node.state {
            PeerState::Up => {
                context.arc(x, y, radius, 0.0, TAU)?;
                context.fill();
                let held =
                    if shows_trace { node.told.map_or(0, |progress: PeerProgress| progress.held_percent) } else { 100 };
                self.fill_sector(at, radius, held, colour)?;
                context.begin_path();
                context.arc(x, y, radius, 0.0, TAU)?;
            }
            PeerState::Origin => {
                let half = radius * 0.85;
                context.set_fill_style_str(colour);
                context.rect(x - half, y - half, 2.0 * half, 2.0 * half);
                context.fill();
            }
            PeerState::Left | PeerState::StandsBy => {
                context.arc(x, y, radius * 0.9, 0.0, TAU)?;
                context.fill();
            }
            PeerState::Frozen => {
                for side in [-0.45, 0.45] {
                    context.move_to(x + radius * side, y - radius * 0.8);
                    context.line_to(x + radius * side, y + radius * 0.8);
                }
            }
            PeerState::Killed => {
                let arm = radius * 0.7;
                for side in [-1.0, 1.0] {
                    context.move_to(x - arm, y - arm * side);
                    context.line_to(x + arm, y + arm * side);
                }
            }
            PeerState::Remote | PeerState::Unknown => {
                if node.state == PeerState::Remote {
                    context.set_fill_style_str(colour);
                }
                context.move_to(x, y - radius);
                context.line_to(x + radius, y);
                context.line_to(x, y + radius);
                context.line_to(x - radius, y);
                context.close_path();
                context.fill();
            }
        }
        context.stroke();
        Ok(())
    }

    /// Fills `percent` of a disc, clockwise from the top.
    fn fill_sector(&self, at: Point, radius: f64, percent: u64, colour: &str) -> Result<(), JsValue> {
        let share = f64::from(u32::try_from(percent).unwrap_or(100)) / 100.0;
        self.context.set_fill_style_str(colour);
        self.context.begin_path();
        self.context.move_to(at.x, at.y);
        self.context.arc(at.x, at.y, radius, -TAU / 4.0, TAU * (share - 0.25))?;
        self.context.fill();
        Ok(())
    }

    fn circle(&self, at: Point, radius: f64) {
        self.context.move_to(at.x + radius, at.y);
        if let Err(error) = self.context.arc(at.x, at.y, radius, 0.0, TAU) {
            leptos::logging::warn!("failed to draw a circle: {error:?}");
        }
    }

    fn fill(&self, colour: &str, path: impl FnOnce()) {
        self.context.set_fill_style_str(colour);
        self.context.begin_path();
        path();
        self.context.fill();
    }

    fn stroke(&self, colour: &str, width: f64, path: impl FnOnce()) {
        self.context.set_stroke_style_str(colour);
        self.context.set_line_width(width);
        self.context.begin_path();
        path();
        self.context.stroke();
    }

    /// Draws text with a halo, which keeps it legible over links.
    fn write(&self, text: &str, at: Point, colour: &str) {
        self.context.set_line_width(4.0);
        self.context.set_line_join("round");
        self.context.set_stroke_style_str(&self.palette.paper);
        self.context.set_fill_style_str(colour);
        let written =
            self.context.stroke_text(text, at.x, at.y).and_then(|()| self.context.fill_text(text, at.x, at.y));
        if let Err(error) = written {
            leptos::logging::warn!("failed to draw a label: {error:?}");
        }
    }
}

fn is_unhealthy(state: PeerState) -> bool {
    matches!(state, PeerState::Left | PeerState::Killed | PeerState::StandsBy | PeerState::Frozen)
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{FrameParams as Moment, background as ground};
