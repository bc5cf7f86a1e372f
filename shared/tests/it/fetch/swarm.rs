//! The efficiency of a swarm whose peers have equal uplinks and five neighbours each, in virtual time.

use std::time::Duration;

use shared::rng::Rng;
use shared::time::Instant;

use crate::fetch::content::Content;
use crate::fetch::net::Net;
use crate::fetch::percent;

const MBIT: u64 = 125_000;

/// Returns the time until the last peer is done, and the bytes that the store sent, in percent of one copy.
fn deliver(peers: usize, rate: u64, round_trip_ms: u64, files: u64, chunks: u32) -> (u64, u64) {
    let mut net = Net::new(1, peers + 1, rate, Duration::from_micros(500 * round_trip_ms));
    net.make_store(0);
    let names: Vec<_> = (0..files).map(|seed| net.publish(0, Content::random(seed, chunks))).collect();
    let mut random = Rng::from_seed(1);
    for _ in 0..3 {
        let ring = random.sample((0..=peers).collect(), peers + 1);
        (0..=peers).for_each(|index| net.connect(ring[index], ring[(index + 1) % ring.len()]));
    }
    for name in &names {
        (1..=peers).for_each(|node| net.want(node, *name));
    }
    let size: u64 = names.iter().map(|name| net.contents[name].size_bytes).sum();
    let is_done = |net: &Net| names.iter().rev().all(|name| (1..=peers).all(|node| net.is_done(node, *name)));
    assert!(net.run_until(Duration::from_mins(10), is_done));
    let micros = u64::try_from((net.now - Instant::START).as_micros()).unwrap();
    (percent(micros, size * 1_000_000 / rate), percent(net.nodes[0].sent, size))
}

#[test]
fn small_file_overtakes_a_large_one_on_a_slow_link() {
    for start_ms in (0..5000).step_by(250) {
        let mut net = Net::new(2, 2, 100 << 10, Duration::from_millis(1));
        net.make_store(0);
        net.connect_all();
        let large = net.publish(0, Content::random(1, 500));
        let mut chunks = Content::random(2, 1).chunks;
        chunks[0].len_bytes = 2000;
        let small = net.publish(0, Content::new(chunks));
        net.want(1, large);
        net.run_until(Duration::from_millis(start_ms), |_| false);
        net.want(1, small);
        assert!(net.run_until(Duration::from_secs(3), |net| net.is_done(1, small)), "started after {start_ms} ms");
    }
}

#[test]
fn download_limit_uses_one_source_per_blob_and_starves_none() {
    for limit in [1, 100 << 10] {
        let mut net = Net::new(3, 4, 100 << 10, Duration::from_millis(1));
        net.declare_rate_limit(0, limit);
        net.connect_all();
        let [large, _] = [1, 2].map(|node| net.publish(node, Content::random(1, 500)));
        let small = net.publish(3, Content::random(2, 4));
        net.want(0, large);
        net.run_until(Duration::from_secs(10), |_| false);
        net.want(0, small);
        assert!(net.run_until(Duration::from_secs(10), |net| net.is_done(0, small)), "limit {limit}");
        assert_eq!([1, 2].iter().filter(|node| net.nodes[**node].sent > 0).count(), 1, "limit {limit}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn delivery_takes_little_longer_than_one_copy() {
        let mut missed = Vec::new();
        for (scenario, (time, sent), limit) in [
            ("one file", deliver(8, 100 * MBIT, 1, 1, 1000), 115),
            ("many peers", deliver(24, 50 * MBIT, 1, 1, 500), 125),
            ("many files", deliver(8, 100 * MBIT, 1, 256, 4), 120),
            ("slow links", deliver(8, 5 * MBIT, 1, 1, 128), 130),
            ("long round trips", deliver(8, 100 * MBIT, 80, 1, 1000), 145),
        ] {
            println!("{scenario}: {time} % of the time, {sent} % of the bytes");
            missed.extend((time > limit || sent > 125).then_some(scenario));
        }
        assert!(missed.is_empty(), "{missed:?}");
    }

    #[test]
    fn fast_store_repeats_chunks_only_if_the_relays_are_much_slower_or_lack_its_patches() {
        // Twelve peers get 50 Mbit/s each from the store. Repeats at that rate would make up half of their downloads.
        for (relay_mbit, patching_nodes, copies) in
            [(50, 0, 100..200), (2, 0, 1000..1200), (50, 13, 100..200), (50, 1, 500..1200)]
        {
            let mut net = Net::new(1, 13, relay_mbit * MBIT, Duration::from_micros(500));
            net.nodes[0].upload_rate = 600 * MBIT;
            net.nodes.iter_mut().take(patching_nodes).for_each(|node| node.sends_patches = true);
            net.make_store(0);
            net.connect_all();
            let name = net.publish(0, Content::random(1, 1000));
            (1..=12).for_each(|node| net.want(node, name));
            assert!(net.run_until(Duration::from_mins(1), |net| (1..=12).all(|node| net.is_done(node, name))));
            let sent = percent(net.nodes[0].sent, net.contents[&name].size_bytes);
            assert!(
                copies.contains(&sent),
                "relays of {relay_mbit} Mbit/s, {patching_nodes} with patches: {sent} % of the bytes"
            );
        }
    }
}
