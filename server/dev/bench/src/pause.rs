//! The `stop` phase: pauses one process with `SIGSTOP` during a stream of updates, then resumes it.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::Signal;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::BenchError;
use crate::cluster::Cluster;
use crate::control::Stream;
use crate::latency::{Latency, ns_to_ms};
use crate::procfs::now_ns;
use crate::timeouts::{LOST_AFTER, SETTLE_TIME, ceil_seconds};
use crate::update_ids::FilePattern;

/// How long to publish before and after the pause. The catch-up target is 2 s.
const MARGIN: Duration = Duration::from_secs(5);
/// Unmeasured warm-up. The first updates of a stream are slow and would inflate the reference p99.
const WARM_UP: Duration = Duration::from_secs(5);
/// Updates cycle through this many files, so that catalogue growth does not affect the memory measurement.
const FILES: usize = 1000;
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// Results of the `stop` phase, which pauses one process.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct StopReport {
    /// Duration of the pause.
    pub seconds: f64,
    /// Updates published per second.
    pub per_second: usize,
    /// Number of missing deliveries.
    pub lost: usize,
    /// Time for an update to reach all nodes that are never paused, before the pause.
    pub before_ms: Latency,
    /// Time for an update to reach all running nodes during the pause.
    pub meanwhile_ms: Latency,
    /// Largest growth in private memory of any running process during the pause, in KiB.
    pub private_growth_kib: u64,
    /// Time for the resumed process to receive the updates it missed.
    pub whole_after_ms: f64,
}

impl StopReport {
    pub(crate) fn summary(&self) -> String {
        format!(
            "stop            one process paused for {:.0} s at {}/s: {} lost; other nodes p50 {:.2} p99 {:.2} ms before, p50 {:.2} p99 {:.2} ms during, memory growth at most {} KiB; caught up in {:.0} ms",
            self.seconds,
            self.per_second,
            self.lost,
            self.before_ms.p50,
            self.before_ms.p99,
            self.meanwhile_ms.p50,
            self.meanwhile_ms.p99,
            self.private_growth_kib,
            self.whole_after_ms
        )
    }
}

pub(crate) fn update_count(rate: usize, stop: Duration) -> usize {
    rate * ceil_seconds(WARM_UP + stop + 2 * MARGIN)
}

pub(crate) async fn run(cluster: &mut Cluster) -> Result<StopReport, BenchError> {
    let (stop, rate) = (cluster.args.stop, cluster.args.stop_rate);
    let count = update_count(rate, stop);
    let victim = cluster.processes() / 2;
    let frozen = cluster.nodes_of(victim);
    sleep(SETTLE_TIME).await;
    let first = cluster.publish(0, Stream::paced(count, rate).with_files(FilePattern::Shared(FILES))).await?;
    sleep(WARM_UP).await;
    let warm_at = now_ns();
    sleep(MARGIN).await;
    let memory: BTreeMap<usize, u64> = private_memory(cluster, victim).collect();
    cluster.signal(victim, Signal::STOP)?;
    let stopped_at = now_ns();
    let private_growth_kib = watch_memory(cluster, victim, &memory).await;
    cluster.signal(victim, Signal::CONT)?;
    let resumed_at = now_ns();
    cluster.wait_published(0, 2 * (WARM_UP + stop + 2 * MARGIN)).await?;
    let times = cluster.wait_delivered(first, count, LOST_AFTER).await?;
    let others: Vec<(u64, f64)> = times.filter_nodes(|node| !frozen.contains(&node)).last_deliveries(count).collect();
    let during = |from: u64, to: u64| {
        Latency::from_samples(others.iter().filter(|(at, _)| (from..to).contains(at)).map(|(_, ms)| *ms).collect())
    };
    let until_resumed =
        (0..count).filter(|update| times.published_ns(*update).is_some_and(|at| at < resumed_at)).count();
    let resumed = times.filter_nodes(|node| frozen.contains(&node)).truncate(until_resumed);
    Ok(StopReport {
        seconds: stop.as_secs_f64(),
        per_second: rate,
        lost: times.missing(),
        before_ms: during(warm_at, stopped_at),
        meanwhile_ms: during(stopped_at, resumed_at),
        private_growth_kib,
        whole_after_ms: ns_to_ms(resumed.last_ns().saturating_sub(resumed_at)),
    })
}

/// Private memory of each process except `victim`, in KiB.
fn private_memory(cluster: &Cluster, victim: usize) -> impl Iterator<Item = (usize, u64)> {
    cluster.memory().filter(move |(process, _)| *process != victim).map(|(process, memory)| (process, memory.private))
}

/// Samples memory for the duration of the pause. Returns the largest growth of any process, in KiB.
async fn watch_memory(cluster: &Cluster, victim: usize, before: &BTreeMap<usize, u64>) -> u64 {
    let end = Instant::now() + cluster.args.stop;
    let mut largest = 0;
    while Instant::now() < end {
        tokio::time::sleep_until(end.min(Instant::now() + MEMORY_SAMPLE_INTERVAL)).await;
        let growth = private_memory(cluster, victim)
            .map(|(process, now)| now.saturating_sub(before.get(&process).copied().unwrap_or(now)));
        largest = largest.max(growth.max().unwrap_or(0));
    }
    largest
}
