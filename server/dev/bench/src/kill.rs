//! The `kill` phase: kills many processes at once during a stream of updates, then restarts them.

use std::slice;
use std::time::Duration;

use serde::Serialize;
use shared::rng::Rng;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::control::Stream;
use crate::latency::{Latency, ns_to_ms};
use crate::procfs::now_ns;
use crate::timeouts::{LOST_AFTER, SETTLE_TIME, ceil_seconds};
use crate::{BenchError, PrintLine};

/// Updates published per second.
const RATE: usize = 5;
/// How long to publish before and after the kill.
const MARGINS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10));

/// Results of the `kill` phase. Each run kills a new random set of processes.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct KillReport {
    pub runs: usize,
    /// Processes killed per run.
    pub killed: usize,
    /// Number of missing deliveries to surviving nodes.
    pub lost: usize,
    /// Time for an update to reach the last node, before the kill.
    pub before_ms: Latency,
    /// Time for an update to reach the last surviving node, after the kill.
    pub last_delivery_ms: Latency,
    /// Time from the kill until latency stayed within 100 ms, in the worst run.
    pub slow_until_ms: f64,
    /// Time for the restarted nodes to catch up, in the worst run.
    pub back_after_ms: f64,
    /// Number of deliveries still missing after the restart.
    pub lost_at_return: usize,
}

struct Trial {
    killed: usize,
    lost: usize,
    before: Vec<f64>,
    after: Vec<f64>,
    slow_until_ms: f64,
    back_after_ms: f64,
    lost_at_return: usize,
}

impl KillReport {
    fn of(runs: &[Trial]) -> Self {
        let all = |field: fn(&Trial) -> &[f64]| Latency::from_samples(runs.iter().flat_map(field).copied().collect());
        let worst = |field: fn(&Trial) -> f64| runs.iter().map(field).fold(0.0, f64::max);
        Self {
            runs: runs.len(),
            killed: runs.last().map_or(0, |trial| trial.killed),
            lost: runs.iter().map(|trial| trial.lost).sum(),
            before_ms: all(|trial| &trial.before),
            last_delivery_ms: all(|trial| &trial.after),
            slow_until_ms: worst(|trial| trial.slow_until_ms),
            back_after_ms: worst(|trial| trial.back_after_ms),
            lost_at_return: runs.iter().map(|trial| trial.lost_at_return).sum(),
        }
    }

    pub(crate) fn summary(&self, name: &str) -> String {
        let (before, last) = (self.before_ms, self.last_delivery_ms);
        format!(
            "{name:15} {} processes killed: {} deliveries lost; time to reach all nodes p50 {:.2} max {:.2} ms before the kill, p50 {:.2} max {:.2} ms after; latency back within 100 ms after {:.0} ms; restarted nodes caught up in {:.0} ms, {} deliveries still missing",
            self.killed,
            self.lost,
            before.p50,
            before.max,
            last.p50,
            last.max,
            self.slow_until_ms,
            self.back_after_ms,
            self.lost_at_return
        )
    }
}

/// Number of updates published per run.
pub(crate) fn update_count() -> usize {
    RATE * ceil_seconds(MARGINS.0 + MARGINS.1)
}

pub(crate) async fn run(cluster: &mut Cluster, print: &mut PrintLine<'_>) -> Result<KillReport, BenchError> {
    let mut runs = Vec::new();
    for run in 0..cluster.args.runs {
        let mut rng = Rng::from_seed(cluster.args.seed.wrapping_add(u64::try_from(run).unwrap_or(0)));
        let trial = run_trial(cluster, &mut rng).await?;
        if cluster.args.runs > 1 {
            print(KillReport::of(slice::from_ref(&trial)).summary(&format!("kill {}", run + 1)))?;
        }
        runs.push(trial);
    }
    Ok(KillReport::of(&runs))
}

/// Kills and restarts a random set of processes, sparing process 0, the publisher.
async fn run_trial(cluster: &mut Cluster, rng: &mut Rng) -> Result<Trial, BenchError> {
    let candidates: Vec<usize> = (1..cluster.processes()).collect();
    let victims = rng.sample(candidates, cluster.processes() * cluster.args.kill / 100);
    let count = update_count();
    let first = cluster.publish(0, Stream::paced(count, RATE)).await?;
    sleep(MARGINS.0).await;
    let killed_at = now_ns();
    for victim in &victims {
        cluster.kill(*victim)?;
    }
    cluster.wait_published(0, 4 * MARGINS.1).await?;
    let times = cluster.wait_delivered(first, count, LOST_AFTER).await?;
    let (before, after): (Vec<_>, Vec<_>) = times.last_deliveries(count).partition(|(at, _)| *at < killed_at);
    let (back_after_ms, lost_at_return) = restart_killed(cluster, &victims, first, count).await?;
    Ok(Trial {
        killed: victims.len(),
        lost: times.missing(),
        before: before.into_iter().map(|(_, ms)| ms).collect(),
        after: after.into_iter().map(|(_, ms)| ms).collect(),
        slow_until_ms: times.slow_until_ms(count, killed_at),
        back_after_ms,
        lost_at_return,
    })
}

/// Restarts the killed processes without their state. Returns the catch-up time in milliseconds and the number of
/// missing deliveries.
async fn restart_killed(
    cluster: &mut Cluster,
    dead: &[usize],
    first: usize,
    count: usize,
) -> Result<(f64, usize), BenchError> {
    let (began, began_ns) = (Instant::now(), now_ns());
    for process in dead {
        cluster.restart(*process, cluster.args.files).await?;
        for node in cluster.nodes_of(*process) {
            cluster.join_node(node).await?;
        }
    }
    cluster.wait_joined(began).await?;
    let times = cluster.wait_delivered(first, count, LOST_AFTER).await?;
    sleep(SETTLE_TIME).await;
    Ok((ns_to_ms(times.last_ns().saturating_sub(began_ns)), times.missing()))
}
