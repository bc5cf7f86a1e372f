//! Draws a scene on a canvas. Each peer state has both a colour and a shape.

use std::collections::BTreeSet;
use std::f64::consts::TAU;

use dashboard::layout::axis::Axis;
use dashboard::layout::labels::{self, Annotations, Bounds, Label, SELECTION_GAP};
use dashboard::layout::scene::{COMPONENT_RADIUS, ComponentNode, Node, Scene, SelectionKind};
use dashboard::layout::status::Status;
use dashboard::layout::{Point, Polar, Size};
use shared::ids::PeerId;
use wasm_bindgen::JsValue;
use web_sys::CanvasRenderingContext2d;

use crate::components::peer_graph::palette::Palette;

/// Above this count, links fade as their number grows, so that together they never outweigh the peers.
const FEW_LINKS: f64 = 16.0;
/// Above this count, even faint links merge, so the map draws only those of the selection.
const MAX_LINKS: usize = 1500;
/// Opacity of a few links.
const MAX_OPACITY: f64 = 0.7;
/// Factor by which the other links fade while some are highlighted.
const BACKGROUND_FADE: f64 = 0.4;
const CORNER_RADIUS: f64 = 6.0;
const ARROW_LENGTH: f64 = 7.0;
/// Distance between an arrow's tip and the mark at which it points.
const ARROW_GAP: f64 = 2.0;

/// Polygons and lines of the marks, in mark radii from the centre.
type Path = [(f64, f64)];
const DIAMOND: &Path = &[(0.0, -1.1), (1.1, 0.0), (0.0, 1.1), (-1.1, 0.0)];
const TRIANGLE: &Path = &[(0.0, -1.0), (1.0, 0.85), (-1.0, 0.85)];
const CROSS: &[&Path] = &[&[(-0.65, -0.65), (0.65, 0.65)], &[(-0.65, 0.65), (0.65, -0.65)]];
const BARS: &[&Path] = &[&[(-0.4, -0.7), (-0.4, 0.7)], &[(0.4, -0.7), (0.4, 0.7)]];
const DASH: &[&Path] = &[&[(-0.45, 0.0), (0.45, 0.0)]];
const EXCLAMATION: &[&Path] = &[&[(0.0, -0.3), (0.0, 0.2)], &[(0.0, 0.5), (0.0, 0.52)]];
const QUESTION: &[&Path] =
    &[&[(-0.22, -0.3), (0.0, -0.46), (0.22, -0.28), (0.0, 0.0), (0.0, 0.14)], &[(0.0, 0.44), (0.0, 0.46)]];
/// The icons of the API, outbox, broker and bridge: angle brackets, an envelope, a queue and a bridge.
const COMPONENT_ICONS: [&[&Path]; 4] = [
    &[&[(-0.2, -0.35), (-0.55, 0.0), (-0.2, 0.35)], &[(0.2, -0.35), (0.55, 0.0), (0.2, 0.35)]],
    &[&[(-0.55, -0.35), (0.55, -0.35), (0.55, 0.4), (-0.55, 0.4), (-0.55, -0.35), (0.0, 0.1), (0.55, -0.35)]],
    &[&[(-0.35, -0.4), (-0.35, 0.4)], &[(0.0, -0.4), (0.0, 0.4)], &[(0.35, -0.4), (0.35, 0.4)]],
    &[
        &[(-0.55, -0.35), (0.55, -0.35)],
        &[(-0.5, 0.4), (-0.4, 0.1), (-0.15, -0.08), (0.15, -0.08), (0.4, 0.1), (0.5, 0.4)],
    ],
];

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

/// Draws the background layer: rings, links, zones, the pipeline, peers and labels.
pub fn background(context: &CanvasRenderingContext2d, scene: &Scene, palette: &Palette, frame: FrameParams<'_>) {
    let painter = Painter { context, scene, palette };
    context.clear_rect(0.0, 0.0, frame.size.width, frame.size.height);
    context.set_line_join("round");
    context.set_line_cap("round");
    context.set_text_baseline("middle");
    let text = labels::annotate(scene, frame.chosen, palette.size, palette.sparse_labels);

    if let Some(axis) = scene.axis {
        painter.rings(axis);
    }
    painter.links(scene.hovered.is_some() || !frame.chosen.is_empty());
    painter.zones();
    painter.dash(3);
    painter.stroke(&palette.edge, 1.0, || text.leaders.iter().for_each(|leader| painter.line(*leader)));
    painter.dash(0);
    painter.highlight(frame.chosen, frame.pointed);
    painter.pipeline();
    painter.nodes();
    painter.text(&text);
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

    /// Shades the arc of each zone. A wide outline gives it a margin and round corners. In a ripple, the peers have left
    /// it for the rings, so it is only a rim.
    fn zones(&self) {
        let is_ripple = self.scene.axis.is_some();
        let width = if is_ripple { 8.0 } else { 2.0 * self.scene.usual_radius() + 9.0 };
        let Point { x, y } = self.scene.middle();
        // The canvas measures angles from the right. The margin keeps the arc of a single machine from being empty.
        let angle = |at: Polar, margin: f64| (at.turn - 0.25) * TAU + margin;
        for ([start, end], shade) in self.scene.zone_arcs().zip(self.palette.zones.iter().cycle()) {
            let from = angle(start, -0.01);
            let to = angle(end, 0.01);
            let inner = if is_ripple { start.reach } else { end.reach };
            self.stroke(shade, width, || {
                // Only a negative radius fails.
                drop(self.context.arc(x, y, start.reach, from, to));
                drop(self.context.arc_with_anticlockwise(x, y, inner, to, from, true));
                self.context.close_path();
            });
            self.context.set_fill_style_str(shade);
            self.context.fill();
        }
    }

    fn lasso(&self, line: &[Point]) {
        self.stroke(&self.palette.ink, 1.0, || line.iter().for_each(|at| self.context.line_to(at.x, at.y)));
    }

    /// Draws the links. In a small ripple, arrows show who told whom.
    fn links(&self, has_highlight: bool) {
        let links = &self.scene.links;
        let is_ripple = self.scene.axis.is_some();
        if links.len() > MAX_LINKS && !is_ripple {
            return;
        }

        let share = (FEW_LINKS / f64::from(u32::try_from(links.len()).unwrap_or(u32::MAX))).min(1.0);
        let opacity = MAX_OPACITY * share.sqrt();
        self.context.set_global_alpha(if has_highlight { opacity * BACKGROUND_FADE } else { opacity });
        // One-pixel lines draw ten times faster than wider ones, and the map has thousands.
        let width = if share < 1.0 { 1.0 } else { 1.3 };
        let colour = if is_ripple { &self.palette.news } else { &self.palette.edge };
        if is_ripple && share >= 1.0 {
            for link in links {
                let Some(([from, to], receiver)) = self.scene.line(link).zip(self.scene.nodes.get(&link.1)) else {
                    continue;
                };
                self.arrow([from, from, to], 1.1 * self.scene.mark_radius(receiver), colour, true);
            }
        } else {
            self.stroke(colour, width, || links.iter().for_each(|link| self.link(link)));
        }
        self.context.set_global_alpha(1.0);
    }

    /// Draws the server components, each with an arrow to the next. An arrow is dashed where the path is broken or not yet
    /// known.
    fn pipeline(&self) {
        let scene = self.scene;
        for (index, ComponentNode { part, at, .. }) in scene.stations.iter().enumerate() {
            let at = at.from(scene.middle());
            let colour =
                self.palette.mark(if part.tone == "ink" && part.after_ms.is_some() { "news" } else { part.tone });
            let is_up = part.tone != "bad";
            if let Some(next) = scene.stations.get(index + 1) {
                let is_open = is_up && next.part.tone != "bad";
                self.arrow([at, at, next.at.from(scene.middle())], COMPONENT_RADIUS, colour, is_open);
            } else if let Some((node, is_certain)) = scene.pipeline_end() {
                let end = node.at.from(scene.middle());
                if let Some((_, size)) = self.box_of(node) {
                    let depth = if scene.is_tall { size.height } else { size.width };
                    self.arrow([at, at, end], depth / 2.0, colour, is_up && is_certain);
                } else {
                    self.arrow([at, scene.gate(), end], 1.2 * scene.mark_radius(node), colour, is_up && is_certain);
                }
            }

            let tile = || self.rounded(at, 2.0 * COMPONENT_RADIUS, 2.0 * COMPONENT_RADIUS);
            self.fill(&self.palette.paper, tile);
            self.stroke(colour, 1.4, || {
                tile();
                for line in COMPONENT_ICONS.get(index).copied().unwrap_or_default() {
                    self.trace(line, at, COMPONENT_RADIUS);
                }
            });
        }
    }

    /// Draws an arrow that stops at a mark of the given `radius` around `to`.
    fn arrow(&self, [from, bend, to]: [Point; 3], radius: f64, colour: &str, is_solid: bool) {
        let before_end = |distance: f64| to.towards(bend, distance / to.distance(bend));
        let tip = before_end(radius + ARROW_GAP);
        let base = before_end(radius + ARROW_GAP + ARROW_LENGTH);
        self.dash(if is_solid { 0 } else { 4 });
        self.stroke(colour, 1.4, || {
            self.line([from, bend]);
            self.context.line_to(base.x, base.y);
        });
        self.dash(0);

        let across = Point { x: 0.6 * (tip.y - base.y), y: 0.6 * (base.x - tip.x) };
        let head = [(across.x, across.y), (tip.x - base.x, tip.y - base.y), (-across.x, -across.y)];
        self.fill(colour, || self.trace(&head, base, 1.0));
    }

    /// Highlights selected and hovered peers with their links and neighbours, a single link or a server component.
    fn highlight(&self, chosen: &BTreeSet<PeerId>, pointed: SelectionKind) {
        let scene = self.scene;
        let is_active = |peer: &PeerId| chosen.contains(peer) || scene.hovered == Some(*peer);
        let links = scene.links.iter().filter(|(from, to)| match pointed {
            SelectionKind::Link => chosen.contains(from) && chosen.contains(to),
            SelectionKind::Peers | SelectionKind::Part(_) => is_active(from) || is_active(to),
        });
        self.stroke(&self.palette.ink, 1.6, || links.clone().for_each(|link| self.link(link)));

        for neighbour in links.flat_map(|(from, to)| [from, to]).filter(|peer| !is_active(peer)) {
            self.encircle(neighbour, 1.2);
        }
        for peer in chosen.iter().chain(&scene.hovered) {
            self.encircle(peer, 2.6);
        }
        if let SelectionKind::Part(part) = pointed
            && let Some(component) = scene.stations.get(part)
        {
            let side = 2.0 * COMPONENT_RADIUS + SELECTION_GAP;
            self.stroke(&self.palette.ink, 2.0, || self.rounded(component.at.from(scene.middle()), side, side));
        }
    }

    fn encircle(&self, peer: &PeerId, width: f64) {
        let Some(node) = self.scene.nodes.get(peer) else { return };
        let outline = || match self.box_of(node) {
            Some((at, size)) => self.rounded(at, size.width + SELECTION_GAP, size.height + SELECTION_GAP),
            None => self.circle(node.at.from(self.scene.middle()), 1.15 * self.scene.mark_radius(node) + 3.0),
        };
        self.fill(&self.palette.paper, outline);
        self.stroke(&self.palette.ink, width, outline);
    }

    /// Returns the server's box if `node` is the server.
    fn box_of(&self, node: &Node) -> Option<(Point, Size)> {
        if node.status == Status::Origin { self.scene.server_box() } else { None }
    }

    fn link(&self, link: &(PeerId, PeerId)) {
        if let Some(line) = self.scene.line(link) {
            self.line(line);
        }
    }

    fn line(&self, [from, to]: [Point; 2]) {
        self.context.move_to(from.x, from.y);
        self.context.line_to(to.x, to.y);
    }

    /// Sets the length of the dashes in later lines. 0 makes them solid.
    fn dash(&self, length: u8) {
        let pattern = if length == 0 { js_sys::Array::new() } else { js_sys::Array::of1(&JsValue::from(length)) };
        // On failure the lines stay solid.
        drop(self.context.set_line_dash(&pattern));
    }

    /// Adds a rectangle with round corners to the current path.
    fn rounded(&self, centre: Point, width: f64, height: f64) {
        let left = centre.x - width / 2.0;
        // Only a negative radius fails.
        drop(self.context.round_rect_with_f64(left, centre.y - height / 2.0, width, height, CORNER_RADIUS));
    }

    /// Draws the messages in flight: those new to their receiver if `fresh` is set, and duplicates otherwise.
    fn messages(&self, frame: FrameParams<'_>, fresh: bool) {
        let (colour, radius) = if fresh { (&self.palette.news, 4.5) } else { (&self.palette.edge, 2.5) };
        let draw = || {
            for particle in self.scene.particles.iter().filter(|particle| particle.fresh == fresh) {
                let ends = self.scene.line(&(particle.from, particle.to));
                let Some(([from, to], progress)) = ends.zip(particle.progress(frame.now_ms)) else { continue };
                if frame.still {
                    self.line([from, to]);
                } else {
                    self.circle(from.towards(to, progress), radius);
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
        if let Some((at, size)) = self.box_of(node) {
            return self.fill(&self.palette.ink, || self.rounded(at, size.width, size.height));
        }

        let at = node.at.from(self.scene.middle());
        let radius = self.scene.mark_radius(node);
        let colour = self.palette.mark(node.tone());
        let outline = |radius| {
            match node.status {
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

    fn text(&self, text: &Annotations) {
        let palette = self.palette;
        let set_weight = |weight: &str| self.context.set_font(&format!("{weight} {}px {}", palette.size, palette.font));
        set_weight("500");
        for label in &text.labels {
            self.write(label, palette.text(label.tone), &palette.paper);
        }

        set_weight("600");
        if let Some(label) = &text.server {
            self.write(label, &palette.paper, &palette.ink);
        }
        for (label, shade) in text.zones.iter().zip(palette.zones.iter().cycle()) {
            let Some(label) = label else { continue };
            self.fill(shade, || self.rounded(label.bounds.centre, label.bounds.width, label.bounds.height));
            self.write(label, &palette.ink, shade);
        }
    }

    /// Draws text with a halo, which keeps it legible on a ring.
    fn write(&self, label: &Label, colour: &str, halo: &str) {
        let context = self.context;
        let Bounds { centre, width, .. } = label.bounds;
        context.set_line_width(4.0);
        context.set_stroke_style_str(halo);
        context.set_fill_style_str(colour);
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
