//! Builds the topology graph from the model: server components, peers, links and the propagation of a file version.

use shared::ids::PeerId;
use shared::wire::event::{PartState, PeerState};
use shared::wire::file_view::FileView;
use shared::wire::overview::{Overview, PropagationTrace};
use shared::wire::replica_view::{CopyState, CopyView};

use crate::format;
use crate::layout::scene::{Graph, PeerProgress, Propagation, ServerComponent, Topology};
use crate::layout::status::Status;
use crate::model::{Model, is_isolated};
use crate::route::Ripple;
use crate::small_map::SmallMap;

/// Builds the graph, including a file's propagation if `ripple` is given.
pub fn graph(model: &Model, ripple: Option<&Ripple>) -> Graph {
    let Some(overview) = model.overview() else { return Graph::default() };
    let topology = topology(model, ripple);
    let traced = topology.wave.as_ref().zip(ripple.and_then(|ripple| overview.files.get(&ripple.file)));
    let mut statuses = SmallMap::new();
    let is_held_up = model.held_up_changes() > 0;
    for (peer, view) in &overview.peers {
        let on_map = match (Status::of(view), &view.machine) {
            (Status::Offline, Some(machine)) if model.is_reconnecting(machine) => Status::Unknown,
            (Status::Local | Status::Online, Some(_)) if is_held_up => Status::Behind,
            (status, _) => status,
        };
        let status = match traced {
            // A remote peer outside the roster does not report its progress.
            Some(_) if view.state == PeerState::Remote && view.machine.is_none() => Status::Unknown,
            // Since a restart, the event stream no longer says whether this machine has caught up.
            Some((_, file)) if view.state == PeerState::Remote && is_unfollowed(file) && !file.is_whole_at(peer) => {
                Status::Unknown
            }
            Some((wave, file)) => {
                let held_percent = wave.told.get(peer).map(|progress| progress.held_percent);
                on_map.traced(held_percent, file.failures.contains(peer))
            }
            None => on_map,
        };
        statuses.put(*peer, status);
    }

    // The server's own bridge submits to the server's own peer.
    let origin = overview.peers.iter().find(|(_, view)| view.state == PeerState::Origin && overview.bridge.is_some());
    Graph { topology, statuses, last_entry: origin.map(|(peer, _)| *peer).or_else(|| last_entry(model)) }
}

fn is_unfollowed(file: &FileView) -> bool {
    file.rollout.is_none() && file.forwarded_ms.is_some()
}

/// Returns the entry peer of the newest trace that has one, if that peer is still running.
pub fn last_entry(model: &Model) -> Option<PeerId> {
    let overview = model.overview()?;
    let entry = overview.trails.iter().rev().find_map(|trail| trail.entry)?;
    let state = overview.peers.get(&entry)?.state;
    (state.runs() || state == PeerState::Remote).then_some(entry)
}

/// Builds the peers, links and server components of [`graph`].
pub fn topology(model: &Model, ripple: Option<&Ripple>) -> Topology {
    let Some(overview) = model.overview() else { return Topology::default() };
    let shown = ripple.and_then(|ripple| Some((ripple, overview.files.get(&ripple.file)?)));
    let shown = shown.filter(|(ripple, view)| has_trace_data(overview, ripple, view));
    let timed = shown.filter(|(ripple, _)| !ripple.is_by_hops).map(|(_, view)| view);
    let wave = shown.map(|(ripple, view)| propagation(ripple, overview, view));
    let peers = model.peers_by_address().iter();
    let peers = peers.filter_map(|peer| {
        let view = overview.peers.get(peer)?;
        let label = model.peer_label(peer);
        // Mark peers whose delivery time is unknown: they share the outer edge with peers that lack the update.
        let progress = wave.as_ref().and_then(|wave| wave.told.get(peer));
        let is_unknown = progress.is_some_and(|progress| progress.after.is_none());
        let suffix = if is_isolated(overview, peer) {
            " isolated"
        } else if is_unknown {
            " ?"
        } else {
            ""
        };
        Some((*peer, view.slot, view.state, format!("{label}{suffix}")))
    });
    let peers = peers.collect();
    Topology { peers, links: links(overview), parts: server_components(model, timed), wave }
}

/// Returns the server components in pipeline order, each with its status and the time at which it handled `file`. Empty
/// before the first snapshot or without a server.
pub fn server_components(model: &Model, file: Option<&FileView>) -> Vec<ServerComponent> {
    let Some((overview, broker)) = model.overview().and_then(|overview| Some((overview, overview.broker.as_ref()?)))
    else {
        return Vec::new();
    };
    let after_ms = |at_ms: Option<u64>| Some(at_ms?.saturating_sub(file?.stored_ms?));
    let stored_ms = after_ms(file.and_then(|file| file.stored_ms));
    let waiting = model.outbox().map_or(0, |outbox| outbox.waiting);
    let (depth, tone) = if waiting > 0 {
        (format!("outbox {}", format::grouped(waiting)), "wait")
    } else {
        ("outbox".to_owned(), "ink")
    };
    let part = |name: &str, state: &PartState, at_ms| {
        let (suffix, tone) = match state {
            PartState::Up => ("", "ink"),
            PartState::Starting => (" starting", "wait"),
            PartState::Down { .. } => (" unreachable", "bad"),
        };
        ServerComponent { words: format!("{name}{suffix}"), tone, after_ms: after_ms(at_ms) }
    };
    let mut parts = vec![
        ServerComponent { words: "API".to_owned(), tone: "ink", after_ms: stored_ms },
        ServerComponent { words: depth, tone, after_ms: stored_ms },
        part("broker", broker, file.and_then(|file| file.published_ms)),
    ];
    let submitted_ms = file.and_then(submitted_at_ms);
    parts.extend(match (&overview.bridge, overview.external_bridges) {
        (Some(bridge), _) => Some(part("bridge", bridge, submitted_ms)),
        (None, Some(0)) => Some(ServerComponent { words: "no bridge".to_owned(), tone: "bad", after_ms: None }),
        (None, Some(1)) => Some(part("external bridge", &PartState::Up, submitted_ms)),
        (None, Some(count)) => Some(part(&format!("{count} external bridges"), &PartState::Up, submitted_ms)),
        (None, None) => None,
    });
    parts
}

/// Returns the earliest time at which the bridge is known to have submitted the version. Peers may receive the update
/// before the entry peer has persisted and acknowledged it.
fn submitted_at_ms(file: &FileView) -> Option<u64> {
    let holders = file.holders.values().filter(|held| held.version >= file.version);
    holders.filter_map(|held| held.since_ms).chain(file.forwarded_ms).min()
}

/// Returns each link once, smaller ID first. A link between local peers must be reported by both, because a partitioned
/// peer keeps stale links until they time out.
fn links(overview: &Overview) -> Vec<(PeerId, PeerId)> {
    let lists_neighbour =
        |peer: &PeerId, other: &PeerId| overview.peers.get(peer).is_some_and(|view| view.neighbours.contains(other));
    let is_local = |peer: &PeerId| overview.peers.get(peer).is_some_and(|view| view.state.is_ours());
    let ends = overview.peers.iter().flat_map(|(peer, view)| view.neighbours.iter().map(move |other| (peer, other)));
    let is_link =
        |(peer, other): &(&PeerId, &PeerId)| if lists_neighbour(other, peer) { peer < other } else { !is_local(other) };
    ends.filter(is_link).map(|(peer, other)| (*peer.min(other), *peer.max(other))).collect()
}

/// Returns whether the timings or hop counts needed to draw `ripple` are available. They are missing for versions
/// stored before this server started or by another server, and for remote machines once the rollout is no longer recent.
pub(crate) fn has_trace_data(overview: &Overview, ripple: &Ripple, view: &FileView) -> bool {
    if view.rollout.is_none() && overview.machines().any(|(_, machine)| !machine.local) {
        let is_overtaken =
            overview.files.values().any(|other| other.rollout.is_some() && other.stored_ms > view.stored_ms);
        if view.stored_ms.is_none() || is_overtaken {
            return false;
        }
    }
    let mut holders = view.holders.values().filter(|held| held.version >= view.version).peekable();
    let is_in_flight = holders.peek().is_none();
    is_in_flight
        || if ripple.is_by_hops {
            overview.trail(&ripple.file, view.version).is_some()
        } else {
            view.stored_ms.is_some() && holders.any(|held| held.since_ms.is_some())
        }
}

fn propagation(ripple: &Ripple, overview: &Overview, view: &FileView) -> Propagation {
    let is_by_hops = ripple.is_by_hops;
    let trail = overview.trail(&ripple.file, view.version);
    let mut progress = SmallMap::new();
    for (peer, held) in view.holders.iter().filter(|(_, held)| held.version >= view.version) {
        let after_ms =
            held.since_ms.zip(view.stored_ms).map(|(since_ms, stored_ms)| since_ms.saturating_sub(stored_ms));
        let after = if is_by_hops { trail.and_then(|trail| trail.hops(*peer)) } else { after_ms };
        progress.put(*peer, PeerProgress { after, held_percent: percent(view, view.copies.get(peer)) });
    }
    // The origin has the version from the start, but may relay the update like any other peer.
    for (peer, _) in overview.peers.iter().filter(|(_, peer)| peer.state == PeerState::Origin) {
        let hops = trail.filter(|_| is_by_hops).and_then(|trail| relay_hops(trail, *peer));
        progress.put(*peer, PeerProgress { after: hops.or(Some(0)), held_percent: 100 });
    }
    let (links, entry) = trail.map(|trail| (trail.links.clone(), trail.entry)).unwrap_or_default();
    Propagation { told: progress, links, entry, is_by_hops }
}

/// Returns the hop count of `relay`, derived from a peer to which it sent the update.
fn relay_hops(trail: &PropagationTrace, relay: PeerId) -> Option<u64> {
    let (_, receiver) = trail.links.iter().find(|(sender, _)| *sender == relay)?;
    trail.hops(*receiver)?.checked_sub(1)
}

fn percent(view: &FileView, copy: Option<&CopyView>) -> u64 {
    match copy.map(|copy| &copy.state) {
        Some(CopyState::Whole) => 100,
        Some(CopyState::Coming { held_bytes, .. }) if view.size_bytes > 0 => {
            // Reserve 100% for committed content: all bytes may have arrived without being stored yet.
            format::percent(*held_bytes, view.size_bytes).min(99)
        }
        // Empty and simulated files have nothing to download, so they count as complete.
        Some(CopyState::Waits { .. }) | None if view.stored_ms.is_some() => format::percent(0, view.size_bytes),
        // The file size is unknown.
        Some(_) | None => 0,
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::{FileId, Version};
    use shared::wire::event::{Audience, Entry, Event};
    use shared::wire::fleet::{MachineState, MachineView, RolloutCounts};
    use shared::wire::queue::ChangeKind;
    use shared::wire::stream::{FLEET_VERSION, StreamFrame};

    use super::*;

    const V1: Version = Version(1);

    fn id(number: u8) -> PeerId {
        PeerId([number; 32])
    }

    fn ripple_of(name: &str) -> Ripple {
        Ripple { file: name.parse().unwrap(), is_by_hops: true }
    }

    fn model_after(events: impl IntoIterator<Item = Event>) -> Model {
        let (mut overview, mut model) = (Overview::new(10, false), Model::default());
        for (seq, event) in (1..).zip(events) {
            overview.apply(Entry { seq, at_ms: seq, event });
        }
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        model
    }

    fn machine(number: u8, edit: fn(&mut MachineView)) -> Event {
        let mut machine = Box::new(MachineView {
            name: format!("web-{number}"),
            state: MachineState::Online,
            addr: Some(([10, 0, 0, number], 9001).into()),
            local: false,
            legacy: false,
            stores_content: true,
            files: 0,
            files_behind: Some(0),
            files_failed: 0,
            neighbours: [].into(),
        });
        edit(&mut machine);
        Event::MachineChanged { peer: id(number), machine, state_changed: true }
    }

    /// An upload that reaches machine 1 after three hops, from a peer that does not report.
    fn upload(name: &str) -> [Event; 5] {
        let (file, peer, version) = (|| ripple_of(name).file, id(1), V1);
        let (change, audience) = (ChangeKind::Uploaded, Audience::default());
        [
            Event::FileStored { file: file(), version, change, size_bytes: 9, audience },
            Event::RolloutChanged { file: file(), version, counts: Some(RolloutCounts::default()) },
            Event::UpdateReceived { peer, from: id(9), file: file(), version, hops: Some(3), fresh: true, owner: None },
            Event::UpdateApplied { peer, file: file(), version, deleted: false, files: 1, owner: None },
            Event::ContentHeld { peer, file: file(), version, took_ms: None, owner: None },
        ]
    }

    fn statuses(graph: &Graph) -> Vec<&'static str> {
        graph.statuses.entries().iter().map(|(_, status)| status.label()).collect()
    }

    #[test]
    fn machines_show_their_state_and_the_outcome_for_the_traced_file() {
        let machines = [
            machine(1, |machine| machine.files_failed = 1),
            machine(2, |machine| machine.files_failed = 1),
            machine(3, |machine| machine.state = MachineState::Offline),
            machine(4, |machine| machine.state = MachineState::Stopped),
            machine(5, |machine| (machine.state, machine.legacy) = (MachineState::Offline, true)),
            machine(6, |machine| machine.files_behind = Some(1)),
        ];
        let ripple = ripple_of("f");
        let error = Some("disk full".to_owned());
        let failure = Event::MachineFinished { peer: id(2), file: ripple.file.clone(), version: V1, error };
        let model = model_after(machines.into_iter().chain(upload("f")).chain([failure]));
        let map = graph(&model, None);
        assert_eq!(statuses(&map), ["failed", "failed", "offline", "stopped", "legacy", "behind"]);
        assert_eq!(map.legend(), [Status::Behind, Status::Failed, Status::Offline, Status::Stopped, Status::Legacy]);
        let traced = statuses(&graph(&model, Some(&ripple)));
        assert_eq!(traced, ["has the file", "failed", "offline", "stopped", "legacy", "pending"]);
    }

    #[test]
    fn hops_count_relays_that_do_not_report() {
        let model = model_after([machine(1, |_| ())].into_iter().chain(upload("f")));
        let wave = topology(&model, Some(&ripple_of("f"))).wave.unwrap();
        assert_eq!(wave.told.get(&id(1)).unwrap().after, Some(3));
    }

    #[test]
    fn no_rings_once_the_stream_stops_following_a_rollout() {
        let ripple = ripple_of("old");
        let dropped = Event::RolloutChanged { file: ripple.file.clone(), version: V1, counts: None };
        let events = [machine(1, |_| ())].into_iter().chain(upload("old")).chain(upload("new")).chain([dropped]);
        assert_eq!(topology(&model_after(events), Some(&ripple)).wave, None);
    }

    #[test]
    fn ripple_shows_no_machine_as_pending_after_a_restart() {
        let ripple = Ripple { is_by_hops: false, ..ripple_of("f") };
        let machines = || [machine(1, |_| ()), machine(2, |_| ())].into_iter();
        let entry = ([10, 0, 0, 1], 9001).into();
        let forwarded = Event::FileForwarded { file: ripple.file.clone(), version: V1, entry, owner: None };
        let mut model = model_after(machines().chain(upload("f")).chain([forwarded]));
        assert_eq!(statuses(&graph(&model, Some(&ripple))), ["has the file", "pending"]);

        // The new process knows the file only from the catalogue of a local peer.
        let mut overview = Box::new(model_after(machines()).overview().unwrap().clone());
        overview.load_catalogue(id(9), [(ripple.file.clone(), V1)]);
        model.apply(StreamFrame::Snapshot { format: FLEET_VERSION, began_ms: 77, missed: 0, overview }, true).unwrap();
        assert_eq!(statuses(&graph(&model, Some(&ripple))), ["has the file", "unknown"]);
    }

    #[test]
    fn only_the_servers_own_bridge_is_known_to_lead_to_the_server() {
        let server = id(9);
        let origin = || Event::OriginStarted { peer: server, addr: ([127, 0, 0, 1], 9000).into() };
        let own = model_after([origin(), Event::Bridge { state: PartState::Up }]);
        let external = model_after([origin(), Event::ExternalBridges { count: Some(1) }]);
        assert_eq!([own, external].map(|model| graph(&model, None).last_entry), [Some(server), None]);
    }

    #[test]
    fn external_bridges_end_the_pipeline() {
        for (count, expected) in [(0, "no bridge"), (1, "external bridge"), (2, "2 external bridges")] {
            let model = model_after([Event::ExternalBridges { count: Some(count) }]);
            assert_eq!(server_components(&model, None)[3].words, expected);
        }
    }

    #[test]
    fn without_a_roster_only_unlinked_peers_are_unknown() {
        let model = model_after([machine(1, |machine| machine.state = MachineState::Offline)]);
        let mut peer = model.overview().unwrap().peers[&id(1)].clone();
        peer.machine = None;
        assert_eq!(Status::of(&peer), Status::Unknown);
        peer.neighbours.insert(id(2));
        assert_eq!(Status::of(&peer), Status::Indirect);
    }

    #[test]
    fn propagation_matches_events() {
        let file = || -> FileId { "f".parse().unwrap() };
        let (version, owner) = (Version(1), None);
        let [server, a, b, c] = [1, 2, 3, 4].map(|n| PeerId([n; 32]));
        let addr = |port| ([127, 0, 0, 1], port).into();
        let (change, audience) = (ChangeKind::Uploaded, Audience::default());
        let started = [(a, 1), (b, 2), (c, 3)];
        let started = started.map(|(peer, port)| (5, Event::PeerStarted { peer, addr: addr(port), files: 0 }));
        let events = [
            (5, Event::OriginStarted { peer: server, addr: addr(4) }),
            (10, Event::FileStored { file: file(), version, change, size_bytes: 200, audience }),
            (12, Event::UpdateApplied { peer: a, file: file(), version, deleted: false, files: 1, owner: None }),
            (12, Event::FileForwarded { file: file(), version, entry: addr(1), owner: None }),
            (
                15,
                Event::UpdateReceived {
                    peer: b,
                    from: a,
                    file: file(),
                    version,
                    hops: Some(1),
                    fresh: true,
                    owner: None,
                },
            ),
            (15, Event::UpdateApplied { peer: b, file: file(), version, deleted: false, files: 1, owner: None }),
            (16, Event::UpdateReceived { peer: b, from: c, file: file(), version, hops: Some(2), fresh: false, owner }),
            (20, Event::ContentHeld { peer: a, file: file(), version, took_ms: None, owner: None }),
        ];
        let mut model = Model::default();
        let overview = Overview::new(10, true);
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        let entries =
            (1..).zip(started.into_iter().chain(events)).map(|(seq, (at_ms, event))| Entry { seq, at_ms, event });
        model.apply(StreamFrame::Batch { entries: entries.collect() }, true).unwrap();
        assert_eq!(model.latest_file(), Some(&file()));
        let ripple = |is_by_hops| topology(&model, Some(&Ripple { file: file(), is_by_hops }));
        let shown = ripple(false);
        let wave = shown.wave.unwrap();
        let progress = |after, held_percent| PeerProgress { after: Some(after), held_percent };
        assert_eq!(wave.told.entries(), [(server, progress(0, 100)), (a, progress(2, 100)), (b, progress(5, 0))]);
        assert_eq!((wave.links, shown.peers.len()), (vec![(a, b)], 4));
        assert_eq!(wave.entry, Some(a));
        let acted: Vec<_> = shown.parts.iter().map(|part| part.after_ms).collect();
        assert_eq!(acted, [Some(0), Some(0), None, Some(2)]);
        assert_eq!(topology(&model, None).wave, None);
        let by_hops = ripple(true);
        assert!(by_hops.parts.iter().all(|part| part.after_ms.is_none()), "server components have no hop count");
        assert_eq!(
            by_hops.wave.unwrap().told.entries(),
            [(server, progress(0, 100)), (a, progress(0, 100)), (b, progress(1, 0))]
        );
    }

    #[test]
    fn no_rings_without_delivery_data() {
        let (version, [a, b]) = (Version(1), [1, 2].map(|n| PeerId([n; 32])));
        let file: FileId = "f".parse().unwrap();
        let mut overview = Overview::new(10, true);
        for (seq, peer) in [(1, a), (2, b)] {
            overview.load_catalogue(peer, [(file.clone(), version)]);
            let addr = ([127, 0, 0, 1], 1).into();
            overview.apply(Entry { seq, at_ms: seq, event: Event::PeerStarted { peer, addr, files: 1 } });
        }
        let mut model = Model::default();
        model.apply(StreamFrame::snapshot(overview), true).unwrap();
        for is_by_hops in [false, true] {
            assert_eq!(topology(&model, Some(&Ripple { file: file.clone(), is_by_hops })).wave, None);
        }
    }
}
