//! Places the topology graph's labels so that none overlaps another or leaves the canvas.
//!
//! Labels are placed in order of importance, each on the first free side of its mark. A label that fits nowhere is
//! omitted.

use std::collections::BTreeSet;

use shared::ids::PeerId;

use crate::format;
use crate::layout::scene::{COMPONENT_RADIUS, Node, Scene};
use crate::layout::status::Status;
use crate::layout::{Point, Polar};

/// Longer names lose their middle, because host names often differ only at one end.
const MAX_NAME_CHARS: usize = 22;
/// Length to which a name is cut if its label fits nowhere.
const SHORT_NAME_CHARS: usize = 11;
/// Minimum peer spacing, in font sizes, for labelling every peer.
const MIN_SPACING: f64 = 3.5;
/// Maximum number of peers of each [`Rank`] that a crowded graph labels.
const CROWDED_LABELS: usize = 10;
/// Distance between a mark and its label, in CSS pixels.
const GAP: f64 = 4.0;
/// Distance from a selected mark to the ring around it, in CSS pixels.
pub const SELECTION_GAP: f64 = 7.0;
/// Width and height of the mode switch in the top left corner, in font sizes.
const MODE_SWITCH: (f64, f64) = (15.0, 2.8);
/// Sides to try, as `(x, y)` directions. Positive points away from the centre of the graph.
const SIDES: [(f64, f64); 8] =
    [(1.0, 0.0), (0.0, 1.0), (1.0, 1.0), (1.0, -1.0), (0.0, -1.0), (-1.0, 1.0), (-1.0, 0.0), (-1.0, -1.0)];
/// Number of positions tried around a ring for its label.
const RING_POSITIONS: u32 = 24;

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
}

/// The importance of a mark. A label without a free side may cover marks of a lower rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ordinary,
    Important,
    Selected,
}

/// Lays out the labels of `scene`. A crowded or `sparse` graph labels only the server, the slowest peer and peers that
/// are selected or have a problem.
pub fn place(scene: &Scene, selected: &BTreeSet<PeerId>, font_size: f64, sparse: bool) -> Vec<Label> {
    let nodes = scene.nodes.entries();
    let is_crowded = sparse || scene.slots.distance() < MIN_SPACING * font_size;
    let slowest = nodes.iter().filter_map(|(peer, node)| Some((node.told?.after?, *peer))).max();
    let rank_of = |(peer, node): &(PeerId, Node)| {
        let is_landmark = node.status == Status::Origin || slowest.is_some_and(|(_, slowest)| slowest == *peer);
        if selected.contains(peer) {
            Rank::Selected
        } else if node.stands_out() || is_crowded && is_landmark {
            Rank::Important
        } else {
            Rank::Ordinary
        }
    };
    let mark = |at: Polar, radius| Bounds::around(at.from(scene.middle()), radius);
    let (width, height) = (2.0 * MODE_SWITCH.0 * font_size, 2.0 * MODE_SWITCH.1 * font_size);
    let mut taken = vec![(Bounds { centre: Point::default(), width, height }, Rank::Selected)];
    taken.extend(scene.stations.iter().map(|part| (mark(part.target, COMPONENT_RADIUS), Rank::Important)));
    taken.extend(nodes.iter().map(|entry| (mark(entry.1.target, scene.mark_radius(&entry.1)), rank_of(entry))));

    let mut placer = Placer { scene, font_size, taken, labels: Vec::new() };
    let peers = |placer: &mut Placer<'_>, rank| {
        let limit = if is_crowded { CROWDED_LABELS } else { nodes.len() };
        for (_, node) in nodes.iter().filter(|entry| rank_of(entry) == rank).take(limit) {
            placer.peer(node, rank);
        }
    };
    peers(&mut placer, Rank::Selected);
    placer.components();
    placer.sectors();
    peers(&mut placer, Rank::Important);
    if !is_crowded {
        peers(&mut placer, Rank::Ordinary);
    }
    placer.rings(if is_crowded { Rank::Important } else { Rank::Ordinary });
    placer.labels
}

/// Returns `name` followed by what the machine runs, the peer's problem or, in a ripple by time, its delay.
pub fn caption(scene: &Scene, node: &Node, name: &str) -> String {
    if let Some(mark) = &node.mark {
        return format!("{name} · {}", mark.caption);
    }
    let is_timed = node.status != Status::Origin && scene.axis.is_some_and(|axis| !axis.is_by_hops());
    match node.told.and_then(|progress| progress.after) {
        _ if node.status.is_problem() || node.status == Status::Legacy => format!("{name} {}", node.status.label()),
        Some(ms) if is_timed => format!("{name} · {}", format::millis(ms)),
        _ => name.to_owned(),
    }
}

struct Placer<'a> {
    scene: &'a Scene,
    font_size: f64,
    /// Marks and placed labels. Labels have the highest rank, so nothing covers them.
    taken: Vec<(Bounds, Rank)>,
    labels: Vec<Label>,
}

impl Placer<'_> {
    fn peer(&mut self, node: &Node, rank: Rank) {
        let name = shorten(&node.label, MAX_NAME_CHARS);
        let tone = if node.stands_out() { node.tone() } else { "ink" };
        let radius = self.scene.mark_radius(node) + if rank == Rank::Selected { SELECTION_GAP } else { 0.0 };
        let texts = [caption(self.scene, node, &name), name, shorten(&node.label, SHORT_NAME_CHARS)];
        let found = [Rank::Ordinary, rank]
            .into_iter()
            .find_map(|rank| texts.iter().find_map(|text| self.beside(node.target, radius, text, tone, rank)));
        self.add(found, node.target, node.at);
    }

    fn components(&mut self) {
        for node in &self.scene.stations {
            let tone = if node.part.tone == "ink" { "idle" } else { node.part.tone };
            let found = self.beside(node.target, COMPONENT_RADIUS, &node.part.words, tone, Rank::Ordinary);
            self.add(found, node.target, node.at);
        }
    }

    fn sectors(&mut self) {
        for sector in &self.scene.overlay.sectors {
            let [_, at] = self.scene.outline(sector);
            let found = self.beside(at, 0.0, &sector.zone, "ink", Rank::Important);
            self.add(found, at, at);
        }
    }

    fn rings(&mut self, rank: Rank) {
        let Some(axis) = self.scene.axis else { return };
        for mark in axis.marks().into_iter().rev() {
            let (text, reach) = (axis.name(mark), self.scene.ring(axis, Some(mark)));
            let turn = |step| (self.scene.names_at + f64::from(step) / f64::from(RING_POSITIONS)).fract();
            let found = (0..RING_POSITIONS)
                .map(|step| self.text_bounds(&text, Polar { turn: turn(step), reach }.from(self.scene.middle())))
                // Keep further away than a peer's label, or it reads as that peer's time.
                .find(|bounds| self.is_free(&Bounds { width: bounds.width + 4.0 * GAP, ..*bounds }, rank));
            let label = found.map(|bounds| Label { text, bounds, side: 0.0, tone: "idle" });
            self.add(label, Polar::default(), Polar::default());
        }
    }

    /// Returns a label on the first free side of the mark at `at`.
    fn beside(&self, at: Polar, radius: f64, text: &str, tone: &'static str, rank: Rank) -> Option<Label> {
        let middle = self.scene.middle();
        let Bounds { centre: mark, width, height } = self.text_bounds(text, at.from(middle));
        let (out_x, out_y) = (mark.x - middle.x, mark.y - middle.y);
        SIDES.into_iter().find_map(|(x, y)| {
            let (x, y) = if out_y.abs() > 2.0 * out_x.abs() { (y, x) } else { (x, y) };
            let side = x * out_x.signum();
            // A diagonal label is already clear of the mark vertically.
            let x = mark.x + side * (width / 2.0 + (radius + GAP) * (1.0 - y.abs()));
            let y = mark.y + y * out_y.signum() * (radius + f64::midpoint(height, GAP));
            let x = x.min(2.0 * middle.x - width / 2.0 - 1.0).max(width / 2.0 + 1.0);
            let bounds = Bounds { centre: Point { x, y }, width, height };
            self.is_free(&bounds, rank).then(|| Label { text: text.to_owned(), bounds, side, tone })
        })
    }

    fn text_bounds(&self, text: &str, centre: Point) -> Bounds {
        let width = text.chars().map(char_width).sum::<f64>() * self.font_size;
        Bounds { centre, width, height: 1.2 * self.font_size }
    }

    fn is_free(&self, bounds: &Bounds, rank: Rank) -> bool {
        let middle = self.scene.middle();
        (bounds.centre.x - middle.x).abs() + bounds.width / 2.0 <= middle.x
            && (bounds.centre.y - middle.y).abs() + bounds.height / 2.0 <= middle.y
            && !self.taken.iter().any(|(other, other_rank)| *other_rank >= rank && bounds.overlaps(other))
    }

    /// Adds a label that was placed for its mark's `target`, moved to where the mark is `now`. Placing by target keeps a
    /// label on one side during an animation.
    fn add(&mut self, label: Option<Label>, target: Polar, now: Polar) {
        let Some(mut label) = label else { return };
        self.taken.push((Bounds { width: label.bounds.width + 2.0 * GAP, ..label.bounds }, Rank::Selected));
        label.bounds.centre = now.from(Polar { reach: -target.reach, ..target }.from(label.bounds.centre));
        self.labels.push(label);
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
    let (length, tail) = (name.chars().count(), limit / 4);
    if length <= limit {
        return name.to_owned();
    }
    name.chars().take(limit - tail - 1).chain(['…']).chain(name.chars().skip(length - tail)).collect()
}

#[cfg(test)]
mod tests {
    use shared::wire::event::PeerState;

    use super::*;
    use crate::layout::Size;
    use crate::layout::scene::{PeerProgress, Propagation, ServerComponent, Topology};

    const DESKTOP: Size = Size { width: 880.0, height: 540.0 };
    const PHONE: Size = Size { width: 328.0, height: 380.0 };

    fn id(number: u32) -> PeerId {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        PeerId(bytes)
    }

    /// Lays out `count` peers, of which every seventh is offline.
    fn scene(count: u32, prefix: &str, size: Size, is_ripple: bool) -> Scene {
        let state = |n| if n % 7 == 6 { PeerState::Killed } else { PeerState::Remote };
        let peers = (0..count).map(|n| (id(n), n, state(n), format!("{prefix}-{n}"))).collect();
        let mut wave = Propagation::default();
        for n in 0..count {
            wave.told.put(id(n), PeerProgress { after: Some((5 + n % 9).into()), held_percent: 100 });
        }
        let part = |name: &str| ServerComponent { words: name.into(), tone: "ink", after_ms: is_ripple.then_some(0) };
        let parts = ["API", "outbox", "broker", "external bridge"].map(part).into();
        let mut scene = Scene::default();
        scene.arrange(&Topology { peers, links: Vec::new(), parts, wave: is_ripple.then_some(wave) }, size, true);
        scene
    }

    #[test]
    fn labels_never_overlap_or_leave_the_canvas() {
        for prefix in ["web", "ip-10-0-113-27.eu-central-1.compute.internal", &"東京".repeat(30)] {
            for (size, is_ripple) in [(DESKTOP, false), (DESKTOP, true), (PHONE, false), (PHONE, true)] {
                for count in [1, 8, 24, 60, 1000] {
                    let case = format!("{count} of {prefix}, {size:?}, ripple {is_ripple}");
                    let labels = place(&scene(count, prefix, size, is_ripple), &[id(0)].into(), 13.0, false);
                    assert!(labels[0].text.contains("-0"), "the selected peer has no label: {case}");
                    for (index, label) in labels.iter().enumerate() {
                        let Bounds { centre: Point { x, y }, width, height } = label.bounds;
                        assert!(x >= width / 2.0 && x + width / 2.0 <= size.width, "{label:?}: {case}");
                        assert!(y >= height / 2.0 && y + height / 2.0 <= size.height, "{label:?}: {case}");
                        let covered = labels[..index].iter().find(|other| other.bounds.overlaps(&label.bounds));
                        assert_eq!(covered, None, "{label:?}: {case}");
                    }
                }
            }
        }
    }

    #[test]
    fn small_fleet_shows_every_name_and_time_clear_of_the_marks() {
        let scene = scene(12, "web", DESKTOP, true);
        let labels = place(&scene, &BTreeSet::new(), 13.0, false);
        for n in 0..12 {
            let text = if n == 6 { "web-6 offline".to_owned() } else { format!("web-{n} · {} ms", 5 + n % 9) };
            assert!(labels.iter().any(|label| label.text == text), "{text}: {labels:?}");
            let node = scene.nodes.get(&id(n)).unwrap();
            let mark = Bounds::around(node.at.from(scene.middle()), scene.mark_radius(node));
            assert_eq!(labels.iter().find(|label| label.bounds.overlaps(&mark)), None);
        }
    }

    #[test]
    fn crowded_graph_labels_only_components_and_a_few_problems() {
        let labels = place(&scene(1000, "web", DESKTOP, false), &BTreeSet::new(), 13.0, false);
        let (components, peers) = labels.split_at(4);
        assert_eq!(components[3].text, "external bridge");
        assert!((1..=CROWDED_LABELS).contains(&peers.len()), "{peers:?}");
        assert!(peers.iter().all(|label| label.tone == "bad"), "{peers:?}");
    }

    #[test]
    fn long_names_keep_both_ends() {
        assert_eq!(shorten("ip-10-0-113-27.eu-central-1.internal:9001", MAX_NAME_CHARS), "ip-10-0-113-27.e…:9001");
    }
}
