//! Tests the broadcast tree under CPU contention. Peers run in long time slices, so the fastest path keeps changing;
//! pruning must still rarely disconnect the tree.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shared::gossip::broadcast_cache::Pushed;
use shared::gossip::config::Broadcast;
use shared::gossip::io::LinkId;
use shared::gossip::plumtree::Tree;
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::broadcast::Source;
use shared::wire::peer::{Payload, PeerMessage};

const PEERS: u64 = 12;
const NEIGHBOURS: u64 = 4;
const BROADCASTS: u64 = 600;
/// Broadcasts published between scheduling rounds.
const BURST: u64 = 50;
/// Maximum messages a peer handles per time slice.
const MAX_BATCH: u64 = 80;

const RUNS: u64 = 200;
/// Maximum runs in which a peer is disconnected from the tree and would need a graft. Pruning the slower path as in the
/// Plumtree paper (`Tree::superfluous` returning `Some(link)`) fails all 200.
const MAX_DISCONNECTED_RUNS: usize = 4;

/// Broadcast trees and their in-flight messages, keyed by `(receiver, sender)`.
struct Overlay {
    trees: BTreeMap<u64, Tree>,
    in_flight: BTreeMap<(u64, u64), VecDeque<PeerMessage>>,
    received: BTreeMap<u64, u64>,
    now: Instant,
    rng: Rng,
}

impl Overlay {
    /// Builds a random overlay in which every link is eager. A link's ID is the neighbour's index.
    fn new(seed: u64) -> Self {
        let tree = |peer| (peer, Tree::new(Source(100 + peer), Broadcast::default()));
        let mut overlay = Self {
            trees: (0..PEERS).map(tree).collect(),
            in_flight: BTreeMap::new(),
            received: BTreeMap::new(),
            now: Instant::START + Duration::from_secs(1),
            rng: Rng::from_seed(seed),
        };
        for peer in 0..PEERS {
            for _ in 0..NEIGHBOURS / 2 {
                let other = (peer + 1 + overlay.rng.below(PEERS - 1)) % PEERS;
                overlay.link(peer, other);
            }
            overlay.link(peer, (peer + 1) % PEERS);
        }
        overlay
    }

    fn link(&mut self, one: u64, other: u64) {
        if self.in_flight.insert((one, other), VecDeque::new()).is_none() {
            self.in_flight.insert((other, one), VecDeque::new());
            for (peer, neighbour) in [(one, other), (other, one)] {
                let tree = self.trees.get_mut(&peer).unwrap();
                tree.linked(LinkId(neighbour));
                tree.measured(LinkId(neighbour), Duration::ZERO);
            }
        }
    }

    fn duplicates(&self) -> u64 {
        self.trees.values().map(|tree| tree.duplicates).sum()
    }

    fn publish(&mut self) {
        self.trees.get_mut(&0).unwrap().publish(Payload::Beacon, self.now, &mut self.rng);
        self.send(0);
    }

    fn send(&mut self, peer: u64) {
        while let Some((to, message)) = self.trees.get_mut(&peer).unwrap().poll_outgoing() {
            for link in to {
                self.in_flight.get_mut(&(link.0, peer)).unwrap().push_back(message.clone());
            }
        }
    }

    /// Delivers a batch of messages on a random link. Returns `false` if none are pending.
    fn step(&mut self) -> bool {
        let waiting: Vec<(u64, u64)> =
            self.in_flight.iter().filter(|(_, queue)| !queue.is_empty()).map(|(link, _)| *link).collect();
        let Some((peer, from)) = self.rng.pick(waiting) else { return false };
        self.now = self.now + Duration::from_millis(self.rng.below(20));
        for _ in 0..=self.rng.below(MAX_BATCH) {
            let Some(message) = self.in_flight.get_mut(&(peer, from)).unwrap().pop_front() else { break };
            self.deliver(peer, LinkId(from), message);
        }
        self.send(peer);
        true
    }

    fn deliver(&mut self, peer: u64, link: LinkId, message: PeerMessage) {
        let tree = self.trees.get_mut(&peer).unwrap();
        match message {
            PeerMessage::Broadcast { id, hops, payload } => {
                if tree.note(id, self.now) {
                    *self.received.entry(peer).or_default() += 1;
                    tree.pass_on(link, id, Pushed { hops: hops + 1, payload }, self.now, &mut self.rng);
                } else {
                    tree.on_duplicate(link, id, hops + 1, self.now);
                }
            }
            PeerMessage::Prune => tree.pruned(link, self.now),
            PeerMessage::Graft(wanted) => assert!(tree.grafted(link, &wanted, self.now)),
            other => panic!("unexpected message before any timer fired: {other:?}"),
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn convergence_under_contention_keeps_tree_connected_and_pruned() {
        let mut cut_off = Vec::new();
        for seed in 0..RUNS {
            let mut overlay = Overlay::new(seed);
            for number in 0..BROADCASTS {
                overlay.publish();
                if number % BURST == 0 {
                    let turns = overlay.rng.below(PEERS * 4);
                    (0..turns).for_each(|_| _ = overlay.step());
                }
            }
            while overlay.step() {}
            if overlay.received.values().any(|received| *received < BROADCASTS) {
                cut_off.push(seed);
                continue;
            }
            let before = overlay.duplicates();
            for _ in 0..BROADCASTS {
                overlay.now = overlay.now + Duration::from_secs(1);
                overlay.publish();
                while overlay.step() {}
            }
            let again = overlay.duplicates() - before;
            assert!(again <= PEERS * NEIGHBOURS, "seed {seed}: {again} duplicates after contention ended");
        }
        assert!(cut_off.len() <= MAX_DISCONNECTED_RUNS, "the tree was disconnected for seeds {cut_off:?}");
    }
}
