//! Animation state of the topology graph: computes node and message positions from the current time.

use shared::ids::PeerId;
use shared::wire::event::PeerState;

use crate::layout::axis::Axis;
use crate::layout::frame::{Contents, Frame};
use crate::layout::overlay::{Mark, Overlay};
use crate::layout::status::Status;
use crate::layout::zones::Sector;
use crate::layout::{Point, Polar, Size, Slots, count};
use crate::small_map::SmallMap;

/// Duration of a message's animation along one link. Real hops take under a millisecond, too fast to see.
const HOP_MS: f64 = 550.0;
/// Maximum number of messages animated at once. An estimate of how many a viewer can distinguish.
const PARTICLE_LIMIT: usize = 400;
/// Fraction of its remaining distance that a node moves per millisecond: 90% in about a third of a second.
const EASING_RATE: f64 = 0.007;
/// A node snaps to its target within this distance, in CSS pixels.
const SNAP_DISTANCE: f64 = 0.3;
/// Radii at which the axis starts and ends, as fractions of the graph's radius.
const INNER_RING: f64 = 0.3;
const OUTER_RING: f64 = 0.92;
/// Hit-test radius: half of the 24-pixel minimum target size in WCAG 2.2, 2.5.8.
const HIT_RADIUS: f64 = 12.0;
/// The font size for which the distances are chosen.
const USUAL_FONT_SIZE: f64 = 13.0;
/// Width of the server's box, which has its name inside.
const SERVER_WIDTH: f64 = 60.0;
/// Half the width of a server component's square.
pub const COMPONENT_RADIUS: f64 = 13.0;
/// Maximum radius of a peer's mark. Marks shrink in crowded graphs.
const MARK_RADIUS: f64 = 16.0;
/// Minimum radius of a peer with a problem, unless so many have one that they would hide the rest.
const PROBLEM_RADIUS: f64 = 8.0;
const MAX_ENLARGED: usize = 40;
/// Size of marks on the rings, where peers are closer together, relative to the map.
const RING_SCALE: f64 = 0.75;
/// Shortest time axis. An update crosses a local network in a few milliseconds.
const MIN_AXIS_MS: u32 = 10;

#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    pub state: PeerState,
    pub status: Status,
    pub label: String,
    /// Index of the peer's position in [`Slots`].
    pub slot: u32,
    /// The peer's progress on the traced file version, if it has received the update.
    pub told: Option<PeerProgress>,
    /// Current animated position.
    pub at: Polar,
    pub(super) target: Polar,
    pub(super) mark: Option<Mark>,
}

impl Node {
    /// Returns the colour name of the peer's mark.
    pub fn tone(&self) -> &'static str {
        self.mark.as_ref().map_or(self.status.tone(), |mark| mark.symbol.tone)
    }

    /// Returns whether the peer is drawn on top, and labelled even in a crowded graph.
    pub fn stands_out(&self) -> bool {
        self.mark.as_ref().map_or(self.status.is_problem(), |mark| mark.is_exception)
    }
}

/// A peer's progress in receiving a file version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerProgress {
    /// Delivery delay in milliseconds since the version was stored, or hop count, depending on the axis. `None` if
    /// unknown.
    pub after: Option<u64>,
    /// Percentage of the content that the peer has downloaded.
    pub held_percent: u64,
}

/// Propagation of one file version through the overlay.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Propagation {
    /// Peers that have received the update.
    pub told: SmallMap<PeerId, PeerProgress>,
    /// Links that delivered the update, as (sender, receiver).
    pub links: Vec<(PeerId, PeerId)>,
    /// The peer to which the bridge submitted the update.
    pub entry: Option<PeerId>,
    /// Whether the graph's concentric rings measure the update's hop count instead of its delay.
    pub is_by_hops: bool,
}

/// A server component in the publishing pipeline: API, outbox, broker or bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerComponent {
    pub words: String,
    /// Colour name: `ink` (healthy), `wait` or `bad`.
    pub tone: &'static str,
    /// Milliseconds from storing the traced version until this component handled it. `None` if it has not yet, or no
    /// version is traced.
    pub after_ms: Option<u64>,
}

/// A server component and its position in the graph.
#[derive(Debug, Clone, PartialEq)]
pub struct ComponentNode {
    pub part: ServerComponent,
    pub at: Polar,
}

/// The kind of graph element that the user last selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SelectionKind {
    /// The selection is a set of peers, possibly empty.
    #[default]
    Peers,
    /// The link between the two selected peers.
    Link,
    /// The server component with this index.
    Part(usize),
}

/// A message animated along a link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Particle {
    pub from: PeerId,
    pub to: PeerId,
    /// Whether the update was new to the receiver.
    pub fresh: bool,
    starts_ms: f64,
}

impl Particle {
    /// Returns the animation's progress from 0 to 1, or `None` before it starts.
    pub fn progress(&self, now_ms: f64) -> Option<f64> {
        let fraction = (now_ms - self.starts_ms) / HOP_MS;
        (fraction >= 0.0).then_some(fraction.min(1.0))
    }
}

/// The peers, links and server components to lay out.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Topology {
    /// Each peer's ID, slot, state and label.
    pub peers: Vec<(PeerId, u32, PeerState, String)>,
    pub links: Vec<(PeerId, PeerId)>,
    /// Server components in pipeline order. Empty on a standalone peer's dashboard.
    pub parts: Vec<ServerComponent>,
    /// The propagation to display, if any. Peers that received the update later are drawn further from the centre.
    pub wave: Option<Propagation>,
}

/// A topology with the details that depend on the roster.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Graph {
    pub topology: Topology,
    /// A peer without an entry gets the status that follows from its state and progress.
    pub statuses: SmallMap<PeerId, Status>,
    /// The peer to which the bridge last submitted an update.
    pub last_entry: Option<PeerId>,
}

impl Graph {
    /// Returns the statuses that the legend explains. A ripple lists every stage, so that its legend does not flicker.
    pub fn legend(&self) -> Vec<Status> {
        let stages = [Status::Holding, Status::Downloading, Status::Announced, Status::Pending];
        let stages = stages.into_iter().filter(|_| self.topology.wave.is_some());
        let mut legend = Vec::new();
        for status in stages.chain(self.statuses.entries().iter().map(|(_, status)| *status)) {
            if let Err(index) = legend.binary_search(&status) {
                legend.insert(index, status);
            }
        }
        legend
    }
}

/// The laid-out topology graph and its running animations.
#[derive(Debug, Clone, Default)]
pub struct Scene {
    pub nodes: SmallMap<PeerId, Node>,
    pub links: Vec<(PeerId, PeerId)>,
    /// Messages in flight.
    pub particles: Vec<Particle>,
    /// Server components.
    pub stations: Vec<ComponentNode>,
    /// The peer to which the bridge submitted the traced version or, on the map, the last update.
    pub entry: Option<PeerId>,
    pub slots: Slots,
    /// The scale of the graph's concentric rings, present while a file version's propagation is shown.
    pub axis: Option<Axis>,
    /// Whether server components are drawn above the peers instead of beside them.
    pub is_tall: bool,
    /// Angle of the ring labels in turns, chosen to avoid peers.
    pub names_at: f64,
    pub overlay: Overlay,
    /// The size of the labels for which to leave room, if it is larger than usual.
    pub font_size: f64,
    /// The peer under the pointer, or whose row has the focus.
    pub hovered: Option<PeerId>,
    pub(super) sectors: Vec<Sector>,
    pub(super) frame: Frame,
    /// The origin peer, which stands at the gate and has no slot.
    pub(super) server: Option<PeerId>,
    /// Number of peers with a problem.
    problems: usize,
    last_ms: f64,
}

impl Scene {
    /// Lays out `graph`. If `still` is set, nodes move to their positions without animation.
    pub fn show(&mut self, graph: &Graph, size: Size, still: bool) {
        let topology = &graph.topology;
        let still = still || self.frame.size != size || self.nodes.entries().is_empty();
        let slots = self.divide(topology, size);

        let propagation = topology.wave.as_ref();
        self.axis = propagation.map(|propagation| {
            let last = propagation.told.entries().iter().filter_map(|(_, progress)| progress.after).max().unwrap_or(0);
            if propagation.is_by_hops { Axis::of_hops(last) } else { Axis::from_decade(MIN_AXIS_MS, last) }
        });
        self.entry = propagation.map_or(graph.last_entry, |propagation| propagation.entry);

        let mut nodes = SmallMap::new();
        for (peer, _, state, label) in &topology.peers {
            let progress = propagation.and_then(|propagation| propagation.told.get(peer).copied());
            let slot = slots.get(peer).copied();
            let target = self.target(slot, progress.and_then(|progress| progress.after));
            let slot = slot.unwrap_or(self.slots.count());
            let at = self.nodes.get(peer).map_or(Polar { reach: 0.0, ..target }, |node| node.at);
            let at = if still { target } else { at };

            let status = graph.statuses.get(peer).copied().unwrap_or_else(|| match propagation {
                Some(_) => Status::from(*state).traced(progress.map(|progress| progress.held_percent), false),
                None => Status::from(*state),
            });
            let is_covered = self.overlay.covers(status);
            let mark = if is_covered { self.overlay.marks.get(peer).cloned() } else { None };
            let status = mark.as_ref().map_or(if is_covered { Status::Pending } else { status }, |it| it.symbol.shape);
            nodes.put(
                *peer,
                Node { state: *state, status, label: label.clone(), slot, told: progress, at, target, mark },
            );
        }
        self.problems = nodes.entries().iter().filter(|(_, node)| node.stands_out()).count();
        self.nodes = nodes;

        let shown = |(a, b): &&(PeerId, PeerId)| self.nodes.has(a) && self.nodes.has(b);
        self.links = propagation
            .map_or(&topology.links, |propagation| &propagation.links)
            .iter()
            .filter(shown)
            .copied()
            .collect();
    }

    /// Places the pipeline, the circle and its zones, and returns the slot of each peer except the server.
    fn divide(&mut self, topology: &Topology, size: Size) -> SmallMap<PeerId, u32> {
        let all = topology.peers.iter();
        self.server = all.clone().find(|(_, _, state, _)| *state == PeerState::Origin).map(|(peer, ..)| *peer);
        let peers: Vec<_> = all.clone().map(|(peer, ..)| *peer).filter(|peer| Some(*peer) != self.server).collect();
        // A remark after the name comes and goes.
        let lengths = all.map(|(.., label)| label.chars().take_while(|character| *character != ' ').count());
        let contents = Contents {
            components: count(topology.parts.len()),
            peers: count(peers.len()),
            longest_name: count(lengths.max().unwrap_or(0)),
            text_scale: self.text_scale(),
        };
        let frame = Frame::fit(size, contents);
        self.frame = frame;
        self.is_tall = frame.is_tall;

        let parts = topology.parts.iter().zip((1..=contents.components).rev());
        self.stations =
            parts.map(|(part, steps)| ComponentNode { part: part.clone(), at: frame.component(steps) }).collect();

        let seating = self.overlay.zones.seat(&peers);
        let has_gate = self.server.is_some() || contents.components > 0;
        self.names_at = if has_gate { frame.gate().turn } else { 0.0 };
        self.slots = if has_gate {
            Slots::beside_gate(seating.count, frame.radius, frame.gate().turn)
        } else {
            Slots::fit(seating.count, frame.radius)
        };
        self.sectors = seating.sectors;
        seating.slots
    }

    /// Returns the position of the peer in `slot`, or else of the server. A ripple changes only the distance from the centre.
    fn target(&self, slot: Option<u32>, after: Option<u64>) -> Polar {
        let place = slot.map_or(self.frame.gate(), |slot| self.slots.place(slot));
        let Some(axis) = self.axis else { return place };
        let is_source = slot.is_none() && after == Some(0);
        Polar { reach: if is_source { 0.0 } else { self.ring(axis, after) }, ..place }
    }

    fn text_scale(&self) -> f64 {
        (self.font_size / USUAL_FONT_SIZE).max(1.0)
    }

    pub fn mark_radius(&self, node: &Node) -> f64 {
        let radius = self.usual_radius() * if self.axis.is_some() { RING_SCALE } else { 1.0 };
        if node.stands_out() && self.problems <= MAX_ENLARGED { radius.max(PROBLEM_RADIUS) } else { radius }
    }

    /// Returns the radius of an ordinary mark on the map.
    pub fn usual_radius(&self) -> f64 {
        (self.slots.distance() * 0.34).min(self.frame.radius / 8.0).clamp(2.0, MARK_RADIUS)
    }

    /// Returns the radius of the disc that contains all links, and all marks except the server's.
    pub(super) fn rim(&self) -> f64 {
        self.frame.radius + self.usual_radius().max(PROBLEM_RADIUS)
    }

    /// Returns the centre and size of the server's box.
    pub fn server_box(&self) -> Option<(Point, Size)> {
        let size = Size { width: SERVER_WIDTH * self.text_scale(), height: 2.0 * COMPONENT_RADIUS + 2.0 };
        Some((self.position(&self.server?)?, size))
    }

    /// Returns where the pipeline meets the circle.
    pub fn gate(&self) -> Point {
        self.frame.gate().from(self.middle())
    }

    fn position(&self, peer: &PeerId) -> Option<Point> {
        Some(self.nodes.get(peer)?.at.from(self.middle()))
    }

    /// Returns the ends of a link.
    pub fn line(&self, (from, to): &(PeerId, PeerId)) -> Option<[Point; 2]> {
        Some([self.position(from)?, self.position(to)?])
    }

    /// Returns the peers at the other ends of the links of `peer`.
    pub fn neighbours(&self, peer: PeerId) -> Vec<PeerId> {
        let links = self.links.iter().filter(|(from, to)| *from == peer || *to == peer);
        links.map(|(from, to)| if *from == peer { *to } else { *from }).collect()
    }

    /// Returns the peer to which the last server component is connected, and whether that is certain. That is the entry
    /// peer. Until one is known, the server stands for it in a ripple, and otherwise the nearest running peer.
    pub fn pipeline_end(&self) -> Option<(&Node, bool)> {
        let last = self.stations.last()?.at.from(self.middle());
        let substitute = if self.axis.is_some() { self.server } else { None };
        if let Some(node) = self.entry.or(substitute).and_then(|peer| self.nodes.get(&peer)) {
            return Some((node, self.entry.is_some()));
        }

        let distance = |node: &Node| node.target.from(self.middle()).distance(last);
        let nodes = self.nodes.entries().iter().map(|(_, node)| node);
        let running = nodes.filter(|node| node.state.runs() || node.state == PeerState::Remote);
        let others = running.filter(|node| node.state != PeerState::Origin);
        Some((others.min_by(|one, other| distance(one).total_cmp(&distance(other)))?, false))
    }

    /// Maps an axis value to a radius. `None` maps to the edge of the graph, outside all rings.
    pub fn ring(&self, axis: Axis, after: Option<u64>) -> f64 {
        self.frame.radius * after.map_or(1.0, |after| INNER_RING + (OUTER_RING - INNER_RING) * axis.share(after))
    }

    /// Returns two opposite corners of each zone's arc: the outer one at its start, and the inner one at its end. Their
    /// angles can exceed one turn.
    pub fn zone_arcs(&self) -> impl Iterator<Item = [Polar; 2]> {
        self.sectors.iter().map(|sector| {
            let start = Polar { turn: self.slots.turn(sector.first), reach: self.frame.radius };
            [start, Polar { turn: self.slots.turn(sector.last), reach: self.slots.inner_radius() }]
        })
    }

    /// Returns the peer nearest to `at`, if it is within the hit-test radius.
    pub fn peer_at(&self, at: Point) -> Option<PeerId> {
        let distance = |node: &Node| node.at.from(self.middle()).distance(at);
        let near = self.nodes.entries().iter().map(|(peer, node)| (*peer, distance(node)));
        let nearest = near.min_by(|(_, one), (_, other)| one.total_cmp(other));
        let (peer, distance) = nearest?;
        (distance <= if Some(peer) == self.server { SERVER_WIDTH / 2.0 } else { MARK_RADIUS }).then_some(peer)
    }

    /// Returns the index of the server component at `at`.
    pub fn part_at(&self, at: Point) -> Option<usize> {
        self.stations.iter().position(|component| component.at.from(self.middle()).distance(at) <= MARK_RADIUS)
    }

    /// Returns the endpoints of the link nearest to `at`, if it is within half the hit-test radius.
    pub fn link_at(&self, at: Point) -> Option<(PeerId, PeerId)> {
        let near = self.links.iter().filter_map(|link| Some((*link, at.distance_to_line(self.line(link)?))));
        let nearest = near.min_by(|(_, one), (_, other)| one.total_cmp(other));
        nearest.filter(|(_, distance)| *distance <= HIT_RADIUS / 2.0).map(|(link, _)| link)
    }

    /// Returns the peers inside the polygon `line`.
    pub fn peers_within(&self, line: &[Point]) -> Vec<PeerId> {
        // Ray casting: a point is inside if a ray to its right crosses an odd number of edges.
        let inside = |at: Point| {
            let (mut is_inside, mut from) = (false, line.last().copied().unwrap_or_default());
            for to in line {
                let is_left = at.x < from.x + (at.y - from.y) / (to.y - from.y) * (to.x - from.x);
                is_inside ^= (from.y > at.y) != (to.y > at.y) && is_left;
                from = *to;
            }
            is_inside
        };
        let peers = self.nodes.entries().iter().filter(|(_, node)| inside(node.at.from(self.middle())));
        peers.map(|(peer, _)| *peer).collect()
    }

    /// Returns the centre of the circle.
    pub fn middle(&self) -> Point {
        self.frame.centre
    }

    /// Starts animating a message, delayed by its hop count so that hops play in order.
    pub fn launch(&mut self, now_ms: f64, (from, to): (PeerId, PeerId), hops: u16, fresh: bool) {
        if self.particles.len() < PARTICLE_LIMIT && self.nodes.has(&from) && self.nodes.has(&to) {
            let starts_ms = now_ms + f64::from(hops.saturating_sub(1).min(8)) * HOP_MS;
            self.particles.push(Particle { from, to, fresh, starts_ms });
        }
    }

    /// Returns whether any node is still moving to its target position.
    pub fn glides(&self) -> bool {
        self.nodes.entries().iter().any(|(_, node)| node.at != node.target)
    }

    /// Advances the animations to `now_ms` and returns whether any is still running.
    pub fn step(&mut self, now_ms: f64) -> bool {
        let elapsed_ms = (now_ms - self.last_ms).clamp(0.0, 50.0);
        self.last_ms = now_ms;
        // Always below 1, so a long frame cannot overshoot the target.
        let fraction = EASING_RATE * elapsed_ms / (1.0 + EASING_RATE * elapsed_ms);
        let mut moving = false;
        for (at, target) in self.nodes.values_mut().map(|node| (&mut node.at, node.target)) {
            if at.from(Point::default()).distance(target.from(Point::default())) > SNAP_DISTANCE {
                *at = at.towards(target, fraction);
                moving = true;
            } else {
                *at = target;
            }
        }
        let nodes = &self.nodes;
        let known = |peer: &PeerId| nodes.has(peer);
        self.particles
            .retain(|particle| now_ms < particle.starts_ms + HOP_MS && known(&particle.from) && known(&particle.to));
        moving || !self.particles.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: Size = Size { width: 600.0, height: 400.0 };

    fn topology(count: u8, links: &[(PeerId, PeerId)]) -> Topology {
        let peers =
            (1..=count).map(|n| (PeerId([n; 32]), u32::from(n) - 1, PeerState::Up, format!(":900{n}"))).collect();
        Topology { peers, links: links.to_vec(), parts: Vec::new(), wave: None }
    }

    fn graph(topology: Topology) -> Graph {
        Graph { topology, ..Graph::default() }
    }

    fn run(scene: &mut Scene, from_ms: u32, frames: u32) -> Option<u32> {
        (0..frames).find(|frame| !scene.step(f64::from(from_ms + frame * 16)))
    }

    #[test]
    fn animation_settles() {
        let mut scene = Scene::default();
        scene.show(&graph(topology(5, &[])), SIZE, false);
        assert_eq!(run(&mut scene, 1000, 2), Some(0), "the initial layout is not animated");
        scene.show(&graph(topology(6, &[])), SIZE, false);
        assert!(scene.step(1100.0));
        assert!(run(&mut scene, 1116, 120).is_some());
    }

    #[test]
    fn later_delivery_increases_radius_and_keeps_angle() {
        let mut scene = Scene::default();
        let [a, b, c, d] = [1, 2, 3, 4].map(|n| PeerId([n; 32]));
        let mut shown = topology(4, &[(a, b), (b, c)]);
        scene.show(&graph(shown.clone()), SIZE, true);
        let before = scene.nodes.clone();
        let mut propagation = Propagation { links: vec![(a, b)], ..Propagation::default() };
        for (peer, after) in [(a, Some(0)), (b, Some(40)), (c, None)] {
            propagation.told.put(peer, PeerProgress { after, held_percent: 0 });
        }
        shown.wave = Some(propagation);
        scene.show(&graph(shown.clone()), SIZE, true);
        let at = |peer| scene.nodes.get(&peer).unwrap().at;
        assert!(at(a).reach < at(b).reach && at(b).reach < at(c).reach && at(c).reach <= at(d).reach);
        assert!(before.entries().iter().all(|(peer, node)| (at(*peer).turn - node.at.turn).abs() < 1e-9));
        let names = Polar { turn: scene.names_at, reach: 0.0 };
        assert!(
            before.entries().iter().all(|(_, node)| names.angle_to(node.at).abs() > 0.1),
            "ring labels avoid peers"
        );
        assert_eq!(scene.links, [(a, b)], "only links that delivered the update are shown");
    }

    #[test]
    fn pipeline_is_connected_to_the_overlay() {
        let parts = vec![ServerComponent { words: "bridge".to_owned(), tone: "ink", after_ms: None }];
        let mut graph = Graph { topology: Topology { parts, ..topology(3, &[]) }, ..Graph::default() };
        graph.topology.peers[0].2 = PeerState::Killed;
        let mut scene = Scene::default();
        for (entry, expected) in [(None, (2, false)), (Some(PeerId([2; 32])), (1, true))] {
            graph.last_entry = entry;
            scene.show(&graph, SIZE, true);
            assert_eq!(scene.pipeline_end().map(|(node, is_entry)| (node.slot, is_entry)), Some(expected));
        }
    }

    #[test]
    fn hit_test_finds_nearby_peer() {
        let mut scene = Scene::default();
        scene.show(&graph(topology(5, &[])), SIZE, true);
        for (peer, node) in scene.nodes.entries() {
            let Point { x, y } = node.at.from(scene.middle());
            assert_eq!(scene.peer_at(Point { x: x + 5.0, y: y - 5.0 }), Some(*peer));
        }
        assert_eq!(scene.peer_at(Point { x: 1.0, y: 1.0 }), None);
    }

    #[test]
    fn lasso_selects_enclosed_peers() {
        let mut scene = Scene::default();
        scene.show(&graph(topology(9, &[])), SIZE, true);
        let left = [(0.0, 0.0), (300.0, 0.0), (300.0, 400.0), (0.0, 400.0)].map(|(x, y)| Point { x, y });
        let found = scene.peers_within(&left);
        let is_left = |peer: &PeerId| scene.nodes.get(peer).unwrap().at.from(scene.middle()).x < 300.0;
        assert!(found.iter().all(is_left) && !found.is_empty());
        assert_eq!(found.len(), scene.nodes.entries().iter().filter(|(peer, _)| is_left(peer)).count());
        assert!(scene.peers_within(&left[..1]).is_empty() && scene.peers_within(&[]).is_empty());
    }

    #[test]
    fn messages_animate_once_in_hop_order() {
        let mut scene = Scene::default();
        let (a, b) = (PeerId([1; 32]), PeerId([2; 32]));
        scene.show(&graph(topology(2, &[(a, b)])), SIZE, true);
        scene.launch(0.0, (a, b), 1, true);
        scene.launch(0.0, (b, a), 2, false);
        assert!(scene.step(HOP_MS / 2.0));
        let shares: Vec<_> = scene.particles.iter().map(|particle| particle.progress(HOP_MS / 2.0)).collect();
        assert_eq!(shares, [Some(0.5), None]);
        assert!(scene.step(HOP_MS * 1.5));
        assert_eq!(scene.particles.len(), 1);
        assert!(!scene.step(HOP_MS * 2.0));
    }

    #[test]
    fn dangling_links_and_excess_particles_are_dropped() {
        let mut scene = Scene::default();
        let (a, b) = (PeerId([1; 32]), PeerId([9; 32]));
        scene.show(&graph(topology(2, &[(a, b)])), SIZE, true);
        assert_eq!(scene.links.len(), 0);
        scene.launch(0.0, (a, b), 1, true);
        for _ in 0..1000 {
            scene.launch(0.0, (a, PeerId([2; 32])), 1, true);
        }
        assert_eq!(scene.particles.len(), PARTICLE_LIMIT);
    }
}
