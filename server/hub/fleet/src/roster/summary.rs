//! Summarises all deliveries at once with bitmap operations, for metrics and for recovery after a restore.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use roaring::{MultiOps as _, RoaringBitmap};
use shared::ids::PeerId;
use shared::wire::fleet::MachineCounts;
use shared::wire::roster::MachineSource;
use shared::wire::status::{FileReport, Phase};
use shared::wire::update::FileUpdate;

use crate::roster::Roster;

/// Upper bounds of the time-to-done histogram, in seconds.
pub(super) const DONE_BUCKETS: [f64; 12] = [0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0];

/// The state of the fleet with respect to the latest version of every file.
#[derive(Debug)]
pub struct FleetSummary {
    pub machines: MachineCounts,
    pub files: u64,
    /// Number of files that an expected machine has not finished.
    pub incomplete: u64,
    /// Number of files that failed on an online machine.
    pub failed: u64,
    /// When the first incomplete version in the index was committed, in Unix milliseconds.
    pub oldest_incomplete_ms: Option<u64>,
    /// Seconds from a commit on this server until a machine reported done.
    pub done_seconds: Histogram,
}

impl Roster {
    pub(crate) fn summary(&mut self) -> FleetSummary {
        self.refresh_standings();
        let live = self.index.live();
        let incomplete = self.machines.values().map(|machine| &machine.standings.unfinished).union();
        let online = self.machines.values().filter(|machine| machine.is_online());
        let failed = online.map(|machine| &machine.standings.failed).union();
        let oldest = incomplete.min().and_then(|position| self.index.latest_at(position));
        FleetSummary {
            machines: self.machines.values().map(|machine| machine.state).collect(),
            files: live.len(),
            incomplete: incomplete.len(),
            failed: failed.intersection_len(live),
            oldest_incomplete_ms: oldest.map(|update| update.stamp.wall_ms()),
            done_seconds: self.done_seconds.clone(),
        }
    }

    pub(crate) fn failed_positions(&mut self) -> RoaringBitmap {
        self.refresh_standings();
        self.machines.values().map(|machine| &machine.standings.failed).union()
    }

    /// Measures the time to done. Ignores versions from before the machine came online, whose age says nothing about
    /// delivery, and those of other servers, whose clocks differ. Call it before recording the report.
    pub(super) fn time_report(&self, peer: PeerId, position: u32, report: &FileReport, now_ms: u64) {
        let Some(machine) = self.machines.get(&peer).filter(|_| report.phase == Phase::Done) else { return };
        let Some(update) = self.index.latest(&report.file) else { return };
        let age = Duration::from_millis(now_ms.saturating_sub(update.stamp.wall_ms()));
        let is_own = update.origin == self.server && update.version == report.revision.version && !update.deleted;
        if is_own && age <= machine.state_since.elapsed() && machine.files.phase(position) != Some(Phase::Done) {
            self.done_seconds.observe(age.as_secs_f64());
        }
    }

    /// Returns whether a remote machine is reporting, and `entries` has every version that online machines reported.
    pub(crate) fn is_covered_by(&self, entries: &[Arc<FileUpdate>]) -> bool {
        let remote = self.machines.values().filter(|machine| machine.source == MachineSource::Remote);
        let mut connections = remote.filter_map(|machine| machine.connection.as_ref()).peekable();
        let current = entries.iter().filter(|update| self.index.latest(&update.file) == Some(update));
        connections.peek().is_some()
            && connections.all(|open| open.dropped_at.is_none())
            && self.has_caught_up()
            && current.count() == self.index.files().filter(|(file, _)| self.index.latest(file).is_some()).count()
    }
}
