//! Connection limits, handshake timeouts and message rate limits.

use std::net::SocketAddr;
use std::time::Duration;

use shared::gossip::config::{Config, Limits, Liveness};
use shared::gossip::io::{Input, LinkId, NodeEvent, Output};
use shared::gossip::node::Node;
use shared::wire::peer::{Fingerprint, Hello, Partner, PeerMessage, Purpose};

use crate::hostile::harness::{Harness, addr, hello, offences, peer, sent, unknown, update, update_broadcast};

/// Opens connections from the addresses given by `from` and returns how many are accepted.
fn count_accepted(harness: &mut Harness, strangers: u32, from: impl Fn(u32) -> SocketAddr) -> usize {
    (0..strangers).filter(|number| offences(&harness.open_from(from(*number)).1).is_empty()).count()
}

#[test]
fn bounded_memory_total_links() {
    let mut harness = Harness::new(Config::default());
    let taken = count_accepted(&mut harness, 1000, addr);
    assert_eq!(taken, Limits::default().links - 1, "the honest neighbour uses one link");
    harness.assert_healthy();
}

#[test]
fn bounded_memory_links_per_ip() {
    let mut harness = Harness::new(Config::default());
    let port = |number: u32| u16::try_from(1000 + number).unwrap();
    let taken = count_accepted(&mut harness, 60, |number| SocketAddr::from(([20, 0, 0, 7], port(number))));
    assert_eq!(taken, Limits::default().links_per_ip);
    let local = count_accepted(&mut harness, 20, |number| SocketAddr::from(([127, 0, 0, 1], port(number))));
    assert_eq!(local, 20, "one machine may run many peers");
    let mut harness = Harness::new(Config::default());
    let local = count_accepted(&mut harness, 60, |number| SocketAddr::from(([127, 0, 0, 1], port(number))));
    assert_eq!(local, 60);
    harness.assert_healthy();
}

#[test]
fn missing_hello_times_out() {
    let mut harness = Harness::new(Config::default());
    let limit = Liveness::default().hello;
    let (silent, _) = harness.open_from(addr(5));
    harness.advance(limit * 9 / 10);
    assert!(!harness.is_closed(silent));
    harness.advance(limit / 5);
    assert!(harness.is_closed(silent));
    harness.assert_healthy();
}

#[test]
fn missing_welcome_times_out() {
    let mut harness = Harness::new(Config::default());
    harness.feed(Input::Contact { addr: addr(5) });
    assert_eq!(harness.dials, [addr(5)]);
    let link = LinkId(1 << 40);
    harness.feed(Input::LinkUp { link, remote: addr(5), dialled: Some(addr(5)) });
    harness.deliver(link, PeerMessage::Hello(hello(5, Purpose::Answer)));
    harness.advance(Liveness::default().hello + Duration::from_millis(1));
    assert!(harness.is_closed(link));
    harness.assert_healthy();
}

#[test]
fn exceeding_message_rate_closes_link() {
    let at_once = usize::try_from(Limits::default().burst).unwrap();
    for message in [PeerMessage::Prune, PeerMessage::Unknown { kind: 100 }, unknown(5, 1)] {
        let mut harness = Harness::new(Config::default());
        let hasty = harness.neighbour(5);
        // The hello counts towards the burst.
        harness.deliver_all(hasty, vec![message.clone(); at_once - 1]);
        assert!(!harness.is_closed(hasty), "a burst is allowed");
        harness.advance(Duration::from_secs(1));
        harness.deliver_all(hasty, vec![message.clone(); at_once / 2]);
        assert!(!harness.is_closed(hasty), "the allowance should refill");
        let outputs = harness.deliver_all(hasty, vec![message.clone(); at_once]);
        assert_eq!(offences(&outputs), ["too many messages"]);
        assert!(harness.is_closed(hasty));
        harness.assert_healthy();
    }
}

#[test]
fn out_of_order_handshake_is_rejected() {
    let ping = PeerMessage::Ping { nonce: 1, catalogue: Fingerprint::default(), partner: Partner::You };
    let check = |messages: Vec<PeerMessage>, reason: &str| {
        let mut harness = Harness::new(Config::default());
        let (link, _) = harness.open_from(addr(5));
        let outputs = harness.deliver_all(link, messages);
        assert_eq!(offences(&outputs), [reason]);
        assert!(harness.is_closed(link));
        harness.assert_healthy();
    };
    let joins = || PeerMessage::Hello(hello(5, Purpose::Join));
    check(vec![ping.clone()], "received a message before hello");
    check(vec![update_broadcast(1, 1, update("f", 1))], "received a message before hello");
    check(vec![joins(), joins()], "received a second hello");
    check(vec![PeerMessage::Hello(hello(5, Purpose::Answer))], "received a hello with an unexpected purpose");
    let client = Hello { listen: None, ..hello(5, Purpose::Submit) };
    check(
        vec![PeerMessage::Hello(client), update_broadcast(1, 1, update("f", 1))],
        "client sent a message reserved for neighbours",
    );
}

#[test]
fn closes_and_rejections_are_counted_by_reason() {
    let mut harness = Harness::new(Config::default());
    let (hasty, client, leaver) = (harness.open_from(addr(5)).0, harness.client(6), harness.neighbour(7));
    harness.deliver(hasty, PeerMessage::Prune);
    harness.deliver(client, PeerMessage::Prune);
    harness.deliver(leaver, PeerMessage::Unknown { kind: 100 });
    harness.deliver(leaver, unknown(7, 1));
    harness.deliver(leaver, update_broadcast(7, 2, update("f", u64::MAX >> 1)));
    harness.deliver(leaver, PeerMessage::Goodbye { reason: "leaving".to_owned(), leaving: true, others: Vec::new() });
    let stats = harness.node.stats();
    assert_eq!(stats.offences, [("before_hello", 1), ("no_neighbour", 1)].into());
    assert_eq!(stats.closed, [("before_hello", 1), ("leaving", 1), ("no_neighbour", 1)].into());
    assert_eq!((stats.unknown, stats.applied), (2, 0));
    assert_eq!(stats.rejected, [("version_jump", 1)].into());
}

#[test]
fn malformed_frames_are_reported_on_every_link_type() {
    let mut harness = Harness::new(Config::default());
    let (stranger, _) = harness.open_from(addr(5));
    let links = [stranger, harness.client(6), harness.neighbour(7)];
    for (before, link) in (0..).zip(links) {
        let unreadable = || Input::Unreadable { link, reason: "bad frame: too large".to_owned() };
        assert_eq!(harness.node.stats().offences.values().sum::<u64>(), before);
        assert_eq!(offences(&harness.feed(unreadable())), ["bad frame: too large"]);
        assert_eq!(offences(&harness.feed(unreadable())), [""; 0], "a closed link is reported only once");
    }
    assert_eq!(
        (harness.node.stats().offences, harness.node.stats().closed),
        ([("unreadable", 3)].into(), [("unreadable", 3)].into())
    );
    harness.assert_healthy();
}

#[test]
fn messages_after_a_violation_are_ignored() {
    let mut harness = Harness::new(Config::default());
    let (link, _) = harness.open_from(addr(5));
    harness.deliver_all(
        link,
        vec![PeerMessage::Prune, PeerMessage::Hello(hello(5, Purpose::Join)), update_broadcast(1, 1, update("f", 1))],
    );
    assert!(harness.node.catalogue().is_empty());
    harness.assert_healthy();
}

#[test]
fn join_flood_keeps_active_view_bounded() {
    let mut harness = Harness::new(Config::default());
    for number in 0..50 {
        harness.neighbour(number + 100);
    }
    assert!(harness.node.neighbours().count() <= Config::default().views.active_max);
    harness.assert_healthy();
}

#[test]
fn peer_claiming_own_id_is_disconnected() {
    let mut harness = Harness::new(Config::default());
    let (link, outputs) = harness.greet(5, Hello { peer: peer(0), ..hello(5, Purpose::Join) });
    assert!(harness.is_closed(link), "{:?}", sent(&outputs).collect::<Vec<_>>());
    harness.assert_healthy();
}

#[test]
fn repeated_dials_keep_one_link() {
    let mut harness = Harness::new(Config::default());
    for _ in 0..100 {
        harness.greet(5, hello(5, Purpose::Join));
    }
    assert_eq!(Node::neighbours(&harness.node).filter(|other| *other == peer(5)).count(), 1);
    harness.assert_healthy();
}

#[test]
fn simultaneous_timeouts_do_not_busy_loop() {
    let mut harness = Harness::new(Config::default());
    for number in 5..8 {
        harness.neighbour(number);
    }
    for _ in 0..1000 {
        harness.now = harness.node.next_wake();
        harness.node.handle(harness.now, Input::Wake);
        while harness.node.poll_output().is_some() {}
        assert!(harness.node.next_wake() > harness.now, "the next deadline is not in the future");
    }
    assert_eq!(harness.node.neighbours().count(), 0);
}

#[test]
fn liveness_congested_neighbour_is_skipped_then_reconciled() {
    let mut harness = Harness::new(Config::default());
    let (full, other) = (harness.neighbour(5), harness.neighbour(6));
    let slow = harness.feed(Input::Congested { link: full });
    assert!(slow.contains(&Output::Event(NodeEvent::Slow { peer: peer(5) })), "{slow:?}");
    let honest = harness.honest();
    for version in 1..=3 {
        let outputs = harness.deliver(honest, update_broadcast(7, version, update("f", version)));
        let to: Vec<LinkId> = sent(&outputs).flat_map(|(to, _)| to.to_vec()).collect();
        assert!(to.contains(&other) && !to.contains(&full), "{outputs:?}");
    }
    let relieved = harness.feed(Input::Drained { link: full });
    assert!(relieved.contains(&Output::Event(NodeEvent::KeepsUp { peer: peer(5), withheld: 3 })), "{relieved:?}");
    assert!(sent(&relieved).any(|(to, message)| to == [full] && matches!(message, PeerMessage::Reconcile(..))));
    let outputs = harness.deliver(honest, update_broadcast(7, 4, update("f", 4)));
    assert!(sent(&outputs).any(|(to, _)| to.contains(&full)), "{outputs:?}");
    harness.assert_healthy();
}
