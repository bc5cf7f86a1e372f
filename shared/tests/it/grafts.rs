//! Tests when the broadcast tree grafts and prunes, and which neighbour it picks.

use std::time::Duration;

use shared::gossip::broadcast_cache::Pushed;
use shared::gossip::config::Broadcast;
use shared::gossip::io::LinkId;
use shared::gossip::plumtree::Tree;
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::broadcast::{Announced, IdRange, MessageId, Source};
use shared::wire::peer::{Payload, PeerMessage};

/// The source of the test broadcasts.
const SENDER: Source = Source(1);
/// The eager neighbour, which pushes full broadcasts.
const PARENT: LinkId = LinkId(1);
/// Lazy neighbours, which only announce message IDs.
const LAZY: [LinkId; 2] = [LinkId(2), LinkId(3)];

/// A node in a settled tree, with one eager and two lazy neighbours.
struct TestNode {
    tree: Tree,
    now: Instant,
    rng: Rng,
}

impl TestNode {
    fn new() -> Self {
        let mut tree = Tree::new(Source(99), Broadcast::default());
        for link in [PARENT, LAZY[0], LAZY[1]] {
            tree.linked(link);
            tree.measured(link, Duration::from_millis(1));
        }
        let mut node = Self { tree, now: Instant::START + Duration::from_secs(1), rng: Rng::from_seed(1) };
        node.push_from_parent(1);
        for link in LAZY {
            node.pushed(link, 1);
            node.tree.pruned(link, node.now);
        }
        node.sent();
        node.now = node.now + SETTLE_TIME;
        node
    }

    fn push_from_parent(&mut self, seq: u64) {
        self.pushed(PARENT, seq);
    }

    /// Delivers broadcast `seq` over `link`.
    fn pushed(&mut self, link: LinkId, seq: u64) {
        self.pushed_over(link, MessageId { source: SENDER, seq }, 9);
    }

    fn pushed_over(&mut self, link: LinkId, id: MessageId, hops: u16) {
        if self.tree.note(id, self.now) {
            let pushed = Pushed { hops, payload: Payload::Beacon };
            self.tree.pass_on(link, id, pushed, self.now, &mut self.rng);
        } else {
            self.tree.on_duplicate(link, id, hops, self.now);
        }
    }

    fn announced(&mut self, link: LinkId, first: u64, last: u64) {
        self.announced_of(SENDER, link, first, last);
    }

    fn announced_of(&mut self, source: Source, link: LinkId, first: u64, last: u64) {
        let announced = Announced { range: IdRange { source, first, last }, hops: 1 };
        self.tree.announced(link, &[announced], self.now, &mut self.rng);
    }

    fn sent(&mut self) -> Vec<(Vec<LinkId>, PeerMessage)> {
        std::iter::from_fn(|| self.tree.poll_outgoing()).collect()
    }

    fn sent_to(&mut self, link: LinkId) -> Vec<PeerMessage> {
        self.sent().into_iter().filter(|(to, _)| to.contains(&link)).map(|(_, message)| message).collect()
    }

    /// Ticks every `step` for `limit`. Returns the grafts sent as `(link, first, last, elapsed ms)`.
    fn collect_grafts(&mut self, step: Duration, limit: Duration, slowness: Duration) -> Vec<(LinkId, u64, u64, u128)> {
        let began = self.now;
        let mut grafts = Vec::new();
        while self.now - began < limit {
            self.now = self.now + step;
            self.tree.tick(self.now, slowness, &mut self.rng);
            for (to, message) in self.sent() {
                if let PeerMessage::Graft(ranges) = message {
                    let ranges = ranges.into_iter().map(|range| (to[0], range.first, range.last));
                    grafts.extend(ranges.map(|(to, first, last)| (to, first, last, (self.now - began).as_millis())));
                }
            }
        }
        grafts
    }
}

const STEP: Duration = Duration::from_millis(1);
/// Long enough for in-flight messages to arrive.
const SETTLE_TIME: Duration = Duration::from_millis(51);
const LONG: Duration = Duration::from_secs(20);

#[test]
fn graft_for_trailing_gap_is_open_ended() {
    let mut node = TestNode::new();
    node.announced(LAZY[0], 2, 5);
    let first = node.collect_grafts(STEP, Duration::from_millis(100), Duration::ZERO);
    let [(LinkId(2), 2, u64::MAX, 50..=100)] = first[..] else {
        panic!("expected one open-ended graft, got {first:?}")
    };

    // A gap before a received message is bounded.
    let mut node = TestNode::new();
    node.push_from_parent(6);
    let first = node.collect_grafts(STEP, Duration::from_millis(40), Duration::ZERO);
    assert_eq!(first, [(PARENT, 2, 5, 1)]);
}

#[test]
fn open_ended_graft_returns_all_cached_broadcasts() {
    let mut node = TestNode::new();
    (2..=9).for_each(|seq| node.push_from_parent(seq));
    node.sent();
    let open = IdRange { source: SENDER, first: 3, last: u64::MAX };
    assert!(node.tree.grafted(LAZY[0], &[open], node.now), "the whole range should be cached");
    let mut pushed = Vec::new();
    for (to, message) in node.sent() {
        if let PeerMessage::Broadcast { id, .. } = message {
            assert_eq!(to, [LAZY[0]]);
            pushed.push(id.seq);
        }
    }
    assert_eq!(pushed, [3, 4, 5, 6, 7, 8, 9]);
    node.push_from_parent(10);
    assert!(node.sent().iter().any(|(to, _)| to.contains(&LAZY[0])), "later broadcasts should be pushed too");

    let not_yet = IdRange { first: 11, ..open };
    assert!(node.tree.grafted(LAZY[0], &[not_yet], node.now), "future broadcasts need no reconciliation");
    node.push_from_parent(13);
    let with_a_hole = IdRange { first: 9, ..open };
    assert!(node.tree.grafted(LAZY[0], &[with_a_hole], node.now));

    node.collect_grafts(Duration::from_secs(11), Duration::from_secs(11), Duration::ZERO);
    assert!(!node.tree.grafted(LAZY[0], &[open], node.now), "evicted broadcasts need reconciliation");
}

#[test]
fn graft_retries_back_off() {
    let mut node = TestNode::new();
    for link in LAZY {
        node.announced(link, 2, 5);
    }
    let grafts = node.collect_grafts(STEP, LONG, Duration::ZERO);
    assert!((50..=100).contains(&grafts[0].3), "{grafts:?}");
    let pauses: Vec<u128> = grafts.windows(2).map(|two| two[1].3 - two[0].3).collect();
    assert_eq!(pauses, [50, 100, 200, 400, 800, 1000, 1000]);
    assert!(grafts.windows(2).all(|two| two[0].0 != two[1].0), "retries should alternate neighbours");
}

#[test]
fn graft_is_retried_at_once_after_link_loss() {
    let mut node = TestNode::new();
    for link in LAZY {
        node.announced(link, 2, 5);
    }
    let (link, first, last, _) = (0..100).find_map(|_| node.collect_grafts(STEP, STEP, Duration::ZERO).pop()).unwrap();
    assert_eq!((link, first, last), (LAZY[0], 2, u64::MAX));
    node.tree.unlinked(LAZY[0], node.now);
    assert_eq!(node.collect_grafts(STEP, STEP, Duration::ZERO), [(LAZY[1], 2, u64::MAX, 1)]);
}

#[test]
fn no_graft_while_gap_is_filling() {
    let mut node = TestNode::new();
    node.announced(LAZY[0], 2, 500);
    for seq in 2..=500 {
        assert_eq!(node.collect_grafts(STEP, Duration::from_millis(40), Duration::ZERO), [], "at {seq}");
        node.push_from_parent(seq);
    }
}

#[test]
fn liveness_stalled_node_delays_grafts() {
    let mut node = TestNode::new();
    node.announced(LAZY[0], 2, 5);
    let late = Duration::from_millis(300);
    assert_eq!(node.collect_grafts(late, late, late), [], "pending input should be read before grafting");
    node.announced(LAZY[0], 2, 6);
    let grafts = node.collect_grafts(STEP, LONG, late);
    assert!((650..=1300).contains(&grafts[0].3), "{} ms: the delay should grow by twice the stall", grafts[0].3);
}

#[test]
fn graft_delay_is_jittered() {
    let mut waits = Vec::new();
    for seed in 0..100 {
        let mut node = TestNode::new();
        node.rng = Rng::from_seed(seed);
        node.announced(LAZY[0], 2, 2);
        waits.push(node.collect_grafts(STEP, Duration::from_millis(102), Duration::ZERO)[0].3);
    }
    waits.sort_unstable();
    assert!(waits[0] < 55 && waits[99] > 95, "from {} to {} ms", waits[0], waits[99]);
}

#[test]
fn grafts_prefer_a_single_neighbour() {
    let mut node = TestNode::new();
    for source in 10..20 {
        let both = if source % 2 == 0 { LAZY } else { [LAZY[1], LAZY[0]] };
        for link in both {
            node.announced_of(Source(source), link, 1, 1);
        }
    }
    let grafts = node.collect_grafts(STEP, Duration::from_millis(105), Duration::ZERO);
    assert_eq!(grafts.len(), 10);
    assert!(grafts.iter().all(|(link, ..)| *link == grafts[0].0), "{grafts:?}");
}

/// Builds a node that has just switched to a parent with a shorter path.
fn handed_over() -> TestNode {
    let mut node = TestNode::new();
    node.pushed(PARENT, 2);
    node.sent();
    node.announced(LAZY[0], 2, 2);
    let sent = node.sent();
    assert!(sent.contains(&(vec![LAZY[0]], PeerMessage::Graft(Vec::new()))), "{sent:?}");
    assert!(sent.contains(&(vec![PARENT], PeerMessage::Prune)), "{sent:?}");
    node
}

#[test]
fn convergence_broadcasts_missed_during_handover_are_grafted_at_once() {
    let mut node = handed_over();
    node.announced(LAZY[0], 3, 4);
    assert_eq!(node.collect_grafts(STEP, STEP, Duration::ZERO), [(LAZY[0], 3, u64::MAX, 1)]);
}

#[test]
fn convergence_new_parents_earlier_announcements_are_grafted_at_once() {
    let mut node = TestNode::new();
    node.pushed(PARENT, 2);
    for source in [7, 8] {
        node.announced_of(Source(source), LAZY[0], 1, 1);
    }
    assert_eq!(node.collect_grafts(STEP, STEP, Duration::ZERO), []);
    node.announced(LAZY[0], 2, 2);
    node.sent();
    node.tree.tick(node.now, Duration::ZERO, &mut node.rng);
    let both = [7, 8].map(|source| IdRange { source: Source(source), first: 1, last: u64::MAX });
    assert_eq!(
        node.sent(),
        [(vec![LAZY[0]], PeerMessage::Graft(both.to_vec()))],
        "expected one graft for both sources"
    );
}

#[test]
fn convergence_late_push_from_old_parent_does_not_prune_new_parent() {
    let mut node = handed_over();
    node.tree.pruned(PARENT, node.now);
    node.pushed(PARENT, 3);
    node.pushed(LAZY[0], 3);
    assert!(!node.sent().iter().any(|(_, message)| *message == PeerMessage::Prune), "a prune would leave no parent");
    assert_eq!(node.tree.eager().collect::<Vec<_>>(), [LAZY[0]], "the old parent should stay lazy");
    node.now = node.now + SETTLE_TIME;
    node.pushed(LAZY[0], 4);
    node.pushed(LAZY[1], 4);
    assert_eq!(node.sent_to(LAZY[1]), [PeerMessage::Prune], "an ignored prune should be repeated");
}

/// Builds a node with two eager neighbours.
fn with_two_parents() -> TestNode {
    let mut node = TestNode::new();
    assert!(node.tree.grafted(LAZY[0], &[], node.now));
    let again = PeerMessage::Graft(Vec::new());
    assert_eq!(node.sent(), [(vec![LAZY[0]], again)], "a shared tree needs eager links in both directions");
    node
}

#[test]
fn longer_path_is_pruned_regardless_of_arrival_order() {
    let id = MessageId { source: SENDER, seq: 2 };
    for (quick, slow, pruned) in [(9, 8, LAZY[0]), (8, 9, PARENT), (8, 8, PARENT)] {
        let mut node = with_two_parents();
        node.pushed_over(LAZY[0], id, quick);
        node.sent();
        node.pushed_over(PARENT, id, slow);
        assert_eq!(node.sent(), [(vec![pruned], PeerMessage::Prune)], "{quick} hops first, then {slow}");
    }
}

#[test]
fn convergence_only_parent_is_not_pruned() {
    let mut node = TestNode::new();
    node.pushed(LAZY[0], 2);
    node.sent();
    node.pushed(PARENT, 2);
    assert_eq!(node.sent(), [], "the first copy came from an already pruned neighbour");
}

#[test]
fn parent_that_pruned_is_grafted_again_later() {
    let mut node = TestNode::new();
    node.tree.pruned(PARENT, node.now);
    node.push_from_parent(2);
    assert_eq!(node.sent_to(PARENT), []);
    node.now = node.now + SETTLE_TIME;
    node.push_from_parent(3);
    node.push_from_parent(4);
    assert_eq!(node.sent_to(PARENT), [PeerMessage::Graft(Vec::new())]);
}

#[test]
fn graft_targets_neighbour_with_start_of_gap() {
    let mut node = TestNode::new();
    node.announced(LAZY[0], 2, 3);
    node.announced(LAZY[1], 2, 9);
    (2..=5).for_each(|seq| node.push_from_parent(seq));
    let grafts = node.collect_grafts(STEP, LONG, Duration::ZERO);
    assert!(!grafts.is_empty() && grafts.iter().all(|(link, ..)| *link == LAZY[1]), "{grafts:?}");
}

#[test]
fn new_announcement_postpones_graft() {
    let mut node = TestNode::new();
    node.announced(LAZY[0], 2, 2);
    assert_eq!(node.collect_grafts(STEP, Duration::from_millis(45), Duration::ZERO), []);
    node.announced(LAZY[1], 2, 2);
    let grafts = node.collect_grafts(STEP, Duration::from_millis(102), Duration::ZERO);
    assert!(grafts[0].3 >= 50, "{grafts:?}");
}

#[test]
fn large_gap_extends_graft_delay() {
    let mut node = TestNode::new();
    node.announced(LAZY[0], 2, 1001);
    let grafts = node.collect_grafts(STEP, LONG, Duration::ZERO);
    assert!((300..=351).contains(&grafts[0].3), "{:?}: expected an extra 250 ms", grafts[0]);
}
