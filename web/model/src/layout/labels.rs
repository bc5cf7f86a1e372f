//! Places the topology graph's labels so that none overlaps a mark, a link or another label, or leaves the canvas.
//!
//! A peer's label is outside the circle, where there are no links. If it is far from its mark, a leader line joins them.

use std::collections::BTreeSet;

use shared::ids::PeerId;

use crate::format;
use crate::layout::scene::{COMPONENT_RADIUS, Node, Scene};
use crate::layout::status::Status;
use crate::layout::{Point, Polar, rows};

/// Longer names lose their middle, because host names often differ only at one end.
const MAX_NAME_CHARS: usize = 22;
/// The lengths to which a name is cut until its label fits.
const NAME_LENGTHS: [usize; 4] = [MAX_NAME_CHARS, 16, 11, 8];
/// Minimum peer spacing, in font sizes, for naming ordinary peers, and for giving them a second line.
const NAME_SPACING: f64 = 1.5;
const DETAIL_SPACING: f64 = 4.5;
/// Maximum number of peers of each [`Rank`] that a crowded graph labels.
const CROWDED_LABELS: usize = 10;
/// In font sizes.
const LINE_HEIGHT: f64 = 1.2;
/// A label looks for room in steps of this length.
const SHIFT: f64 = 3.0;
/// Maximum number of those steps for an ordinary label, and for an important one.
const NEAR: u32 = 14;
const FAR: u32 = 40;
/// A label that is further than this from the edge of its mark gets a leader line.
const LEADER_FROM: f64 = 19.0;
/// Distance between a mark and its label, in CSS pixels.
const GAP: f64 = 4.0;
/// Distance from a selected mark to the ring around it, in CSS pixels.
pub const SELECTION_GAP: f64 = 7.0;
/// Width and height of the mode switch in the top left corner, in font sizes.
const MODE_SWITCH: (f64, f64) = (15.0, 2.8);
/// Number of angles tried for the label of a ring or zone.
const ANGLES: u32 = 48;

#[derive(Debug, Clone, PartialEq)]
pub struct Label {
    pub text: String,
    /// The space reserved for the text. The width is an estimate, so the renderer must condense wider text.
    pub bounds: Bounds,
    /// The horizontal direction from the mark to the label: -1, 0 or 1.
    pub side: f64,
    /// Colour name, as in [`Status::tone`].
    pub tone: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bounds {
    pub centre: Point,
    pub width: f64,
    pub height: f64,
}

impl Bounds {
    fn around(centre: Point, radius: f64) -> Self {
        Self { centre, width: 2.0 * radius, height: 2.0 * radius }
    }

    fn overlaps(&self, other: &Self) -> bool {
        2.0 * (self.centre.x - other.centre.x).abs() < self.width + other.width
            && 2.0 * (self.centre.y - other.centre.y).abs() < self.height + other.height
    }

    fn is_crossed_by(&self, [from, to]: [Point; 2]) -> bool {
        let span = Self { centre: from.towards(to, 0.5), width: (to.x - from.x).abs(), height: (to.y - from.y).abs() };
        // The only other axis that can separate them is the line's normal.
        let offset = (to.x - from.x) * (self.centre.y - from.y) - (to.y - from.y) * (self.centre.x - from.x);
        self.overlaps(&span) && 2.0 * offset.abs() < span.width * self.height + span.height * self.width
    }

    fn nearest_to(&self, point: Point) -> Point {
        let limit = |value: f64, centre: f64, length: f64| value.max(centre - length / 2.0).min(centre + length / 2.0);
        Point { x: limit(point.x, self.centre.x, self.width), y: limit(point.y, self.centre.y, self.height) }
    }
}

/// All text of a graph.
#[derive(Debug, Default)]
pub struct Annotations {
    /// One for each line of text.
    pub labels: Vec<Label>,
    /// The name inside the server's box.
    pub server: Option<Label>,
    /// The title of each zone, if it fits.
    pub zones: Vec<Option<Label>>,
    /// Lines from marks to their labels.
    pub leaders: Vec<[Point; 2]>,
}

/// The order in which peers get a label if there is no room for all.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rank {
    Selected,
    Exception,
    Neighbour,
    Ordinary,
}

/// The peers whose name is followed by a second line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detailed {
    All,
    Exceptions,
}

/// Lays out the text of `scene`. A crowded or `sparse` graph names only the exceptions, the slowest peer, and selected or
/// hovered peers with their neighbours.
pub fn annotate(scene: &Scene, selected: &BTreeSet<PeerId>, font_size: f64, sparse: bool) -> Annotations {
    let spacing = scene.slots.distance() / font_size;
    let is_crowded = sparse || rows(scene.slots.count()) > 1 || spacing < NAME_SPACING;

    // Labels have the least room at the top and bottom, where they stack up on those that are nearer the sides.
    let mut order: Vec<&(PeerId, Node)> = Vec::new();
    let height = |(_, node): &(PeerId, Node)| direction(node.target.turn).y.abs();
    for entry in scene.nodes.entries().iter().filter(|(peer, _)| Some(*peer) != scene.server) {
        let index = if is_crowded { order.len() } else { order.partition_point(|other| height(other) < height(entry)) };
        order.insert(index, entry);
    }
    let peers = || order.iter().copied();

    if !is_crowded {
        for detailed in [Detailed::All, Detailed::Exceptions].into_iter().skip(usize::from(spacing < DETAIL_SPACING)) {
            let mut placer = Placer::new(scene, font_size);
            if peers().all(|(_, node)| placer.peer(node, detailed, NEAR)) {
                return placer.finish();
            }
        }
    }

    let slowest = peers().filter_map(|(peer, node)| Some((node.told?.after?, *peer))).max().map(|(_, peer)| peer);
    let neighbours = scene.hovered.or(selected.first().copied()).map(|peer| scene.neighbours(peer)).unwrap_or_default();
    let rank_of = |(peer, node): &(PeerId, Node)| {
        if selected.contains(peer) || scene.hovered == Some(*peer) {
            Rank::Selected
        } else if node.stands_out() || slowest == Some(*peer) {
            Rank::Exception
        } else if neighbours.contains(peer) {
            Rank::Neighbour
        } else {
            Rank::Ordinary
        }
    };

    let mut placer = Placer::new(scene, font_size);
    let most = if is_crowded { CROWDED_LABELS } else { usize::MAX };
    for (rank, detailed, shifts, limit) in [
        (Rank::Selected, Detailed::All, FAR, most),
        (Rank::Exception, Detailed::All, FAR, most),
        (Rank::Neighbour, Detailed::Exceptions, FAR, most),
        (Rank::Ordinary, Detailed::Exceptions, NEAR, if is_crowded { 0 } else { most }),
    ] {
        for (_, node) in peers().filter(|entry| rank_of(entry) == rank).take(limit) {
            placer.peer(node, detailed, shifts);
        }
    }
    placer.finish()
}

/// Returns `name` followed by what the machine runs, the peer's problem or, in a ripple by time, its delay.
pub fn caption(scene: &Scene, node: &Node, name: &str) -> String {
    let separator = if node.mark.is_none() && node.status.is_problem() { " " } else { " · " };
    detail(scene, node).map_or_else(|| name.to_owned(), |detail| [name, separator, &detail].concat())
}

fn detail(scene: &Scene, node: &Node) -> Option<String> {
    if let Some(mark) = &node.mark {
        return Some(mark.caption.clone());
    }
    if node.status.is_problem() {
        return Some(node.status.label().to_owned());
    }
    let is_timed = node.status != Status::Origin && !scene.axis?.is_by_hops();
    if is_timed { node.told?.after.map(format::millis) } else { None }
}

/// Returns the unit vector from the centre at the angle `turn`.
fn direction(turn: f64) -> Point {
    Polar { turn: turn.fract(), reach: 1.0 }.from(Point::default())
}

/// Returns fractions from -0.5 to 0.5, those nearest to 0 first.
fn fan() -> impl Iterator<Item = f64> {
    (1..ANGLES).map(|step| f64::from(step / 2) / f64::from(ANGLES) * if step % 2 == 0 { 1.0 } else { -1.0 })
}

struct Placer<'a> {
    scene: &'a Scene,
    font_size: f64,
    taken: Vec<Bounds>,
    placed: Annotations,
}

impl<'a> Placer<'a> {
    /// Begins with the pipeline, whose labels have fixed places.
    fn new(scene: &'a Scene, font_size: f64) -> Self {
        let width = 2.0 * MODE_SWITCH.0 * font_size;
        let mode_switch = Bounds { centre: Point::default(), width, height: 2.0 * MODE_SWITCH.1 * font_size };
        let mut placer = Self { scene, font_size, taken: vec![mode_switch], placed: Annotations::default() };
        placer.components();
        placer.placed.server = placer.server();
        placer
    }

    fn finish(mut self) -> Annotations {
        self.zones();
        self.rings();
        self.placed
    }

    fn components(&mut self) {
        let scene = self.scene;
        for station in &scene.stations {
            let mark = Bounds::around(station.at.from(scene.middle()), COMPONENT_RADIUS);
            let gate = scene.gate();
            let width = mark.width + gate.x - mark.centre.x;
            let height = mark.height + gate.y - mark.centre.y;
            self.taken.push(Bounds { centre: mark.centre.towards(gate, 0.5), width, height });

            let words = station.part.words.as_str();
            if scene.is_tall {
                let mut bounds = self.text_bounds(words, mark.centre);
                bounds.centre.x += COMPONENT_RADIUS + 2.0 * GAP + bounds.width / 2.0;
                self.add(words, bounds, 1.0, station.part.tone);
                continue;
            }
            let mut y = mark.centre.y + COMPONENT_RADIUS + GAP;
            for word in words.split(' ') {
                let mut bounds = self.text_bounds(word, mark.centre);
                bounds.centre.y = y + bounds.height / 2.0;
                bounds.width = bounds.width.min(scene.frame.step - 1.0);
                y += bounds.height;
                self.add(word, bounds, 0.0, station.part.tone);
            }
        }
    }

    fn server(&mut self) -> Option<Label> {
        let (centre, size) = self.scene.server_box()?;
        self.taken.push(Bounds { centre, width: size.width, height: size.height });
        let text = self.scene.nodes.get(&self.scene.server?)?.label.clone();
        let bounds = Bounds { width: size.width - GAP, ..self.text_bounds(&text, centre) };
        Some(Label { text, bounds, side: 0.0, tone: "ink" })
    }

    /// Labels a peer with as much as fits, and returns whether anything did.
    fn peer(&mut self, node: &Node, detailed: Detailed, shifts: u32) -> bool {
        let detail = if detailed == Detailed::All || node.stands_out() { detail(self.scene, node) } else { None };
        NAME_LENGTHS.into_iter().any(|limit| {
            let name = shorten(&node.label, limit);
            self.lines(node, &name, detail.as_deref(), shifts)
                || (detail.is_some() && self.lines(node, &caption(self.scene, node, &name), None, shifts))
                || self.lines(node, &name, None, shifts)
        })
    }

    /// Adds a name, and any detail below it, at the nearest free place. Returns whether there is one.
    fn lines(&mut self, node: &Node, name: &str, detail: Option<&str>, shifts: u32) -> bool {
        let mark = node.target.from(self.scene.middle());
        let line = self.text_bounds(name, mark);
        let block = detail.map_or(line, |detail| Bounds {
            width: line.width.max(self.text_bounds(detail, mark).width),
            height: 2.0 * line.height,
            ..line
        });

        let outwards = direction(node.target.turn);
        let fits = |bounds: &Bounds| {
            let leader = [mark, bounds.nearest_to(mark)];
            self.is_free_outside(bounds) && !self.taken.iter().any(|other| other.is_crossed_by(leader))
        };
        // A label that moved sideways could be taken for the next peer's, if that had one.
        let headings = [node.target.turn, 0.0, 0.5, 0.25, 0.75].map(direction);
        let headings = headings.iter().take(if shifts == FAR { 5 } else { 3 });
        let found = (0..shifts)
            .find_map(|step| headings.clone().map(|heading| self.outside(block, outwards, *heading, step)).find(fits));
        let Some(block) = found else { return false };

        let end = block.nearest_to(mark);
        if mark.distance(end) > self.scene.mark_radius(node) + LEADER_FROM {
            self.placed.leaders.push([node.at.from(self.scene.middle()), end]);
        }
        let side = if outwards.x.abs() < 0.1 { 0.0 } else { outwards.x.signum() };
        let mut bounds = Bounds { height: line.height, ..block };
        bounds.centre.y -= (block.height - line.height) / 2.0;
        self.add(name, bounds, side, if node.stands_out() { node.tone() } else { "ink" });
        if let Some(detail) = detail {
            bounds.centre.y += line.height;
            self.add(detail, bounds, side, if node.stands_out() { node.tone() } else { "idle" });
        }
        true
    }

    fn zones(&mut self) {
        let scene = self.scene;
        for (sector, arc) in scene.sectors.iter().zip(scene.zone_arcs()) {
            let name = shorten(&sector.name, MAX_NAME_CHARS);
            let title = self.badge(["Zone ", &name].concat(), arc).or_else(|| self.badge(name, arc));
            self.placed.zones.push(title);
        }
    }

    /// Reserves a place for a zone's title, near the middle of its arc.
    fn badge(&mut self, text: String, [start, end]: [Polar; 2]) -> Option<Label> {
        let line = self.text_bounds(&text, Point::default());
        // Leave room for bold type, the badge, and a margin around that.
        let badge = Bounds { width: 1.1 * line.width + 4.0 * GAP, height: line.height + 4.0 * GAP, ..line };
        let found = fan().find_map(|offset| {
            let outwards = direction(start.turn + (0.5 + offset) * (end.turn - start.turn));
            let mut places = (0..FAR).map(|step| self.outside(badge, outwards, outwards, step));
            places.find(|bounds| self.is_free_outside(bounds))
        })?;
        self.taken.push(found);
        Some(Label { text, bounds: Bounds { height: found.height - 2.0 * GAP, ..found }, side: 0.0, tone: "ink" })
    }

    fn rings(&mut self) {
        let scene = self.scene;
        let Some(axis) = scene.axis else { return };
        let centre = scene.middle();
        let mut lines = Vec::from_iter(scene.pipeline_end().map(|(node, _)| [scene.gate(), node.at.from(centre)]));
        // Several rows of peers leave no gaps, and the rings mean nothing without their labels.
        if rows(scene.slots.count()) == 1 {
            lines.extend(scene.links.iter().filter_map(|link| scene.line(link)));
            for (_, node) in scene.nodes.entries() {
                self.taken.push(Bounds::around(node.target.from(centre), scene.mark_radius(node) + GAP));
            }
        }

        for mark in axis.marks().into_iter().rev() {
            let text = axis.name(mark);
            let reach = scene.ring(axis, Some(mark));
            let found = fan()
                .map(|offset| Polar { turn: (scene.names_at + 1.0 + offset).fract(), reach })
                .map(|at| self.text_bounds(&text, at.from(centre)))
                .find(|bounds| self.is_free(bounds) && !lines.iter().any(|line| bounds.is_crossed_by(*line)));
            if let Some(bounds) = found {
                self.add(&text, bounds, 0.0, "idle");
            }
        }
    }

    /// Moves `bounds` to the rim in the direction `outwards`, then by `steps` along `heading`, within the canvas's width.
    fn outside(&self, bounds: Bounds, outwards: Point, heading: Point, steps: u32) -> Bounds {
        let centre = self.scene.middle();
        let reach = self.scene.rim() + SELECTION_GAP + 1.0;
        let shift = f64::from(steps) * SHIFT;
        let half = bounds.width / 2.0;
        // Only a label at the very top or bottom is centred on its mark.
        let x = centre.x + outwards.x * reach + half * (5.0 * outwards.x).clamp(-1.0, 1.0) + heading.x * shift;
        let y = centre.y + outwards.y * (reach + bounds.height / 2.0) + heading.y * shift;
        Bounds { centre: Point { x: x.min(self.scene.frame.size.width - half - 1.0).max(half + 1.0), y }, ..bounds }
    }

    fn text_bounds(&self, text: &str, centre: Point) -> Bounds {
        let width = text.chars().map(char_width).sum::<f64>() * self.font_size;
        Bounds { centre, width, height: LINE_HEIGHT * self.font_size }
    }

    fn is_free_outside(&self, bounds: &Bounds) -> bool {
        let centre = self.scene.middle();
        bounds.nearest_to(centre).distance(centre) >= self.scene.rim() + SELECTION_GAP - 1.0 && self.is_free(bounds)
    }

    fn is_free(&self, bounds: &Bounds) -> bool {
        let middle = self.scene.frame.size.middle();
        let padded = Bounds { width: bounds.width + 3.0 * GAP, ..*bounds };
        (bounds.centre.x - middle.x).abs() + bounds.width / 2.0 <= middle.x
            && (bounds.centre.y - middle.y).abs() + bounds.height / 2.0 <= middle.y
            && !self.taken.iter().any(|other| padded.overlaps(other))
            && !self.placed.leaders.iter().any(|leader| bounds.is_crossed_by(*leader))
    }

    fn add(&mut self, text: &str, bounds: Bounds, side: f64, tone: &'static str) {
        self.taken.push(bounds);
        self.placed.labels.push(Label { text: text.to_owned(), bounds, side, tone });
    }
}

/// Estimates a character's width in a wide sans-serif font, as a fraction of the font size.
fn char_width(character: char) -> f64 {
    match character {
        ' ' | '.' | ':' | '-' | '·' | 'f' | 'i' | 'j' | 'l' | 'r' | 't' | 'I' => 0.37,
        'm' | 'w' | 'M' | 'W' => 0.95,
        'A'..='Z' => 0.72,
        _ if character.is_ascii() => 0.63,
        _ => 1.0,
    }
}

fn shorten(name: &str, limit: usize) -> String {
    let length = name.chars().count();
    let tail = limit / 4;
    if length <= limit {
        return name.to_owned();
    }
    name.chars().take(limit - tail - 1).chain(['…']).chain(name.chars().skip(length - tail)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_keep_both_ends() {
        assert_eq!(shorten("ip-10-0-113-27.eu-central-1.internal:9001", MAX_NAME_CHARS), "ip-10-0-113-27.e…:9001");
    }
}
