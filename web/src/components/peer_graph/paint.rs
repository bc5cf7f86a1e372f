//! Draws a scene on a canvas. Each peer state has both a colour and a shape.

use std::collections::BTreeSet;
use std::f64::consts::TAU;

use dashboard::layout::axis::Axis;
use dashboard::layout::labels::{self, Bounds, Label, SELECTION_GAP};
use dashboard::layout::scene::{COMPONENT_RADIUS, ComponentNode, Node, Scene, SelectionKind};
use dashboard::layout::status::Status;
use dashboard::layout::{Point, Polar, Size};
use shared::ids::PeerId;
use wasm_bindgen::JsValue;
use web_sys::CanvasRenderingContext2d;

use crate::components::peer_graph::palette::Palette;

/// Above this count, links are drawn faintly so that they do not merge into a grey disc. Selected links still stand
/// out.
const MANY_LINKS: usize = 600;
/// Above this count, even faint links merge, so the map draws only those of the selection.
const MAX_LINKS: usize = 1500;
/// Opacity of the links in a ripple, and of the same links in a large one.
const RIPPLE_OPACITY: f64 = 0.55;
const CROWDED_OPACITY: f64 = 0.08;

/// Polygons and lines of the marks, in mark radii from the centre.
type Path = [(f64, f64)];
const DIAMOND: &Path = &[(0.0, -1.1), (1.1, 0.0), (0.0, 1.1), (-1.1, 0.0)];
const SQUARE: &Path = &[(-0.7, -0.7), (0.7, -0.7), (0.7, 0.7), (-0.7, 0.7)];
const TRIANGLE: &Path = &[(0.0, -1.0), (1.0, 0.85), (-1.0, 0.85)];
const CROSS: &[&Path] = &[&[(-0.65, -0.65), (0.65, 0.65)], &[(-0.65, 0.65), (0.65, -0.65)]];
const BARS: &[&Path] = &[&[(-0.4, -0.7), (-0.4, 0.7)], &[(0.4, -0.7), (0.4, 0.7)]];
const DASH: &[&Path] = &[&[(-0.45, 0.0), (0.45, 0.0)]];
const EXCLAMATION: &[&Path] = &[&[(0.0, -0.3), (0.0, 0.2)], &[(0.0, 0.5), (0.0, 0.52)]];
const QUESTION: &[&Path] =
    &[&[(-0.22, -0.3), (0.0, -0.46), (0.22, -0.28), (0.0, 0.0), (0.0, 0.14)], &[(0.0, 0.44), (0.0, 0.46)]];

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
    context.set_line_join("round");
    context.set_line_cap("round");
    context.set_text_baseline("middle");
    context.set_font(&format!("500 {}px {}", palette.size, palette.font));
    match scene.axis {
        Some(axis) => painter.rings(axis),
        None => painter.free_slots(),
    }
    painter.links();
    painter.sectors();
    painter.components();
    painter.chosen(frame.chosen, frame.pointed);
    painter.nodes();
    for label in labels::place(scene, frame.chosen, palette.size, palette.sparse_labels) {
        painter.write(&label);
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

    /// Draws the borders between zones.
    fn sectors(&self) {
        let middle = self.scene.middle();
        self.stroke(&self.palette.edge, 1.0, || {
            for [end, _] in self.scene.overlay.sectors.iter().map(|sector| self.scene.outline(sector)) {
                let end = end.from(middle);
                self.context.move_to(middle.x, middle.y);
                self.context.line_to(end.x, end.y);
            }
        });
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
            Some(_) if self.scene.links.len() > MANY_LINKS => (&self.palette.news, 1.0),
            Some(_) => (&self.palette.news, 1.4),
            None if self.scene.links.len() > MAX_LINKS => return,
            None if self.scene.links.len() > MANY_LINKS => (&self.palette.seed, 1.0),
            None => (&self.palette.vine, 1.0),
        };
        if self.scene.axis.is_some() {
            let is_crowded = self.scene.links.len() > MANY_LINKS;
            self.context.set_global_alpha(if is_crowded { CROWDED_OPACITY } else { RIPPLE_OPACITY });
        }
        self.stroke(colour, width, || {
            for (from, to) in &self.scene.links {
                if let (Some(from), Some(to)) = (self.scene.nodes.get(from), self.scene.nodes.get(to)) {
                    self.link_path(from.at, to.at);
                }
            }
        });
        self.context.set_global_alpha(1.0);
    }

    /// Draws the server components and the path that changes take through them. The path is dashed where it is broken or
    /// not yet known.
    fn components(&self) {
        let components = &self.scene.stations;
        let end = self.scene.pipeline_end().map(|(node, is_entry)| (node.at, is_entry));
        let mut following = components.iter().skip(1).map(|next| (next.at, next.part.tone != "bad")).chain(end);
        for ComponentNode { part, at, .. } in components {
            let tone = if part.tone == "ink" && part.after_ms.is_some() { "news" } else { part.tone };
            if let Some((next, is_open)) = following.next() {
                self.context.save();
                if !is_open || tone == "bad" {
                    // On failure the line is solid.
                    drop(self.context.set_line_dash(&js_sys::Array::of1(&JsValue::from(4))));
                }
                let colour = self.palette.mark(if tone == "ink" { "idle" } else { tone });
                self.stroke(colour, 1.6, || self.link_path(*at, next));
                self.context.restore();
            }
            let (Point { x, y }, half) = (at.from(self.scene.middle()), COMPONENT_RADIUS);
            self.fill(self.palette.mark(tone), || self.context.rect(x - half, y - half, 2.0 * half, 2.0 * half));
        }
    }

    /// Highlights the selection: peers and their links, a single link or a server component.
    fn chosen(&self, chosen: &BTreeSet<PeerId>, pointed: SelectionKind) {
        let is_selected = |(from, to): &&(PeerId, PeerId)| match pointed {
            SelectionKind::Link => chosen.contains(from) && chosen.contains(to),
            SelectionKind::Peers | SelectionKind::Part(_) => chosen.contains(from) || chosen.contains(to),
        };
        self.stroke(&self.palette.ink, 2.0, || {
            for (from, to) in self.scene.links.iter().filter(is_selected) {
                if let (Some(from), Some(to)) = (self.scene.nodes.get(from), self.scene.nodes.get(to)) {
                    self.link_path(from.at, to.at);
                }
            }
            for node in chosen.iter().filter_map(|peer| self.scene.nodes.get(peer)) {
                self.circle(node.at.from(self.scene.middle()), self.scene.mark_radius(node) + SELECTION_GAP);
            }
            if let SelectionKind::Part(part) = pointed
                && let Some(component) = self.scene.stations.get(part)
            {
                self.circle(component.at.from(self.scene.middle()), 1.7 * COMPONENT_RADIUS);
            }
        });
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

    /// Draws the peers, those with a problem on top.
    fn nodes(&self) {
        for is_problem in [false, true] {
            let nodes = self.scene.nodes.entries().iter().map(|(_, node)| node);
            nodes.filter(|node| node.stands_out() == is_problem).for_each(|node| self.mark(node));
        }
    }

    /// Draws a peer as in the legend. A running peer is a disc if local and a diamond if remote, filled from below.
    fn mark(&self, node: &Node) {
        let (at, radius) = (node.at.from(self.scene.middle()), self.scene.mark_radius(node));
        let colour = self.palette.mark(node.tone());
        let outline = |radius| {
            match node.status {
                Status::Origin => self.trace(SQUARE, at, radius),
                Status::Failed => self.trace(TRIANGLE, at, radius),
                status if status.is_problem() || node.state.is_ours() => self.circle(at, radius * 0.9),
                _ => self.trace(DIAMOND, at, radius),
            }
            self.context.close_path();
        };
        let (percent, symbol): (u64, &[&Path]) = match node.status {
            Status::Local | Status::Online | Status::Origin | Status::Holding => (100, &[]),
            Status::Downloading => (node.told.map_or(0, |progress| progress.held_percent), &[]),
            Status::Behind => (50, &[]),
            Status::Announced | Status::Pending | Status::Standby | Status::Indirect => (0, &[]),
            Status::Failed => (0, EXCLAMATION),
            Status::Offline => (0, CROSS),
            Status::Stopped => (0, DASH),
            Status::Frozen => (0, BARS),
            Status::Legacy | Status::Unknown => (0, QUESTION),
        };
        self.fill(&self.palette.paper, || outline(radius * 1.22));
        if percent == 100 {
            return self.fill(colour, || outline(radius * 1.05));
        }
        let has_outline = !matches!(node.status, Status::Offline | Status::Frozen);
        self.stroke(colour, (radius / if has_outline { 7.0 } else { 3.5 }).max(1.0), || {
            if has_outline {
                outline(radius);
            }
            for line in symbol {
                self.trace(line, at, radius);
            }
        });
        if percent > 0 {
            let level = 2.0 * radius * f64::from(u32::try_from(percent).unwrap_or(100)) / 100.0;
            self.context.save();
            self.context.clip();
            self.fill(colour, || self.context.rect(at.x - radius, at.y + radius - level, 2.0 * radius, level));
            self.context.restore();
        }
    }

    /// Adds `path`, scaled by `radius`, to the current path.
    fn trace(&self, path: &Path, at: Point, radius: f64) {
        let mut points = path.iter().map(|(x, y)| (at.x + x * radius, at.y + y * radius));
        if let Some((x, y)) = points.next() {
            self.context.move_to(x, y);
        }
        points.for_each(|(x, y)| self.context.line_to(x, y));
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
    fn write(&self, label: &Label) {
        let (context, Bounds { centre, width, .. }) = (self.context, label.bounds);
        context.set_line_width(4.0);
        context.set_stroke_style_str(&self.palette.paper);
        context.set_fill_style_str(self.palette.text(label.tone));
        context.set_text_align(match label.side {
            side if side > 0.0 => "left",
            side if side < 0.0 => "right",
            _ => "center",
        });
        let x = centre.x - label.side * width / 2.0;
        let written = context
            .stroke_text_with_max_width(&label.text, x, centre.y, width)
            .and_then(|()| context.fill_text_with_max_width(&label.text, x, centre.y, width));
        if let Err(error) = written {
            leptos::logging::warn!("failed to draw a label: {error:?}");
        }
    }
}

#[doc(hidden)]
pub use crate::released::aliases::components_peer_graph_paint::*;
