//! Derives latency and loss from delivery timestamps taken on a shared clock.

use crate::latency::ns_to_ms;

/// An update that takes longer than this after a fault counts as slow.
const SLOW_MS: f64 = 100.0;

/// Delivery timestamps in nanoseconds, by node and update. 0 means not delivered.
#[derive(Debug)]
pub(crate) struct DeliveryTimes {
    /// Each node's index and its timestamps in update order.
    pub(crate) nodes: Vec<(usize, Vec<u64>)>,
}

impl DeliveryTimes {
    pub(crate) fn missing(&self) -> usize {
        self.nodes.iter().map(|(_, times)| times.iter().filter(|time| **time == 0).count()).sum()
    }

    pub(crate) fn filter_nodes(&self, wanted: impl Fn(usize) -> bool) -> Self {
        Self { nodes: self.nodes.iter().filter(|(node, _)| wanted(*node)).cloned().collect() }
    }

    /// Returns the time an update was published, taken as its earliest timestamp on any node.
    pub(crate) fn published_ns(&self, update: usize) -> Option<u64> {
        self.for_update(update).filter(|time| *time > 0).min()
    }

    /// Returns the time from publishing an update to its last delivery, or `None` if a node never received it.
    pub(crate) fn last_delivery_ns(&self, update: usize, published_ns: u64) -> Option<u64> {
        let latest = self.for_update(update).try_fold(0, |latest, time| (time > 0).then_some(latest.max(time)))?;
        Some(latest.saturating_sub(published_ns))
    }

    /// Yields the publish time (ns) and last-delivery latency (ms) of each update that reached every node.
    pub(crate) fn last_deliveries(&self, count: usize) -> impl Iterator<Item = (u64, f64)> {
        (0..count).filter_map(|update| {
            let at = self.published_ns(update)?;
            Some((at, ns_to_ms(self.last_delivery_ns(update, at)?)))
        })
    }

    /// Returns the time from a fault until the last update slower than [`SLOW_MS`] was published, or 0 if there was
    /// none.
    pub(crate) fn slow_until_ms(&self, count: usize, fault_ns: u64) -> f64 {
        let slow = self.last_deliveries(count).filter(|(at, ms)| *at >= fault_ns && *ms > SLOW_MS);
        slow.map(|(at, _)| ns_to_ms(at - fault_ns)).fold(0.0, f64::max)
    }

    /// Returns the time of the latest delivery, or 0 if there was none.
    pub(crate) fn last_ns(&self) -> u64 {
        self.nodes.iter().flat_map(|(_, times)| times).max().copied().unwrap_or(0)
    }

    pub(crate) fn truncate(mut self, count: usize) -> Self {
        self.nodes.iter_mut().for_each(|(_, times)| times.truncate(count));
        self
    }

    pub(crate) fn for_update(&self, update: usize) -> impl Iterator<Item = u64> {
        self.nodes.iter().filter_map(move |(_, times)| times.get(update).copied())
    }
}
