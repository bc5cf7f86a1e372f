//! Tests that the map is readable: even spacing, stable places and labels that are clear of everything.

use std::collections::BTreeSet;

use shared::ids::PeerId;
use shared::wire::event::PeerState;

use super::labels::{Annotations, Bounds, Label, annotate};
use super::overlay::Mark;
use super::scene::{COMPONENT_RADIUS, Graph, PeerProgress, Propagation, Scene, ServerComponent, Topology};
use super::status::Status;
use super::zones::Zones;
use super::{Point, Polar, Size, Slots, sine};

const DESKTOP: Size = Size { width: 1100.0, height: 720.0 };
const LAPTOP: Size = Size { width: 724.0, height: 500.0 };
const PHONE: Size = Size { width: 328.0, height: 450.0 };
const SIZES: [Size; 3] = [DESKTOP, LAPTOP, PHONE];
const SERVER: u32 = 0;

fn id(number: u32) -> PeerId {
    let mut bytes = [0; 32];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    PeerId(bytes)
}

/// Returns a server with the machines `PREFIX-1` to `PREFIX-COUNT`, each with about six links.
fn fleet(count: u32, prefix: &str) -> Topology {
    let machines = (1..=count).map(|n| (id(n), n, PeerState::Remote, format!("{prefix}-{n}")));
    let peers = machines.chain([(id(SERVER), 0, PeerState::Origin, "server".to_owned())]).collect();
    let links = (0..=count).flat_map(|n| [1, 2, 15].map(|step| (id(n), id((n + step) % (count + 1))))).collect();
    let part = |name: &str| ServerComponent { words: name.into(), tone: "ink", after_ms: None };
    Topology { peers, links, parts: ["API", "outbox", "broker", "bridge"].map(part).into(), wave: None }
}

fn with_ripple(topology: &Topology) -> Topology {
    let mut wave = Propagation { entry: Some(id(SERVER)), ..Propagation::default() };
    for (peer, n, ..) in &topology.peers {
        let after = if *n == SERVER { 0 } else { 5 + n % 9 };
        wave.told.put(*peer, PeerProgress { after: Some(after.into()), held_percent: 100 });
        wave.links.push((id(n / 3), *peer));
    }
    Topology { wave: Some(wave), ..topology.clone() }
}

/// Lays out a fleet in which the machines `reverted` are exceptions. From 30 machines on, it has three zones.
fn lay_out(topology: &Topology, size: Size, reverted: &[u32]) -> Scene {
    let mut scene = Scene::default();
    let machines = 1..super::count(topology.peers.len());
    if machines.len() >= 30 {
        let zone = |n: u32| (id(n), ["ap-south", "eu-west", "us-east"][n as usize % 3].parse().unwrap());
        scene.overlay.zones = Zones::of(&machines.clone().map(zone).collect::<Vec<_>>());
    }
    if topology.wave.is_none() {
        scene.overlay.legend.push(Status::Holding.into());
        for n in machines {
            let is_exception = reverted.contains(&n);
            let caption = if is_exception { "back on v1" } else { "v1" }.to_owned();
            scene.overlay.marks.put(id(n), Mark { symbol: Status::Holding.into(), caption, is_exception });
        }
    }
    scene.show(&Graph { topology: topology.clone(), ..Graph::default() }, size, true);
    scene
}

fn place(scene: &Scene, number: u32) -> Point {
    scene.nodes.get(&id(number)).unwrap().at.from(scene.middle())
}

fn text_of(scene: &Scene) -> Annotations {
    annotate(scene, &BTreeSet::new(), 13.0, false)
}

fn names(text: &Annotations) -> BTreeSet<u32> {
    text.labels.iter().filter_map(|label| label.text.strip_prefix("web-")?.split(' ').next()?.parse().ok()).collect()
}

/// Returns whether `bounds` has more than an edge in common with the rectangle around `centre`.
fn touches(bounds: Bounds, centre: Point, width: f64, height: f64) -> bool {
    2.0 * (bounds.centre.x - centre.x).abs() + 0.01 < bounds.width + width
        && 2.0 * (bounds.centre.y - centre.y).abs() + 0.01 < bounds.height + height
}

/// Checks with its own geometry that each label is on the canvas, and clear of all labels, marks and lines.
fn assert_clear(scene: &Scene, text: &Annotations) {
    let size = scene.frame.size;
    let case = format!("{} peers, {size:?}, {:?}", scene.nodes.entries().len(), scene.axis);
    let labels: Vec<&Label> = text.labels.iter().chain(text.zones.iter().flatten()).collect();
    let stations: Vec<_> = scene.stations.iter().map(|station| station.at.from(scene.middle())).collect();
    let (server, server_size) = scene.server_box().unwrap();

    let links = scene.links.iter().filter_map(|link| scene.line(link));
    let strokes = links.chain(text.leaders.iter().copied()).chain([[stations[0], server]]);
    let mut ink: Vec<_> =
        strokes.flat_map(|[a, b]| (0..=100).map(move |n| a.towards(b, f64::from(n) / 100.0))).collect();
    for (_, node) in scene.nodes.entries() {
        let edge = |n| Polar { turn: f64::from(n) / 16.0, reach: 1.15 * scene.mark_radius(node) };
        ink.extend((0..16).map(|n| edge(n).from(node.at.from(scene.middle()))));
    }

    for (index, label) in labels.iter().enumerate() {
        let Bounds { centre, width, height } = label.bounds;
        assert!(centre.x >= width / 2.0 && centre.x + width / 2.0 <= size.width, "{label:?}: {case}");
        assert!(centre.y >= height / 2.0 && centre.y + height / 2.0 <= size.height, "{label:?}: {case}");
        let covered = labels[..index].iter().find(|other| touches(other.bounds, centre, width, height));
        assert_eq!(covered, None, "{label:?}: {case}");
        let tile = 2.0 * COMPONENT_RADIUS;
        assert!(!stations.iter().any(|at| touches(label.bounds, *at, tile, tile)), "{label:?}: {case}");
        assert!(!touches(label.bounds, server, server_size.width, server_size.height), "{label:?}: {case}");

        let ring_names = scene.axis.map(|axis| axis.marks().into_iter().any(|mark| axis.name(mark) == label.text));
        let is_on_crowded_ring = ring_names == Some(true) && super::rows(scene.slots.count()) > 1;
        assert!(is_on_crowded_ring || !ink.iter().any(|at| touches(label.bounds, *at, 0.0, 0.0)), "{label:?}: {case}");
    }
}

#[test]
fn no_label_overlaps_anything() {
    for prefix in ["web", "ip-10-0-113-27.eu-central-1.compute.internal", &"東京".repeat(30)] {
        for count in [1, 5, 8, 24, 30, 60, 200, 1000] {
            let mut map = fleet(count, prefix);
            map.parts[3].words = "external bridge".to_owned();
            for topology in [&map, &with_ripple(&map)] {
                for size in SIZES {
                    let scene = lay_out(topology, size, &[2, 5, 17]);
                    let text = annotate(&scene, &[id(1)].into(), 13.0, false);
                    assert_clear(&scene, &text);
                    let has_selected =
                        text.labels.iter().any(|label| label.text.ends_with("-1") || label.text.contains("-1 "));
                    assert!(has_selected, "the selected peer has no label: {count} of {prefix}, {size:?}");
                }
            }
        }
    }
}

#[test]
fn every_machine_is_named_whichever_one_fails() {
    for (count, size) in [(5, PHONE), (5, LAPTOP), (9, LAPTOP), (30, LAPTOP), (30, DESKTOP)] {
        for failed in 1..=count {
            let scene = lay_out(&fleet(count, "web"), size, &[failed]);
            let text = text_of(&scene);
            assert_clear(&scene, &text);
            assert_eq!(names(&text), (1..=count).collect(), "web-{failed}, {size:?}");
            assert!(text.zones.iter().all(Option::is_some), "web-{failed}, {size:?}");
            assert!(
                text.labels.iter().any(|label| label.text.ends_with("back on v1")),
                "web-{failed} of {count}, {size:?}"
            );
        }
    }
}

#[test]
fn small_ripple_shows_every_name_with_its_time() {
    let text = text_of(&lay_out(&with_ripple(&fleet(12, "web")), LAPTOP, &[]));
    for n in 1..=12 {
        let name = text.labels.iter().position(|label| label.text == format!("web-{n}")).unwrap();
        assert_eq!(text.labels[name + 1].text, format!("{} ms", 5 + n % 9));
    }
}

#[test]
fn large_fleet_names_only_its_exceptions_and_the_neighbours_of_a_hovered_machine() {
    for size in SIZES {
        assert_eq!(names(&text_of(&lay_out(&fleet(200, "web"), size, &[7, 99]))), [7, 99].into(), "{size:?}");
    }

    let mut scene = lay_out(&fleet(200, "web"), LAPTOP, &[7]);
    scene.hovered = Some(id(50));
    assert_eq!(names(&text_of(&scene)), [7, 35, 48, 49, 50, 51, 52, 65].into());

    let many: Vec<_> = (1..1000).step_by(7).collect();
    assert!((1..=10).contains(&names(&text_of(&lay_out(&fleet(1000, "web"), LAPTOP, &many))).len()));
}

#[test]
fn five_machines_and_the_server_form_a_regular_hexagon() {
    for size in SIZES {
        let scene = lay_out(&fleet(5, "web"), size, &[]);
        for n in 0..6 {
            let side = place(&scene, n).distance(place(&scene, (n + 1) % 6));
            assert!((side - scene.frame.radius).abs() < 1.0, "{n}: {side}, {size:?}");
        }
    }
}

#[test]
fn each_zone_is_a_titled_arc_of_evenly_spaced_machines() {
    for count in [30, 200] {
        for size in SIZES {
            let scene = lay_out(&fleet(count, "web"), size, &[]);
            let titles: Vec<_> = text_of(&scene).zones.into_iter().flatten().map(|label| label.text).collect();
            assert!(size == PHONE || titles.iter().all(|title| title.starts_with("Zone ")), "{titles:?}");
            let names: Vec<_> = titles.iter().map(|title| title.trim_start_matches("Zone ")).collect();
            assert_eq!(names, ["ap-south", "eu-west", "us-east"], "{count}, {size:?}");

            let node = |n| scene.nodes.get(&id(n)).unwrap();
            for n in 1..=count - 3 {
                let sector = &scene.sectors[n as usize % 3];
                assert!((sector.first..sector.last).contains(&node(n).slot));
                assert!((node(n).at.angle_to(node(n + 3).at) - scene.slots.step).abs() < 1e-9);
            }
        }
    }
}

#[test]
fn failures_links_and_rollouts_move_no_machine() {
    for count in [5, 30, 200] {
        let mut topology = fleet(count, "web");
        let before = lay_out(&topology, LAPTOP, &[]);
        topology.peers[0].2 = PeerState::Killed;
        topology.peers[1].2 = PeerState::Left;
        topology.peers[2].3 += " isolated";
        topology.parts[2].words += " unreachable";
        topology.links.truncate(3);
        let after = lay_out(&topology, LAPTOP, &[4]);
        assert!((0..=count).all(|n| place(&before, n) == place(&after, n)), "{count}");
    }
}

#[test]
fn newcomer_moves_each_machine_by_less_than_one_place() {
    for count in [5, 6, 20, 30] {
        let before = lay_out(&fleet(count, "web"), LAPTOP, &[]);
        let after = lay_out(&fleet(count + 1, "web"), LAPTOP, &[]);
        assert!((0..=count).all(|n| place(&before, n).distance(place(&after, n)) < before.slots.distance()), "{count}");
    }
}

#[test]
fn pipeline_runs_straight_to_the_server() {
    let map = fleet(5, "web");
    for topology in [&map, &with_ripple(&map)] {
        for size in SIZES {
            let mut scene = lay_out(topology, size, &[]);
            scene.entry = Some(id(SERVER));
            assert_eq!(scene.pipeline_end().unwrap().0.label, "server");
            let stations = scene.stations.iter().map(|station| station.at.from(scene.middle()));
            let flow: Vec<_> = stations.chain([place(&scene, SERVER)]).collect();
            assert!(flow[0].x.min(flow[0].y) >= COMPONENT_RADIUS);
            assert!(flow.iter().all(|at| at.distance_to_line([flow[0], flow[4]]) < 0.01), "{flow:?}");
            assert!(flow.is_sorted_by(|a, b| a.x + a.y + 3.0 * COMPONENT_RADIUS < b.x + b.y), "{flow:?}");
        }
    }
}

#[test]
fn click_finds_a_link_on_the_straight_line_between_its_peers() {
    let scene = lay_out(&fleet(5, "web"), LAPTOP, &[]);
    assert_eq!(scene.link_at(place(&scene, 1).towards(place(&scene, 2), 0.5)), Some((id(1), id(2))));
    assert_eq!(scene.link_at(place(&scene, 1).towards(place(&scene, 2), 1.5)), None);
}

#[test]
fn slots_fit_the_disc_without_overlap() {
    for count in [0, 1, 8, 9, 56, 57, 60, 320, 1000] {
        for slots in [Slots::fit(count, 180.0), Slots::beside_gate(count, 180.0, 0.75)] {
            assert!(slots.count() >= count);
            let points: Vec<_> = (0..slots.count()).map(|slot| slots.place(slot).from(Point::default())).collect();
            for (index, point) in points.iter().enumerate() {
                assert!(point.distance(Point::default()) < 181.0);
                let nearest = points[..index].iter().map(|other| point.distance(*other)).fold(f64::MAX, f64::min);
                assert!(nearest >= slots.distance() * 0.97, "{count}: {index} {nearest} {}", slots.distance());
            }
        }
    }
}

#[test]
fn sine_is_accurate_to_a_pixel() {
    for percent in 0..100 {
        let turn = f64::from(percent) / 100.0;
        assert!((sine(turn) - (std::f64::consts::TAU * turn).sin()).abs() < 0.0017, "{percent}");
    }
}

#[test]
fn moving_peers_avoid_the_centre() {
    let centre = LAPTOP.middle();
    let places = [0.0, 0.1, 0.45, 0.5, 0.9].map(|turn| Polar { turn, reach: 50.0 + 100.0 * turn });
    for (one, other) in places.iter().flat_map(|one| places.iter().map(move |other| (*one, *other))) {
        let nearest = one.reach.min(other.reach);
        for fraction in [0.0, 0.3, 0.7, 1.0] {
            assert!(one.towards(other, fraction).from(centre).distance(centre) > nearest * 0.99);
        }
        assert!(one.towards(other, 1.0).from(centre).distance(other.from(centre)) < 0.5);
    }
}
