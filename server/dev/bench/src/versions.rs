//! The `versions` phase: publishes many versions of a fixed set of files, measures memory growth and checks
//! convergence.

use serde::Serialize;

use crate::BenchError;
use crate::cluster::Cluster;
use crate::control::Stream;
use crate::latency::{ns_to_ms, to_f64};
use crate::procfs::{Memory, now_ns};
use crate::steady_state::PUBLISH_TIMEOUT;
use crate::timeouts::LOST_AFTER;
use crate::update_ids::{FilePattern, VERSION_FILES};

/// Results of the `versions` phase, which updates the same files repeatedly.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct VersionsReport {
    pub updates: usize,
    pub files: usize,
    /// Maximum updates in flight.
    pub window: usize,
    /// Stale files summed over all nodes, plus updates that could not be published.
    pub lost: usize,
    /// Publishing throughput, limited by the in-flight window.
    pub updates_per_second: f64,
    /// Memory per process before publishing.
    pub before: Footprint,
    /// Memory per process after publishing.
    pub after: Footprint,
}

/// Memory of a process, in KiB.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Footprint {
    /// Mean resident memory.
    pub resident_kib: u64,
    /// Mean private memory.
    pub private_kib: u64,
    /// Largest resident memory of any process.
    pub resident_kib_max: u64,
    /// Largest private memory of any process.
    pub private_kib_max: u64,
}

impl Footprint {
    pub(crate) fn sample(cluster: &Cluster) -> Self {
        let (mut sum, mut largest, mut processes) = (Memory::default(), Memory::default(), 0);
        for (_, memory) in cluster.memory() {
            sum.resident += memory.resident;
            sum.private += memory.private;
            largest.resident = largest.resident.max(memory.resident);
            largest.private = largest.private.max(memory.private);
            processes += 1;
        }
        let processes = processes.max(1);
        Self {
            resident_kib: sum.resident / processes,
            private_kib: sum.private / processes,
            resident_kib_max: largest.resident,
            private_kib_max: largest.private,
        }
    }
}

impl VersionsReport {
    pub(crate) fn summary(&self) -> String {
        let Self { before, after, .. } = self;
        format!(
            "versions        {} of {} files, {} in flight: {} lost, {:.0}/s; per process {} KiB resident, {} private before, {} and {} after ({} and {} at most)",
            self.updates,
            self.files,
            self.window,
            self.lost,
            self.updates_per_second,
            before.resident_kib,
            before.private_kib,
            after.resident_kib,
            after.private_kib,
            after.resident_kib_max,
            after.private_kib_max
        )
    }
}

pub(crate) async fn run(cluster: &mut Cluster) -> Result<VersionsReport, BenchError> {
    let (updates, window) = (cluster.args.versions, cluster.args.window);
    let before = Footprint::sample(cluster);
    let began = now_ns();
    cluster.publish(0, Stream::unpaced(updates, window).with_files(FilePattern::Untimed)).await?;
    let published = cluster.wait_published(0, PUBLISH_TIMEOUT).await?;
    let took_ns = now_ns().saturating_sub(began);
    let lost = cluster.wait_delivered_untimed(published, LOST_AFTER).await? + updates - published;
    Ok(VersionsReport {
        updates,
        files: updates.min(VERSION_FILES),
        window,
        lost,
        updates_per_second: to_f64(published) / (ns_to_ms(took_ns) / 1000.0),
        before,
        after: Footprint::sample(cluster),
    })
}
