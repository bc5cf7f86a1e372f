//! Simulation metrics: delivery latency, relative message redundancy and last delivery hop (Plumtree, SRDS 2007,
//! section 4.1).
#![expect(clippy::float_arithmetic, reason = "floats are only reported and never affect the simulation")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use crate::gossip::catalogue::Catalogue;
use crate::ids::{FileId, Version};
use crate::time::Instant;
use crate::wire::update::FileUpdate;

#[derive(Debug)]
pub(crate) struct MetricsCollector {
    from: Instant,
    rounds: Vec<Round>,
    round_index: BTreeMap<(FileId, Version), usize>,
    sent: BTreeMap<&'static str, Sent>,
    deliveries: u64,
}

/// Traffic totals for one message kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Sent {
    pub frames: u64,
    pub bytes: u64,
}

/// Propagation data for one update.
#[derive(Debug)]
struct Round {
    file: FileId,
    version: Version,
    publisher: usize,
    at: Instant,
    /// The hosts that applied the update, and when.
    applied: Vec<(usize, Instant)>,
    /// Number of times that hosts received the update, including duplicates.
    copies: u64,
    last_hop: u16,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// Updates published after the warm-up.
    pub updates: usize,
    /// Peers that were alive at the end.
    pub peers: usize,
    /// Expected deliveries: one per update and surviving peer other than the publisher, if any peer in the same overlay
    /// has the update.
    pub expected: u64,
    /// Expected deliveries that did not happen.
    pub lost: u64,
    /// Deliveries that were impossible because every holder of the update is dead or in another overlay.
    pub unreachable: u64,
    /// Mean relative message redundancy: copies received per delivery, minus one.
    pub rmr: f64,
    /// Mean last delivery hop: the highest hop count at which an update was delivered.
    pub ldh: f64,
    /// Highest hop count of any delivery.
    pub ldh_max: u16,
    /// Time from publishing an update to its last delivery.
    pub last_delivery_ms: Distribution,
    /// Fraction of surviving peers that received the first update after the fault within one second.
    pub first_after_fault: f64,
    /// Time from the fault until delivery latency stayed within 10 times the median; 0 without a fault.
    pub heal_ms: f64,
    /// Bytes sent per delivery, including control traffic.
    pub bytes_per_delivery: f64,
    /// Control (non-update) frames sent per delivery.
    pub control_per_delivery: f64,
    /// Traffic after the warm-up, by message kind.
    pub sent: BTreeMap<&'static str, Sent>,
}

#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Distribution {
    pub mean: f64,
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

impl Distribution {
    pub fn of(mut values: Vec<f64>) -> Self {
        values.sort_by(f64::total_cmp);
        let at = |share: usize| {
            let index = (values.len() * share / 100).min(values.len().saturating_sub(1));
            values.get(index).copied().unwrap_or_default()
        };
        Self { mean: ratio(values.iter().sum(), count(values.len())), p50: at(50), p99: at(99), max: at(100) }
    }
}

impl MetricsCollector {
    /// Creates a collector that ignores activity before `from`.
    pub(crate) fn new(from: Instant) -> Self {
        Self { from, rounds: Vec::new(), round_index: BTreeMap::new(), sent: BTreeMap::new(), deliveries: 0 }
    }

    /// Starts tracking a published update.
    pub(crate) fn published(&mut self, publisher: usize, update: &FileUpdate, at: Instant) {
        if at < self.from {
            return;
        }
        let (file, version) = (update.file.clone(), update.version);
        self.round_index.insert((file.clone(), version), self.rounds.len());
        self.rounds.push(Round { file, version, publisher, at, applied: Vec::new(), copies: 0, last_hop: 0 });
    }

    pub(crate) fn applied(&mut self, host: usize, update: &FileUpdate, now: Instant) {
        let round = self.round_index.get(&(update.file.clone(), update.version));
        if let Some(round) = round.and_then(|index| self.rounds.get_mut(*index))
            && round.publisher != host
        {
            round.applied.push((host, now));
            self.deliveries += 1;
        }
    }

    /// Records a received copy of an update. `hops` is `None` if it arrived through anti-entropy.
    pub(crate) fn received(&mut self, file: &FileId, version: Version, hops: Option<u16>, fresh: bool) {
        if let Some(round) =
            self.round_index.get(&(file.clone(), version)).and_then(|index| self.rounds.get_mut(*index))
        {
            round.copies += 1;
            if fresh {
                round.last_hop = round.last_hop.max(hops.unwrap_or(0));
            }
        }
    }

    pub(crate) fn sent(&mut self, kind: &'static str, bytes: usize, now: Instant) {
        if now < self.from {
            return;
        }
        let sent = self.sent.entry(kind).or_default();
        sent.frames += 1;
        sent.bytes += u64::try_from(bytes).unwrap_or(0);
    }

    /// Computes the report for the peers still `alive` at the end of the run.
    pub(crate) fn report<'a>(&self, alive: impl Iterator<Item = Survivor<'a>>, fault_at: Instant) -> Report {
        let alive: BTreeMap<usize, Survivor<'_>> = alive.map(|survivor| (survivor.host, survivor)).collect();
        let Deliveries { expected, lost, unreachable } = self.deliveries(&alive);
        let latest = |round: &Round| {
            let to_alive = round.applied.iter().filter(|(host, _)| alive.contains_key(host));
            to_alive.map(|(_, at)| *at).max().map(|at| ms(at - round.at))
        };
        let last_delivery_ms = Distribution::of(self.rounds.iter().filter_map(latest).collect());
        let copies: Vec<f64> = self.rounds.iter().filter_map(redundancy).collect();
        let hops: Vec<f64> = self.rounds.iter().map(|round| f64::from(round.last_hop)).collect();
        let after_fault = || self.rounds.iter().filter(|round| fault_at > Instant::START && round.at >= fault_at);
        let slow = after_fault().filter(|round| latest(round).is_some_and(|ms| ms > 10.0 * last_delivery_ms.p50));
        let healed = slow.filter_map(|round| Some(ms(round.at - fault_at) + latest(round)?)).fold(0.0, f64::max);
        let first = after_fault().next().map_or(1.0, |round| {
            let soon = |at: Instant| at - round.at <= Duration::from_secs(1);
            let reached = round.applied.iter().filter(|(host, at)| alive.contains_key(host) && soon(*at)).count();
            ratio(count(reached), count(alive.len().saturating_sub(1)))
        });
        let control = self.sent.iter().filter(|(kind, _)| **kind != "update").map(|(_, sent)| sent.frames).sum();
        Report {
            updates: self.rounds.len(),
            peers: alive.len(),
            expected,
            lost,
            unreachable,
            rmr: Distribution::of(copies).mean,
            ldh: Distribution::of(hops).mean,
            ldh_max: self.rounds.iter().map(|round| round.last_hop).max().unwrap_or(0),
            last_delivery_ms,
            first_after_fault: first,
            heal_ms: healed,
            bytes_per_delivery: ratio(float(self.sent.values().map(|sent| sent.bytes).sum()), float(self.deliveries)),
            control_per_delivery: ratio(float(control), float(self.deliveries)),
            sent: self.sent.clone(),
        }
    }

    fn deliveries(&self, alive: &BTreeMap<usize, Survivor<'_>>) -> Deliveries {
        let mut deliveries = Deliveries::default();
        for round in &self.rounds {
            let reached: BTreeSet<usize> = alive.values().filter(|at| at.has(round)).map(|at| at.overlay).collect();
            for survivor in alive.values().filter(|at| at.host != round.publisher) {
                if reached.contains(&survivor.overlay) {
                    deliveries.expected += 1;
                    deliveries.lost += u64::from(!survivor.has(round));
                } else {
                    deliveries.unreachable += 1;
                }
            }
        }
        deliveries
    }
}

/// A peer still running at the end of a simulation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Survivor<'a> {
    pub host: usize,
    /// Identifies the peer's connected component of the overlay.
    pub overlay: usize,
    pub catalogue: &'a Catalogue,
}

impl Survivor<'_> {
    fn has(&self, round: &Round) -> bool {
        self.catalogue.of_file(&round.file).is_some_and(|known| known.version >= round.version)
    }
}

#[derive(Default)]
struct Deliveries {
    expected: u64,
    lost: u64,
    unreachable: u64,
}

/// Returns an update's relative message redundancy, m / (n - 1) - 1, or `None` if it was never delivered.
fn redundancy(round: &Round) -> Option<f64> {
    let deliveries = count(round.applied.len());
    (deliveries > 0.0).then(|| float(round.copies) / deliveries - 1.0)
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

#[expect(clippy::cast_precision_loss, reason = "counts in a report are far below 2^52")]
fn float(number: u64) -> f64 {
    number as f64
}

fn count(number: usize) -> f64 {
    float(u64::try_from(number).unwrap_or(u64::MAX))
}
