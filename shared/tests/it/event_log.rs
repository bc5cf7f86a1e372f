//! Checks that applying a simulation's event log, as the dashboard does, reproduces the peers' real state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use shared::gossip::node::Node;
use shared::ids::{FileId, PeerId, Version};
use shared::sim::event_log::SimEvent;
use shared::sim::host::{addr, peer_id};
use shared::sim::scenario::{Action, Scenario, ScenarioName};
use shared::sim::world::World;
use shared::time::Instant;
use shared::wire::event::PeerState;
use shared::wire::overview::Overview;

/// Interval between comparisons of reported and actual state.
const STEP: Duration = Duration::from_millis(700);
/// Long enough for each of 16 peers to broadcast its census record.
const CENSUS: Duration = Duration::from_mins(5);

type Peer = (SocketAddr, Option<u32>, BTreeSet<PeerId>, BTreeMap<FileId, Version>);

/// Returns each running peer's actual address, file count, neighbours and file versions.
fn actual_state(world: &World) -> BTreeMap<PeerId, Peer> {
    let peer = |(host, node): (usize, &Node)| {
        let versions = node.catalogue().iter().map(|update| (update.file.clone(), update.version)).collect();
        (peer_id(host), (addr(host), Some(node.catalogue().files()), node.neighbours().collect(), versions))
    };
    world.nodes().map(peer).collect()
}

/// Returns each running peer's state as reconstructed from events.
fn reported_state(overview: &Overview) -> BTreeMap<PeerId, Peer> {
    let running = overview.peers.iter().filter(|(_, view)| view.state == PeerState::Up);
    let versions = |peer: &PeerId| {
        let held = overview.files.iter().filter_map(|(file, view)| Some((file, view.holders.get(peer)?)));
        held.map(|(file, held)| (file.clone(), held.version)).collect()
    };
    running.map(|(peer, view)| (*peer, (view.addr, view.files, view.neighbours.clone(), versions(peer)))).collect()
}

/// Runs a scenario until `end`, observing the hosts in `observed` and calling `inspect` after each step.
fn watch(
    scenario: Scenario,
    observed: Range<usize>,
    end: Duration,
    inspect: impl Fn(&World, &Overview),
) -> (World, Overview) {
    let (mut world, mut overview) = (World::new(scenario).with_story(observed), Overview::new(100_000, false));
    let mut now = Instant::START;
    while now < Instant::START + end {
        now = now + STEP;
        world.run_until(now).unwrap();
        for event in world.take_story() {
            match event {
                SimEvent::Kept(restored) => overview.load(restored),
                SimEvent::Happened(entry) => overview.apply(entry),
            }
        }
        inspect(&world, &overview);
    }
    (world, overview)
}

fn ids<T>(peers: &BTreeMap<PeerId, T>) -> BTreeSet<PeerId> {
    peers.keys().copied().collect()
}

#[test]
fn events_reproduce_peer_state() {
    for name in [ScenarioName::Churn, ScenarioName::Partition] {
        let scenario = Scenario::named(name, 16, 1);
        let end = scenario.faults_end + Duration::from_secs(5);
        let (_, overview) =
            watch(scenario, 0..16, end, |world, overview| assert_eq!(reported_state(overview), actual_state(world)));
        assert!(overview.seq > 100 && !overview.files.is_empty(), "too few events were recorded");
    }
}

#[test]
fn events_of_two_peers_describe_whole_overlay() {
    let scenario = Scenario::named(ScenarioName::OneSender, 16, 1);
    let end = scenario.faults_end + CENSUS;
    let (world, overview) = watch(scenario, 0..2, end, |_, _| {});
    let (observed, held) = ([peer_id(0), peer_id(1)], actual_state(&world));
    assert_eq!(ids(&overview.peers), ids(&held));
    for (peer, (addr, _, neighbours, _)) in held {
        let view = &overview.peers[&peer];
        assert_eq!((view.addr, &view.neighbours), (addr, &neighbours));
        let state = match (observed.contains(&peer), neighbours.iter().any(|other| observed.contains(other))) {
            (true, _) => PeerState::Up,
            (false, true) => PeerState::Remote,
            (false, false) => PeerState::Unknown,
        };
        assert_eq!((view.state, view.files.is_some()), (state, true));
    }
}

#[test]
fn events_distinguish_departed_from_crashed_peers() {
    let mut scenario = Scenario::named(ScenarioName::OneSender, 16, 1);
    let at = scenario.faults_end + CENSUS;
    scenario.actions.extend([(at, Action::Leave(7)), (at, Action::Kill(8))]);
    let (world, overview) = watch(scenario, 0..2, at + CENSUS, |_, _| {});
    let mut shown = ids(&overview.peers);
    assert!(!shown.contains(&peer_id(7)) && shown.remove(&peer_id(8)));
    assert_eq!(shown, ids(&actual_state(&world)));
    let lost = &overview.peers[&peer_id(8)];
    assert_eq!((lost.state, lost.files.is_some()), (PeerState::Unknown, true), "the last reported data should remain");
}
