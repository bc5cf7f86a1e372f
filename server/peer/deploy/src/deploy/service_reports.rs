//! Combines the reports of a machine's services into the one that servers receive. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_control::wire::slot::{ServiceReport, SlotReport};
use shared::wire::status::NameKey;

/// A server frees a slot that a report does not mention. So a sequence's last report stays until its successor's first.
#[derive(Debug, Default)]
pub struct ServiceReports {
    /// Under the indices of their deployments.
    reports: BTreeMap<Vec<usize>, ServiceReport>,
    combined: Arc<SlotReport>,
}

impl ServiceReports {
    /// Returns whether the report is news.
    pub fn set(&mut self, indices: Vec<usize>, report: ServiceReport) -> bool {
        if self.reports.get(&indices) == Some(&report) {
            return false;
        }
        self.reports.retain(|known, _| !known.iter().any(|index| indices.contains(index)));
        self.reports.insert(indices, report);
        true
    }

    /// `deployments` has those that have not ended. While any `is_starting`, it may be about to inherit a slot.
    pub fn review(&mut self, mut deployments: BTreeMap<usize, NameKey>, is_starting: impl Fn(usize) -> bool) {
        let present: Vec<_> = deployments.keys().copied().collect();
        let mut unread = Vec::new();
        for (indices, report) in &self.reports {
            let read: BTreeSet<_> = report.names.iter().map(|it| it.name).collect();
            unread.extend(indices.iter().filter_map(|index| deployments.remove(index)).filter(|it| !read.contains(it)));
        }
        if !deployments.keys().copied().any(is_starting) {
            self.reports.retain(|indices, _| indices.iter().any(|index| present.binary_search(index).is_ok()));
        }

        unread.extend(deployments.into_values());
        let services = self.reports.values().cloned().collect();
        self.combined = Arc::new(SlotReport { serial: self.combined.serial + 1, services, unread }.fitted());
    }

    /// Raises the serial to at least `serial`. Returns whether it was lower.
    pub fn overtake(&mut self, serial: u64) -> bool {
        let is_behind = self.combined.serial < serial;
        if is_behind {
            Arc::make_mut(&mut self.combined).serial = serial.min(u64::MAX / 2);
        }
        is_behind
    }

    pub fn combined(&self) -> Arc<SlotReport> {
        Arc::clone(&self.combined)
    }
}
