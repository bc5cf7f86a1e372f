//! Tests the fetcher in virtual time: downloads complete or report why not, whatever sources do, and the origin uploads
//! about one copy. [`net`] checks scheduling invariants at each step. A failure prints its replay command.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use shared::content::io::{NoSourceReason, SourceFault, State};
use shared::ids::ManifestHash;
use shared::rng::Rng;
use shared::time::Instant;

use crate::seeds::seeds;

mod content;
mod fleets;
mod net;
mod random_inputs;
mod swarm;

use content::{Content, random_chunks};
use net::{Misbehaviour, Net};

/// Number of seeds per randomized test.
const SEEDS: u64 = 250;
/// Typical upload bandwidth in bytes per second.
const UPLOAD_RATE: u64 = 100_000_000;
const LATENCY: Duration = Duration::from_millis(1);

fn at(ms: u64) -> Instant {
    Instant::from_micros(ms * 1000)
}

fn all_done(net: &Net, nodes: impl IntoIterator<Item = usize>, name: ManifestHash) -> bool {
    nodes.into_iter().all(|node| net.is_done(node, name))
}

fn percent(part: u64, whole: u64) -> u64 {
    part * 100 / whole
}

/// Runs seeds; `test` is the name of the test that replays one.
fn check(test: &str, run: impl Fn(u64)) {
    for seed in seeds(SEEDS) {
        let outcome = catch_unwind(AssertUnwindSafe(|| run(seed)));
        assert!(outcome.is_ok(), "seed {seed}; replay with GRAPEVINE_SEED={seed} cargo test -p shared {test}");
    }
}

/// Picks a random misbehaviour, or none.
fn random_misbehaviour(rng: &mut Rng) -> Misbehaviour {
    let moment = at(rng.below(3000));
    match rng.below(8) {
        0 => Misbehaviour::Corrupts { one_of: 1 + rng.below(50) },
        1 => Misbehaviour::Silent { from: moment },
        2 => Misbehaviour::Vanishes { at: moment },
        3 => Misbehaviour::Busy { until: moment },
        4 => Misbehaviour::Discards { at: moment },
        _ => Misbehaviour::None,
    }
}

/// Checks that honest peers finish downloading in a random topology with faulty peers and one reliable origin.
fn chaos(seed: u64) {
    let mut rng = Rng::from_seed(seed);
    let count = usize::try_from(3 + rng.below(6)).unwrap();
    let up = 1_000_000 << rng.below(8);
    let mut net = Net::new(seed, count, up, Duration::from_micros(100 + rng.below(50_000)));
    net.discovery = true;
    let origin = count - 1;
    let content = Content::random(seed, 1 + u32::try_from(rng.below(200)).unwrap());
    let spare = Content::new(content.chunks.clone());
    let name = net.publish(origin, content);
    if rng.chance(3, 4) {
        net.make_store(origin);
    }
    for node in 0..origin {
        let misbehaviour = random_misbehaviour(&mut rng);
        net.set_misbehaviour(node, misbehaviour);
        net.nodes[node].upload_rate = up / (1 + rng.below(20));
    }
    // Sometimes add a second seed.
    if rng.chance(1, 2) {
        net.publish(0, spare);
    }
    for _ in 0..count * 2 {
        let (a, b) = (rng.pick(0..count).unwrap(), rng.pick(0..count).unwrap());
        net.connect(a, b);
    }
    let honest: Vec<_> = (0..origin).filter(|node| net.nodes[*node].misbehaviour == Misbehaviour::None).collect();
    for node in 0..origin {
        if net.nodes[node].holds.is_empty() {
            net.want(node, name);
        }
    }
    let wanting: Vec<_> = honest.into_iter().filter(|node| net.state(*node, name).is_some()).collect();
    let is_whole = net.run_until(Duration::from_mins(20), |net| all_done(net, wanting.iter().copied(), name));
    let states: Vec<_> = wanting.iter().map(|node| net.state(*node, name)).collect();
    assert!(is_whole, "seed {seed}: {states:?} after {:?}", net.now);
}

/// Checks that when the only source disappears or discards the blob, all downloaders either finish or report
/// `NoSource`.
fn origin_loss(seed: u64) {
    let mut rng = Rng::from_seed(seed);
    let count = usize::try_from(2 + rng.below(5)).unwrap();
    let mut net = Net::new(seed, count, 1 << 20, LATENCY);
    let name = net.publish(0, Content::random(seed, 100));
    net.make_store(0);
    let end = at(rng.below(20_000));
    net.set_misbehaviour(
        0,
        if rng.chance(1, 2) { Misbehaviour::Vanishes { at: end } } else { Misbehaviour::Discards { at: end } },
    );
    net.connect_all();
    (1..count).for_each(|node| net.want(node, name));
    net.run_until(Duration::from_mins(5), |_| false);
    let are_done = (1..count).filter(|node| net.is_done(*node, name)).count();
    assert!(are_done == 0 || are_done == count - 1, "seed {seed}: only {are_done} of {count} peers finished");
    for node in (1..count).filter(|node| !net.is_done(*node, name)) {
        let state = net.state(node, name);
        assert!(matches!(state, Some(State::NoSource(_))), "seed {seed}: {state:?}");
        assert!(net.nodes[node].seeks >= 4, "seed {seed}: source discovery stopped");
    }
}

/// Replaces versions mid-download and checks that the last one arrives without refetching shared chunks.
fn versions(seed: u64) {
    let mut rng = Rng::from_seed(seed);
    let mut net = Net::new(seed, 4, 20 << 20, LATENCY);
    net.make_store(3);
    net.connect_all();
    let mut chunks = random_chunks(seed, 300);
    let mut last = None;
    for version in 0..4_u64 {
        let name = net.publish(3, Content::new(chunks.clone()));
        for node in 0..3 {
            if let Some(former) = last {
                net.forget(node, former);
            }
            net.want(node, name);
        }
        last = Some(name);
        net.run_until(Duration::from_millis(rng.below(1500)), |_| false);
        let place = usize::try_from(rng.below(290)).unwrap();
        chunks.splice(place..place + 5, random_chunks(seed ^ (version << 32), 7));
    }
    let name = last.unwrap();
    assert!(net.run_until(Duration::from_mins(1), |net| all_done(net, 0..3, name)), "seed {seed}");
    let chunks = net.contents.values().flat_map(|content| &content.chunks);
    let ever: BTreeSet<_> = chunks.map(|chunk| (chunk.hash, chunk.len_bytes)).collect();
    let ever: u64 = ever.iter().map(|(_, len)| u64::from(*len)).sum();
    for node in &net.nodes[..3] {
        let got = node.received;
        // Allow for data already in flight when a request was cancelled.
        assert!(got <= ever + (12 << 20), "seed {seed}: {got} of {ever}");
    }
}

#[test]
fn origin_uploads_at_most_two_copies_in_sparse_overlay() {
    let mut net = Net::new(5, 16, UPLOAD_RATE, LATENCY);
    let name = net.publish(0, Content::random(5, 2000));
    net.make_store(0);
    for node in 0..16 {
        for step in [1, 3, 7] {
            net.connect(node, (node + step) % 16);
        }
    }
    (1..16).for_each(|node| net.want(node, name));
    assert!(net.run_until(Duration::from_mins(5), |net| all_done(net, 1..16, name)));
    let size = net.contents[&name].size_bytes;
    let copies = percent(net.nodes[0].sent, size);
    println!("16 peers, 6 neighbours each: {copies} % sent by the source, {:?}", net.now);
    assert!(copies <= 200, "{copies} %");
}

#[test]
fn blob_streams_through_a_chain() {
    let mut net = Net::new(6, 5, UPLOAD_RATE, LATENCY);
    let name = net.publish(0, Content::random(6, 2000));
    net.make_store(0);
    (0..4).for_each(|node| net.connect(node, node + 1));
    (1..5).for_each(|node| net.want(node, name));
    assert!(net.run_until(Duration::from_mins(5), |net| all_done(net, 1..5, name)));
    let when = |node: usize| net.nodes[node].states[&name].1;
    let ideal = Duration::from_micros(net.contents[&name].size_bytes * 1_000_000 / UPLOAD_RATE);
    println!("chain: first {:?}, last {:?}, ideal {ideal:?}", when(1), when(4));
    assert!(
        when(4) - when(1) <= Duration::from_millis(150),
        "the last peer finished {:?} after the first",
        when(4) - when(1)
    );
    assert!(when(4) - Instant::START < ideal * 5 / 4);
    assert_eq!(percent(net.nodes[0].sent, net.contents[&name].size_bytes), 100);
}

#[test]
fn late_peer_downloads_from_all_sources() {
    let mut net = Net::new(7, 6, UPLOAD_RATE / 5, LATENCY);
    let content = Content::random(7, 1000);
    let others: Vec<_> = (0..4).map(|_| Content::new(content.chunks.clone())).collect();
    let name = net.publish(0, content);
    (1..5).zip(others).for_each(|(node, content)| {
        net.publish(node, content);
    });
    net.connect_all();
    net.want(5, name);
    assert!(net.run_until(Duration::from_mins(5), |net| net.is_done(5, name)));
    let ideal = Duration::from_micros(net.contents[&name].size_bytes * 1_000_000 / UPLOAD_RATE);
    assert!(net.now - Instant::START < ideal * 5 / 4, "{:?} instead of {ideal:?}", net.now);
}

#[test]
fn corrupt_source_is_banned_temporarily() {
    let mut net = Net::new(8, 3, UPLOAD_RATE, LATENCY);
    net.discovery = true;
    let content = Content::random(8, 500);
    let copy = Content::new(content.chunks.clone());
    let name = net.publish(0, content);
    net.publish(1, copy);
    net.set_misbehaviour(1, Misbehaviour::Corrupts { one_of: 1 });
    net.connect_all();
    net.want(2, name);
    assert!(net.run_until(Duration::from_mins(1), |net| net.is_done(2, name)));
    let liar = net.nodes[1].peer;
    assert_eq!(net.nodes[2].disconnected, [(liar, SourceFault::Lied)]);
    // The peer reconnects with its disk repaired.
    net.connect(1, 2);
    net.set_misbehaviour(1, Misbehaviour::None);
    let other = net.publish(1, Content::random(9, 50));
    net.want(2, other);
    assert!(!net.run_until(Duration::from_secs(1), |net| net.is_done(2, other)), "the ban should still apply");
    assert!(net.run_until(Duration::from_mins(1), |net| net.is_done(2, other)));
    assert_eq!(net.nodes[2].disconnected, [(liar, SourceFault::Lied)]);
}

#[test]
fn silent_source_is_replaced_after_two_seconds() {
    let mut net = Net::new(9, 3, 2_000_000, LATENCY);
    let content = Content::random(9, 300);
    let copy = Content::new(content.chunks.clone());
    let name = net.publish(0, content);
    net.publish(1, copy);
    net.set_misbehaviour(1, Misbehaviour::Silent { from: at(1000) });
    net.connect_all();
    net.want(2, name);
    assert!(net.run_until(Duration::from_mins(1), |net| !net.nodes[2].disconnected.is_empty()));
    assert_eq!(net.nodes[2].disconnected, [(net.nodes[1].peer, SourceFault::Silent)]);
    assert!((at(3000)..at(3200)).contains(&net.now), "{:?}", net.now);
    assert!(net.run_until(Duration::from_mins(1), |net| net.is_done(2, name)));
}

#[test]
fn slow_source_is_used_only_as_last_resort() {
    let mut net = Net::new(10, 3, 10_000_000, LATENCY);
    let content = Content::random(10, 1500);
    let copy = Content::new(content.chunks.clone());
    let name = net.publish(0, content);
    net.publish(1, copy);
    net.nodes[1].upload_rate = 100_000;
    net.connect_all();
    net.want(2, name);
    assert!(net.run_until(Duration::from_mins(1), |net| net.is_done(2, name)));
    let slow = net.nodes[1].sent;
    println!("the slow one sent {slow} bytes; done after {:?}", net.now);
    assert!(net.now < at(11_500) && slow < 1_000_000, "{slow} bytes, {:?}", net.now);
    let alone = net.publish(1, Content::random(11, 20));
    net.want(2, alone);
    assert!(net.run_until(Duration::from_secs(30), |net| net.is_done(2, alone)));
}

#[test]
fn slow_source_does_not_stall_download() {
    for up in [10, 50_000, 200_000] {
        let mut net = Net::new(11, 3, 10_000_000, LATENCY);
        let content = Content::random(11, 20);
        let copy = Content::new(content.chunks.clone());
        let name = net.publish(0, content);
        net.publish(1, copy);
        net.nodes[1].upload_rate = up;
        net.connect_all();
        net.want(2, name);
        assert!(net.run_until(Duration::from_mins(10), |net| net.is_done(2, name)));
        println!("one sends {up} bytes a second: done after {:?}", net.now);
        assert!(net.now < at(6000), "{up}: {:?}", net.now);
    }
}

#[test]
fn small_blobs_go_first_without_starving_large_ones() {
    let mut net = Net::new(12, 2, 10_000_000, LATENCY);
    net.connect_all();
    let large = net.publish(0, Content::random(12, 2000));
    net.want(1, large);
    net.run_until(Duration::from_millis(500), |_| false);
    let mut small = Vec::new();
    for number in 0..6 {
        small.push(net.publish(0, Content::random(100 + number, 100)));
        net.want(1, small[small.len() - 1]);
    }
    let (began, before) = (net.now, net.nodes[1].holds[&large].count());
    assert!(net.run_until(Duration::from_mins(1), |net| small.iter().any(|name| net.is_done(1, *name))));
    assert!(net.now - began < Duration::from_secs(2), "the first small blob took {:?}", net.now - began);
    assert!(net.run_until(Duration::from_mins(1), |net| small.iter().all(|name| net.is_done(1, *name))));
    let meanwhile = net.nodes[1].holds[&large].count() - before;
    assert!((600 / 20..600 / 8).contains(&meanwhile), "{meanwhile} chunks of the large one, and 600 of small ones");
}

#[test]
fn many_small_blobs_take_few_round_trips() {
    let mut net = Net::new(13, 2, UPLOAD_RATE, Duration::from_millis(10));
    net.connect_all();
    let names: Vec<_> = (0..500).map(|number| net.publish(0, Content::random(1000 + number, 1))).collect();
    for name in &names {
        net.want(1, *name);
    }
    assert!(net.run_until(Duration::from_mins(1), |net| names.iter().all(|name| net.is_done(1, *name))));
    println!("500 small contents: {:?}", net.now);
}

#[test]
fn transfer_pauses_and_resumes_with_free_space() {
    let mut net = Net::new(14, 2, UPLOAD_RATE, LATENCY);
    net.connect_all();
    let (large, small) = (net.publish(0, Content::random(14, 500)), net.publish(0, Content::random(15, 50)));
    net.set_free_space(1, 10 << 20);
    net.want(1, large);
    net.want(1, small);
    assert!(net.run_until(Duration::from_secs(5), |net| net.is_done(1, small)));
    assert_eq!(net.state(1, large), Some(&State::NoRoom));
    net.set_free_space(1, 1 << 30);
    net.run_until(Duration::from_millis(100), |_| false);
    assert_eq!(net.state(1, large), Some(&State::Fetching));
    net.set_free_space(1, 1 << 20);
    assert_eq!(net.state(1, large), Some(&State::NoRoom), "a full disk should pause the transfer");
    net.set_free_space(1, 1 << 30);
    assert!(net.run_until(Duration::from_secs(5), |net| net.is_done(1, large)));
}

#[test]
fn received_chunks_reduce_free_space() {
    let mut net = Net::new(16, 2, UPLOAD_RATE, LATENCY);
    net.connect_all();
    let names: Vec<_> = (0..20).map(|seed| net.publish(0, Content::random(seed, 20))).collect();
    let free_bytes = 5 * net.contents[&names[0]].size_bytes;
    net.set_free_space(1, free_bytes);
    for name in &names {
        net.want(1, *name);
    }
    net.run_until(Duration::from_secs(10), |_| false);
    let done = names.iter().filter(|name| net.is_done(1, **name)).map(|name| net.contents[name].size_bytes);
    let done_bytes: u64 = done.sum();
    assert!(done_bytes > free_bytes / 2 && done_bytes <= free_bytes, "{done_bytes} of {free_bytes}");
}

#[test]
fn no_source_reasons_are_distinguished() {
    let mut net = Net::new(16, 3, UPLOAD_RATE, LATENCY);
    let name = net.publish(0, Content::random(16, 100));
    net.want(1, name);
    assert_eq!(net.state(1, name), Some(&State::NoSource(NoSourceReason::Nobody)));
    net.connect(1, 2);
    net.run_until(Duration::from_secs(5), |_| false);
    assert_eq!(net.state(1, name), Some(&State::NoSource(NoSourceReason::Incomplete)));
    net.set_misbehaviour(0, Misbehaviour::Discards { at: net.now + Duration::from_millis(20) });
    net.connect(1, 0);
    net.run_until(Duration::from_secs(5), |_| false);
    assert_eq!(net.state(1, name), Some(&State::NoSource(NoSourceReason::GivenUp)));
}

mod slow {
    use super::*;

    #[test]
    fn fetch_completes_with_one_honest_source() {
        check("with_one_honest_source", chaos);
    }

    #[test]
    fn fetch_reports_no_source_after_origin_loss() {
        check("after_origin_loss", origin_loss);
    }

    #[test]
    fn fetch_reuses_chunks_across_versions() {
        check("across_versions", versions);
    }

    #[test]
    fn origin_uploads_about_one_copy() {
        for (seed, chunks, limit) in [(1, 1000, 150), (2, 8000, 125), (3, 200, 150)] {
            let mut net = Net::new(seed, 9, UPLOAD_RATE, LATENCY);
            let name = net.publish(0, Content::random(seed, chunks));
            net.make_store(0);
            net.connect_all();
            (1..9).for_each(|node| net.want(node, name));
            assert!(net.run_until(Duration::from_mins(5), |net| all_done(net, 1..9, name)));
            let size = net.contents[&name].size_bytes;
            let (copies, ideal) =
                (percent(net.nodes[0].sent, size), Duration::from_micros(size * 1_000_000 / UPLOAD_RATE));
            println!("{chunks} chunks: {copies} % of it sent by the source, {:?} (sent once: {ideal:?})", net.now);
            assert!(copies <= limit, "{copies} %");
            assert!(net.now - Instant::START < ideal * 2, "{:?}", net.now);
            for node in &net.nodes[1..9] {
                assert!(percent(node.received, size) <= 101);
            }
        }
    }
}
