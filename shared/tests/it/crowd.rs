//! Tests the broadcast tree under CPU contention. Peers run in long time slices, so the fastest path keeps changing;
//! pruning must still rarely disconnect the tree.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shared::gossip::config::Broadcast;
use shared::gossip::io::LinkId;
use shared::gossip::recent::Pushed;
use shared::gossip::tree::Tree;
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::broadcast::Source;
use shared::wire::peer::{Payload, PeerMessage};

const PEERS: u64 = 12;
const NEIGHBOURS: u64 = 4;
const BROADCASTS: u64 = 600;
/// Broadcasts published between scheduling rounds.
const AT_ONCE: u64 = 50;
/// Maximum messages a peer handles per time slice.
const TURN: u64 = 80;

const CROWDS: u64 = 200;
/// Maximum runs in which a peer is disconnected from the tree and would need a graft. Pruning the slower path as in the
/// Plumtree paper (`Tree::superfluous` returning `Some(link)`) fails all 200.
const CROWDS_WITH_A_CUT: usize = 4;

/// Broadcast trees and their in-flight messages, keyed by `(receiver, sender)`.
struct Crowd {
    trees: BTreeMap<u64, Tree>,
    on_the_way: BTreeMap<(u64, u64), VecDeque<PeerMessage>>,
    came: BTreeMap<u64, u64>,
    now: Instant,
    rng: Rng,
}

impl Crowd {
    /// Builds a random overlay in which every link is eager. A link's ID is the neighbour's index.
    fn new(seed: u64) -> Self {
        let tree = |peer| (peer, Tree::new(Source(100 + peer), Broadcast::default()));
        let mut crowd = Self {
            trees: (0..PEERS).map(tree).collect(),
            on_the_way: BTreeMap::new(),
            came: BTreeMap::new(),
            now: Instant::START + Duration::from_secs(1),
            rng: Rng::from_seed(seed),
        };
        for peer in 0..PEERS {
            for _ in 0..NEIGHBOURS / 2 {
                let other = (peer + 1 + crowd.rng.below(PEERS - 1)) % PEERS;
                crowd.link(peer, other);
            }
            crowd.link(peer, (peer + 1) % PEERS);
        }
        crowd
    }

    fn link(&mut self, one: u64, other: u64) {
        if self.on_the_way.insert((one, other), VecDeque::new()).is_none() {
            self.on_the_way.insert((other, one), VecDeque::new());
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
                self.on_the_way.get_mut(&(link.0, peer)).unwrap().push_back(message.clone());
            }
        }
    }

    /// Delivers a batch of messages on a random link. Returns `false` if none are pending.
    fn turn(&mut self) -> bool {
        let waiting: Vec<(u64, u64)> =
            self.on_the_way.iter().filter(|(_, queue)| !queue.is_empty()).map(|(link, _)| *link).collect();
        let Some((peer, from)) = self.rng.pick(waiting) else { return false };
        self.now = self.now + Duration::from_millis(self.rng.below(20));
        for _ in 0..=self.rng.below(TURN) {
            let Some(message) = self.on_the_way.get_mut(&(peer, from)).unwrap().pop_front() else { break };
            self.takes(peer, LinkId(from), message);
        }
        self.send(peer);
        true
    }

    fn takes(&mut self, peer: u64, link: LinkId, message: PeerMessage) {
        let tree = self.trees.get_mut(&peer).unwrap();
        match message {
            PeerMessage::Broadcast { id, hops, payload } => {
                if tree.note(id, self.now) {
                    *self.came.entry(peer).or_default() += 1;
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

#[test]
fn convergence_under_contention_keeps_tree_connected_and_pruned() {
    let mut cut_off = Vec::new();
    for seed in 0..CROWDS {
        let mut crowd = Crowd::new(seed);
        for number in 0..BROADCASTS {
            crowd.publish();
            if number % AT_ONCE == 0 {
                let turns = crowd.rng.below(PEERS * 4);
                (0..turns).for_each(|_| _ = crowd.turn());
            }
        }
        while crowd.turn() {}
        if crowd.came.values().any(|came| *came < BROADCASTS) {
            cut_off.push(seed);
            continue;
        }
        let before = crowd.duplicates();
        for _ in 0..BROADCASTS {
            crowd.now = crowd.now + Duration::from_secs(1);
            crowd.publish();
            while crowd.turn() {}
        }
        let again = crowd.duplicates() - before;
        assert!(again <= PEERS * NEIGHBOURS, "seed {seed}: {again} duplicates after contention ended");
    }
    assert!(cut_off.len() <= CROWDS_WITH_A_CUT, "the tree was disconnected for seeds {cut_off:?}");
}
