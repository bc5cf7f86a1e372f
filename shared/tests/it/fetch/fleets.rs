//! Delivery to fleets whose machines are in different zones or want different files, in virtual time.

use std::time::Duration;

use shared::ids::ManifestHash;
use shared::rng::Rng;
use shared::time::Instant;

use crate::fetch::content::Content;
use crate::fetch::net::{Misbehaviour, Net};
use crate::fetch::percent;

const MBIT: u64 = 125_000;
const ROUND_TRIP: Duration = Duration::from_millis(2);

/// A store, and machines with five or six random neighbours each.
struct Fleet {
    net: Net,
    name: ManifestHash,
    /// The lower of the machines' and the zones' bandwidth.
    rate: u64,
}

impl Fleet {
    /// Spreads the machines over `zones`, if there are any. The store is outside them.
    fn new(
        seed: u64,
        machines: usize,
        zones: usize,
        [lan, wan]: [u64; 2],
        chunks: u32,
        wants: impl Fn(usize) -> bool,
    ) -> Self {
        let mut net = Net::new(seed, machines + 1, lan * MBIT, ROUND_TRIP / 2);
        net.set_census(wan * MBIT, |node| node.checked_rem(zones).filter(|_| node > 0), |node| node > 0 && wants(node));
        net.make_store(0);
        let name = net.publish(0, Content::random(seed, chunks));
        let mut random = Rng::from_seed(seed);
        for _ in 0..3 {
            let mut ring: Vec<_> = (0..=machines).collect();
            ring.sort_by_cached_key(|_| random.any());
            (0..=machines).for_each(|index| net.connect(ring[index], ring[(index + 1) % ring.len()]));
        }
        Self { net, name, rate: lan.min(wan) * MBIT }
    }

    fn start(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.net.want(*node, self.name);
        }
    }

    /// Returns the time since the start.
    fn finish(&mut self, nodes: &[usize]) -> Duration {
        for node in nodes {
            assert!(self.net.run_until(Duration::from_mins(10), |net| net.is_done(*node, self.name)));
        }
        self.net.now - Instant::START
    }

    fn link_limit(&self) -> Duration {
        Duration::from_micros(self.net.contents[&self.name].size_bytes * 1_000_000 / self.rate)
    }

    fn percent_of_limit(&self, time: Duration) -> u64 {
        percent(time.as_micros().try_into().unwrap(), self.link_limit().as_micros().try_into().unwrap())
    }

    fn percent_of_size(&self, bytes: u64) -> u64 {
        percent(bytes, self.net.contents[&self.name].size_bytes)
    }

    fn percent_into_a_zone(&self) -> u64 {
        self.percent_of_size(self.net.zones.received.values().copied().max().unwrap())
    }
}

/// Returns the time and the most that enters one zone, in percent of one copy.
fn deliver_to_zones(seed: u64, machines: usize, zones: usize, mbit: [u64; 2], chunks: u32) -> (u64, u64) {
    let mut fleet = Fleet::new(seed, machines, zones, mbit, chunks, |_| true);
    let all: Vec<_> = (1..=machines).collect();
    fleet.start(&all);
    let time = fleet.finish(&all);
    let result = (fleet.percent_of_limit(time), fleet.percent_into_a_zone());
    let sent = fleet.percent_of_size(fleet.net.nodes[0].sent);
    println!(
        "{mbit:?} Mbit/s: {time:?}, {} % of the limit; {} % into a zone; {sent} % from the store",
        result.0, result.1
    );
    result
}

#[test]
#[ignore = "a benchmark; run it with `make bench-zones`"]
fn thousand_machines_in_five_zones() {
    let (time, copies) = deliver_to_zones(1, 1000, 5, [1000, 400], 16_384);
    assert!(time <= 150 && copies <= 115, "{time} % of the time, {copies} % of the bytes");
}

#[test]
fn newcomer_downloads_within_its_zone() {
    for newcomer in 1..=6 {
        let mut fleet = Fleet::new(1, 6, 2, [1000, 1000], 200, |_| true);
        let content = Content::random(1, 200);
        fleet.net.publish((newcomer + 1) % 6 + 1, content);
        fleet.start(&[newcomer]);
        fleet.finish(&[newcomer]);
        let crossed = fleet.percent_of_size(fleet.net.zones.received.values().sum());
        assert!(crossed <= 10, "{crossed} % of the file came to node {newcomer} from outside");
    }
}

#[test]
fn few_machines_among_many_form_their_own_swarm() {
    for seed in 0..5 {
        let mut fleet = Fleet::new(seed, 60, 0, [100, 100], 500, |node| node <= 5);
        fleet.start(&[1, 2, 3, 4, 5]);
        let time = fleet.finish(&[1, 2, 3, 4, 5]);
        let figures = [fleet.percent_of_limit(time), fleet.percent_of_size(fleet.net.nodes[0].sent)];
        assert!(figures.iter().all(|percent| *percent <= 120), "seed {seed}: {figures:?} % of the time and the bytes");
    }
}

#[test]
fn newcomers_find_two_holders_among_two_hundred_without_the_store() {
    for seed in 0..5 {
        let mut fleet = Fleet::new(seed, 200, 0, [100, 100], 4, |node| node <= 7);
        fleet.net.set_misbehaviour(0, Misbehaviour::Vanishes { at: Instant::START });
        for holder in [6, 7] {
            fleet.net.publish(holder, Content::random(seed, 4));
        }
        fleet.net.run_until(ROUND_TRIP, |_| false);
        fleet.start(&[1, 2, 3, 4, 5]);
        let time = fleet.finish(&[1, 2, 3, 4, 5]);
        assert!(time < Duration::from_secs(4), "seed {seed}: {time:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn one_copy_enters_each_zone_whatever_its_link() {
        for (mbit, limit) in [([1000, 40], 115), ([100, 100], 150), ([100, 10_000], 150)] {
            let (time, copies) = deliver_to_zones(1, 18, 3, mbit, 500);
            assert!(time <= limit && copies <= 105, "{mbit:?} Mbit/s: {time} % of the time, {copies} % of the bytes");
        }
    }

    #[test]
    fn failure_of_a_gateway_costs_seconds_and_little_traffic() {
        let at = Instant::START + Duration::from_secs(2);
        for (fault, seconds) in [(Misbehaviour::Vanishes { at }, 2), (Misbehaviour::Silent { from: at }, 6)] {
            for seed in 0..3 {
                let mut fleet = Fleet::new(seed, 12, 2, [1000, 40], 400, |_| true);
                let mut all: Vec<_> = (1..=12).collect();
                fleet.start(&all);
                let zone = all.iter().copied().filter(|node| fleet.net.zone(*node) == Some(0));
                let gateway = zone.min_by_key(|node| fleet.net.nodes[*node].peer).unwrap();
                fleet.net.set_misbehaviour(gateway, fault);
                all.retain(|node| *node != gateway);
                let delay = fleet.finish(&all).saturating_sub(fleet.link_limit());
                let from_others: u64 = all.iter().map(|node| fleet.net.nodes[*node].received).sum();
                assert!(delay.as_secs() < seconds, "{fault:?}, seed {seed}: {delay:?}");
                assert_eq!(fleet.percent_of_size(from_others / 11), 100, "{fault:?}, seed {seed}");
            }
        }
    }
}
