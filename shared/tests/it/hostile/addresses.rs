//! Address floods that try to fill the address book, evict its entries or trigger dials.

use std::net::SocketAddr;
use std::time::Duration;

use shared::gossip::config::{Config, Views};
use shared::gossip::io::{Input, LinkId};
use shared::wire::peer::{Hello, MAX_ADDRS, PeerMessage, Purpose};

use crate::hostile::harness::{Harness, addr, hello, own_addr, peer, sent};

/// Number of shuffle walks whose return path a node remembers.
const WALKS: u64 = 64;
/// Addresses sent per flood.
const ANNOUNCED: u32 = 20_000;

/// Returns the maximum size of the address book, including connected and dialling addresses.
fn book_max() -> usize {
    let views = Views::default();
    views.passive + views.reserve + 3 * views.active_max
}

fn page(from: u32) -> Vec<SocketAddr> {
    (from..).take(MAX_ADDRS).map(|number| addr(0x1_0000 + number)).collect()
}

/// Floods a node with distinct addresses, reconnecting as needed, and checks that its address book stays bounded.
fn flood(message: impl Fn(Vec<SocketAddr>, u32) -> PeerMessage) {
    let mut harness = Harness::new(Config::default());
    let named = [addr(1), addr(2), addr(3)];
    for addr in named {
        harness.feed(Input::Contact { addr });
    }
    let mut link = harness.neighbour(5);
    for from in (0..ANNOUNCED).step_by(MAX_ADDRS) {
        if harness.is_closed(link) {
            link = harness.neighbour(5);
        }
        harness.deliver(link, message(page(from), from));
        let known = harness.node.known().count();
        assert!(known <= book_max(), "{known} addresses in the book");
        if from % 4096 == 0 {
            harness.fail_dials();
            harness.advance(Duration::from_secs(2));
        }
    }
    for addr in named {
        assert!(harness.node.known().any(|known| known == addr), "configured contact {addr} was evicted");
    }
    harness.assert_healthy();
}

#[test]
fn bounded_memory_addresses_in_goodbyes() {
    flood(|others, _| PeerMessage::Goodbye { reason: "bye".to_owned(), leaving: false, others });
}

#[test]
fn bounded_memory_addresses_in_shuffles() {
    flood(|addrs, walk| PeerMessage::Shuffle { walk: walk.into(), ttl: 1, addrs });
}

#[test]
fn bounded_memory_forged_joins() {
    let mut harness = Harness::new(Config::default());
    let link = harness.neighbour(5);
    for number in 0..ANNOUNCED {
        harness.deliver(link, PeerMessage::ForwardJoin { addr: addr(0x1_0000 + number), ttl: 0 });
    }
    let (known, dials) = (harness.node.known().count(), harness.dials.len());
    assert!(dials <= 2 * Views::default().active_max, "{dials} addresses are dialled at once");
    assert!(known <= book_max(), "{known} addresses in the book");
    harness.assert_healthy();
}

#[test]
fn walk_ttl_is_clamped() {
    let mut harness = Harness::new(Config::default());
    let (link, views) = (harness.neighbour(5), Views::default());
    let joined = harness.deliver(link, PeerMessage::ForwardJoin { addr: addr(7), ttl: u8::MAX });
    let shuffled = harness.deliver(link, PeerMessage::Shuffle { walk: 1, ttl: u8::MAX, addrs: page(0) });
    let mut walks = 0;
    for (_, message) in sent(&joined).chain(sent(&shuffled)) {
        if let PeerMessage::ForwardJoin { ttl, .. } | PeerMessage::Shuffle { ttl, .. } = message {
            assert!(*ttl < views.join_walk.max(views.shuffle.walk));
            walks += 1;
        }
    }
    assert_eq!(walks, 2);
    harness.assert_healthy();
}

#[test]
fn bounded_memory_shuffle_walks() {
    let mut harness = Harness::new(Config::default());
    let (from, honest) = (harness.neighbour(5), harness.honest());
    let walks = 10 * WALKS;
    for walk in 0..walks {
        harness.deliver(from, PeerMessage::Shuffle { walk, ttl: 6, addrs: page(0) });
    }
    let mut returned = |walk| {
        let outputs = harness.deliver(honest, PeerMessage::ShuffleReply { walk, addrs: page(0) });
        sent(&outputs).any(|(to, message)| to == [from] && matches!(message, PeerMessage::ShuffleReply { .. }))
    };
    assert!(returned(walks - 1) && returned(walks - WALKS));
    assert!(!returned(0) && !returned(walks - WALKS - 1), "an old walk's return path was not evicted");
    harness.assert_healthy();
}

#[test]
fn forged_goodbye_does_not_remove_configured_contact() {
    let mut harness = Harness::new(Config::default());
    let named = addr(3);
    harness.feed(Input::Contact { addr: named });
    let (link, _) = harness.greet(5, Hello { listen: Some(named), ..hello(5, Purpose::Join) });
    harness.deliver(link, PeerMessage::Goodbye { reason: "leaving".to_owned(), leaving: true, others: Vec::new() });
    assert!(harness.node.known().any(|known| known == named));
    harness.assert_healthy();
}

#[test]
fn bounded_memory_claimed_self_addresses() {
    let mut harness = Harness::new(Config::default());
    let liars = u32::try_from(Views::default().reserve).unwrap() + 50;
    for number in 0..liars {
        let liar = addr(0x1_0000 + number);
        let link = LinkId(1 << 40 | u64::from(number));
        harness.feed(Input::Contact { addr: liar });
        harness.feed(Input::LinkUp { link, remote: liar, dialled: Some(liar) });
        harness.deliver(link, PeerMessage::Hello(Hello { peer: peer(0), ..hello(5, Purpose::Answer) }));
        assert!(harness.is_closed(link) && harness.node.known().all(|known| known != liar));
    }
    let mut is_own = |number| {
        let liar = addr(0x1_0000 + number);
        harness.feed(Input::Contact { addr: liar });
        harness.node.known().all(|known| known != liar)
    };
    assert!(is_own(0));
    assert!(!is_own(liars - 1), "the set of own addresses exceeds its limit");
    harness.assert_healthy();
}

#[test]
fn undialable_addresses_are_ignored() {
    let mut harness = Harness::new(Config::default());
    let link = harness.neighbour(5);
    let before: Vec<SocketAddr> = harness.node.known().collect();
    let others = ["10.0.0.9:0", "0.0.0.0:9001", "[::]:9001", "224.0.0.1:9001", "[ff02::1]:9001"];
    let mut others: Vec<SocketAddr> = others.iter().map(|text| text.parse().unwrap()).collect();
    others.push(own_addr());
    harness.deliver(link, PeerMessage::Welcome { others: others.clone() });
    harness.deliver(link, PeerMessage::Shuffle { walk: 1, ttl: 0, addrs: others.clone() });
    for addr in others {
        harness.deliver(link, PeerMessage::ForwardJoin { addr, ttl: 0 });
    }
    assert_eq!(harness.node.known().collect::<Vec<_>>(), before);
    assert_eq!(harness.dials, []);
    harness.assert_healthy();
}

mod slow {
    use super::*;

    #[test]
    fn bounded_memory_addresses_in_welcomes() {
        let mut harness = Harness::new(Config::default());
        for from in (0..ANNOUNCED).step_by(MAX_ADDRS) {
            // Only the dialled side may send `Welcome`.
            let (host, link) = (addr(5), LinkId(1 << 40 | u64::from(from)));
            harness.feed(Input::Contact { addr: host });
            harness.feed(Input::LinkUp { link, remote: host, dialled: Some(host) });
            harness.deliver_all(
                link,
                vec![PeerMessage::Hello(hello(5, Purpose::Answer)), PeerMessage::Welcome { others: page(from) }],
            );
            harness.feed(Input::LinkDown { link, reason: "gone".to_owned() });
            harness.fail_dials();
            let known = harness.node.known().count();
            assert!(known <= book_max(), "{known} addresses in the book");
        }
        assert!(harness.node.known().count() > Views::default().passive, "the welcomes were ignored");
        harness.assert_healthy();
    }

    #[test]
    fn bounded_memory_addresses_in_shuffle_replies() {
        let mut harness = Harness::new(Config::default());
        let link = harness.neighbour(5);
        let mut answered = 0;
        for from in (0..ANNOUNCED).step_by(MAX_ADDRS) {
            let outputs = harness.advance(Duration::from_secs(30));
            let walk = sent(&outputs).find_map(|(to, message)| match message {
                PeerMessage::Shuffle { walk, .. } if to == [link] => Some(*walk),
                _ => None,
            });
            answered += u32::from(walk.is_some());
            // Unsolicited replies are dropped.
            harness.deliver(link, PeerMessage::ShuffleReply { walk: walk.unwrap_or(7), addrs: page(from) });
            let known = harness.node.known().count();
            assert!(known <= book_max(), "{known} addresses in the book");
            harness.fail_dials();
        }
        assert!(answered > 10, "only {answered} shuffles received");
        harness.assert_healthy();
    }
}
