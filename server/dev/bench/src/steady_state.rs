//! The phases that also run on the baseline: idle, single updates and streams.

use std::time::Duration;

use serde::Serialize;
use shared::rng::Rng;
use tokio::time::sleep;

use crate::BenchError;
use crate::cluster::{Cluster, Usage};
use crate::control::Stream;
use crate::latency::{Latency, counter_delta, ns_to_ms, to_f64};
use crate::timeouts::LOST_AFTER;

/// Range of the delay between single updates. It is random to avoid synchronising with protocol timers.
const DELAY_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(200));
/// Timeout for publishing a stream: twice the time for a million updates at 1,000 per second.
pub(crate) const PUBLISH_TIMEOUT: Duration = Duration::from_mins(33);

/// Average cost of delivering one update to one node.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Cost {
    /// Loopback bytes, including TCP and IP headers. Idle traffic is subtracted for single updates.
    pub wire_bytes: f64,
    /// Bytes written to sockets.
    pub bytes: f64,
    /// Writes to sockets.
    pub writes: f64,
    /// Messages that carry no update.
    pub control: f64,
    /// CPU time of all processes, in microseconds.
    pub cpu_us: f64,
}

/// Resource usage while no updates are published.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct IdleReport {
    /// Loopback bytes per second per node.
    pub wire_bytes: f64,
    /// CPU usage per node, in millionths of a core.
    pub cpu_ppm: f64,
}

/// Latency, throughput and cost of a series of updates.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct FlowReport {
    /// Updates published.
    pub updates: usize,
    /// Number of missing deliveries.
    pub lost: usize,
    /// Time from publishing an update until the last node receives it.
    pub last_delivery_ms: Latency,
    /// Throughput from the first publish to the last delivery; 0 for single updates.
    pub updates_per_second: f64,
    pub cost: Cost,
}

impl Cost {
    fn of(before: Usage, after: Usage, deliveries: usize, idle_bytes_per_second: f64) -> Self {
        let divisor = to_f64(deliveries.max(1));
        let idle = idle_bytes_per_second * after.at.duration_since(before.at).as_secs_f64();
        let (first, last) = (before.written, after.written);
        Self {
            wire_bytes: (counter_delta(before.wire_bytes, after.wire_bytes) - idle) / divisor,
            bytes: counter_delta(first.bytes, last.bytes) / divisor,
            writes: counter_delta(first.writes, last.writes) / divisor,
            control: counter_delta(first.control, last.control) / divisor,
            cpu_us: counter_delta(before.cpu_us, after.cpu_us) / divisor,
        }
    }
}

impl FlowReport {
    pub(crate) fn summary(&self, name: &str) -> String {
        let Self { last_delivery_ms: last, cost, lost, .. } = self;
        let rate = if self.updates_per_second > 0.0 {
            format!(", {:.0} updates/s to all", self.updates_per_second)
        } else {
            String::new()
        };
        format!(
            "{name:15} last delivery p50 {:.2} p99 {:.2} max {:.2} ms{rate}; {lost} lost; per delivery: {:.0} B on the wire, {:.2} writes, {:.2} control, {:.1} µs CPU",
            last.p50, last.p99, last.max, cost.wire_bytes, cost.writes, cost.control, cost.cpu_us
        )
    }
}

pub(crate) async fn idle(cluster: &mut Cluster) -> Result<IdleReport, BenchError> {
    let before = cluster.usage().await?;
    sleep(cluster.args.idle).await;
    let after = cluster.usage().await?;
    let seconds = after.at.duration_since(before.at).as_secs_f64();
    let divisor = seconds * to_f64(cluster.args.nodes);
    Ok(IdleReport {
        wire_bytes: counter_delta(before.wire_bytes, after.wire_bytes) / divisor,
        cpu_ppm: counter_delta(before.cpu_us, after.cpu_us) / divisor,
    })
}

/// Measures updates published one at a time. `idle_bytes` is the background traffic per node per second.
pub(crate) async fn single_updates(
    cluster: &mut Cluster,
    rounds: usize,
    idle_bytes: f64,
    mut next_sender: impl FnMut() -> usize,
) -> Result<FlowReport, BenchError> {
    let mut rng = Rng::from_seed(cluster.args.seed ^ 1);
    let before = cluster.usage().await?;
    let mut first = None;
    for _ in 0..rounds {
        let node = next_sender();
        let update = cluster.publish(node, Stream::unpaced(1, 0)).await?;
        cluster.wait_published(node, LOST_AFTER).await?;
        first.get_or_insert(update);
        sleep(rng.duration(DELAY_RANGE.0, DELAY_RANGE.1)).await;
    }
    // Query only at the end, because a query costs the nodes more CPU than an update.
    let times = cluster.wait_delivered(first.unwrap_or(0), rounds, LOST_AFTER).await?;
    let after = cluster.usage().await?;
    let lost = times.missing();
    let deliveries = rounds * (cluster.alive().len() - 1) - lost;
    Ok(FlowReport {
        updates: rounds,
        lost,
        last_delivery_ms: Latency::from_samples(times.last_deliveries(rounds).map(|(_, ms)| ms).collect()),
        updates_per_second: 0.0,
        cost: Cost::of(before, after, deliveries, idle_bytes * to_f64(cluster.args.nodes)),
    })
}

/// Measures a stream of updates published by node 0.
pub(crate) async fn stream(cluster: &mut Cluster, stream: Stream) -> Result<FlowReport, BenchError> {
    let count = stream.count;
    let before = cluster.usage().await?;
    let first = cluster.publish(0, stream).await?;
    let published = cluster.wait_published(0, PUBLISH_TIMEOUT).await?;
    let times = cluster.wait_delivered(first, published, LOST_AFTER).await?;
    let after = cluster.usage().await?;
    let took_ns = times.last_ns().saturating_sub(times.published_ns(0).unwrap_or(0));
    let lost = times.missing() + (count - published) * cluster.alive().len();
    let deliveries = (count * (cluster.alive().len() - 1)).saturating_sub(lost);
    Ok(FlowReport {
        updates: count,
        lost,
        last_delivery_ms: Latency::from_samples(times.last_deliveries(published).map(|(_, ms)| ms).collect()),
        updates_per_second: to_f64(published) / (ns_to_ms(took_ns) / 1000.0),
        cost: Cost::of(before, after, deliveries, 0.0),
    })
}
