//! The census follows the real overlay: vanished peers expire, and clones do not displace their originals.

use std::ops::Range;
use std::time::Duration;

use shared::gossip::io::{Input, NodeEvent};

use crate::addressing::{Net, addr, duplicate_reports, id};

const SEED: &str = "10.0.0.1:9020";
const CLONE: &str = "10.0.0.2:9001";
const MINUTE: Duration = Duration::from_mins(1);

/// Starts `count` peers on `machine`, one per second. The first peer on machine 0 listens at [`SEED`].
fn grow(net: &mut Net, machine: usize, count: usize) -> Range<usize> {
    let peers = net.peers.len()..net.peers.len() + count;
    for peer in peers.clone() {
        let listen = format!("10.0.0.{}:{}", machine + 1, 9020 + peer);
        net.start(20 + u8::try_from(peer).unwrap(), machine, &listen, &[SEED]);
        net.run(Duration::from_secs(1));
    }
    peers
}

#[track_caller]
fn assert_census_size(net: &Net, peers: Range<usize>, size: usize) {
    for peer in peers {
        assert_eq!(net.peers[peer].node.census().records().len(), size, "peer {peer}");
    }
}

/// Returns a network in which 20 peers have just crashed. The survivors come first.
fn scaled_in(survivors: usize) -> Net {
    let mut net = Net::of_two_machines();
    grow(&mut net, 0, survivors);
    let vanishing = grow(&mut net, 1, 20);
    net.run(MINUTE);
    vanishing.for_each(|peer| net.kill(peer));
    net
}

#[test]
fn vanished_peers_expire_in_an_idle_overlay() {
    for survivors in [1, 4] {
        let mut net = scaled_in(survivors);
        net.run(9 * MINUTE);
        assert_census_size(&net, 0..survivors, survivors + 20);
        net.run(2 * MINUTE);
        assert_census_size(&net, 0..survivors, survivors);
        assert_eq!(net.events(0, |event| matches!(event, NodeEvent::Unrecorded { .. }).then_some(())).len(), 20);
        net.run(30 * MINUTE);
        assert_census_size(&net, 0..survivors, survivors);
    }
}

#[test]
fn newcomers_do_not_keep_vanished_peers_in_the_census() {
    let mut net = scaled_in(4);
    for _ in 0..13 {
        grow(&mut net, 0, 1);
        net.run(MINUTE);
    }
    assert_census_size(&net, 0..4, 17);
    assert_census_size(&net, 24..37, 17);
}

/// Starts 30 peers, the original at `listen` and its clone. The clone joins through the `nth` peer that is not linked
/// to the original, and so admits it.
fn cloned(listen: &str, nth: usize) -> (Net, usize) {
    let mut net = Net::of_two_machines();
    let others = grow(&mut net, 0, 30);
    let original = net.start(1, 0, listen, &[SEED]);
    net.run(MINUTE);
    let contact = others.filter(|peer| !net.are_linked(*peer, 1)).nth(nth).unwrap();
    let contact = net.peers[contact].listen.to_string();
    let clone = net.start(1, 1, CLONE, &[&contact]);
    net.run(MINUTE / 2);
    assert_eq!(duplicate_reports(&net, clone).last().map(|(_, stands_by)| *stands_by), Some(true));
    (net, original)
}

fn has_recorded_clone(net: &Net, peer: usize) -> bool {
    let is_clone = |event: &NodeEvent| matches!(event, NodeEvent::Recorded { record } if record.addr == addr(CLONE));
    net.peers[peer].events.iter().any(|(_, event)| is_clone(event))
}

#[track_caller]
fn assert_recorded_at(net: &Net, peers: Range<usize>, listen: &str) {
    for peer in peers {
        assert_eq!(net.peers[peer].node.census().of(id(1)).unwrap().addr, addr(listen), "peer {peer}");
    }
}

#[test]
fn original_behind_nat_reclaims_its_record_until_it_stops() {
    let undialable = "10.9.0.1:9001";
    let (mut net, original) = cloned(undialable, 0);
    assert!(has_recorded_clone(&net, 0), "the clone cannot tell this from a restart");
    assert_recorded_at(&net, 0..original, undialable);
    net.kill(original);
    net.run(2 * MINUTE);
    assert_recorded_at(&net, 0..original, CLONE);
}

#[test]
fn restart_at_another_address_replaces_the_record() {
    let mut net = Net::of_two_machines();
    let others = grow(&mut net, 0, 4);
    let former = net.start(1, 0, "10.0.0.1:9001", &[SEED]);
    net.run(MINUTE);
    net.kill(former);
    net.start(1, 1, "10.0.0.2:9002", &[SEED]);
    net.run(Duration::from_secs(3));
    assert_recorded_at(&net, others, "10.0.0.2:9002");
}

mod slow {
    use super::*;

    #[test]
    fn expired_records_return_after_a_long_partition() {
        let mut net = Net::of_two_machines();
        let (near, far) = (grow(&mut net, 0, 12), grow(&mut net, 1, 12));
        net.run(MINUTE);
        // Leave the machines without a common subnet.
        let routes = std::mem::take(&mut net.machines[1]);
        let links: Vec<_> = net
            .ends
            .values()
            .filter(|[one, other]| near.contains(&one.peer) != near.contains(&other.peer))
            .copied()
            .collect();
        for [end, _] in links {
            net.schedule(end.peer, Input::LinkDown { link: end.link, reason: "partitioned".to_owned() });
        }
        net.run(12 * MINUTE);
        assert_census_size(&net, near, 12);
        net.machines[1] = routes;
        net.run(10 * MINUTE);
        assert_census_size(&net, 0..far.end, 24);
    }

    #[test]
    fn rejected_clone_never_replaces_the_originals_address() {
        for nth in 0..8 {
            let (mut net, original) = cloned("10.0.0.1:9001", nth);
            net.run(3 * MINUTE);
            assert!(!(0..original).any(|peer| has_recorded_clone(&net, peer)), "contact {nth}");
            assert_recorded_at(&net, 0..original, "10.0.0.1:9001");
        }
    }
}
