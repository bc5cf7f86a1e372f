//! The `split` phase: partitions the network into two halves that both keep publishing.
//!
//! nftables rules drop existing and new connections between the halves, identifying the upper half by its group ID. A
//! connection is marked only when its initiator sends a packet, so data from the accepting side can leak through until
//! then.
//!
//! The rules affect the whole network namespace, so this phase requires one that contains only loopback.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Serialize;
use tokio::time::sleep;

use crate::BenchError;
use crate::cluster::{Cluster, UPPER_HALF_GID};
use crate::control::Stream;
use crate::latency::{Latency, ns_to_ms};
use crate::procfs::now_ns;
use crate::timeouts::{LOST_AFTER, SETTLE_TIME, ceil_seconds};

/// Family and name of the nftables table.
const TABLE: &str = "inet grapevine_bench";
/// Updates published per second by each half.
const RATE: usize = 2;
/// How long to publish before the partition and after it heals.
const MARGINS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(20));

/// Results of the `split` (network partition) phase.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct SplitReport {
    /// Duration of the partition.
    pub seconds: f64,
    /// Number of missing deliveries.
    pub lost: usize,
    /// Deliveries that crossed the partition before the firewall had marked their connection.
    pub leaked: usize,
    /// Time for an update to reach the last node of its own half during the partition.
    pub meanwhile_ms: Latency,
    /// Time from healing until every node had the updates published during the partition.
    pub merged_after_ms: f64,
    /// Time from healing until latency stayed within 100 ms.
    pub slow_until_ms: f64,
}

impl SplitReport {
    pub(crate) fn summary(&self) -> String {
        format!(
            "split           for {:.0} s: {} lost, {} leaked; last delivery within each half p50 {:.2} max {:.2} ms; converged {:.0} ms after healing; slower than 100 ms until {:.0} ms",
            self.seconds,
            self.lost,
            self.leaked,
            self.meanwhile_ms.p50,
            self.meanwhile_ms.max,
            self.merged_after_ms,
            self.slow_until_ms
        )
    }
}

pub(crate) fn update_count(split: Duration) -> usize {
    2 * updates_per_half(split)
}

fn updates_per_half(split: Duration) -> usize {
    RATE * ceil_seconds(MARGINS.0 + split + MARGINS.1)
}

/// Checks that the network can be partitioned safely.
///
/// # Errors
/// Fails if the namespace has an interface other than loopback, or `nft` fails.
pub(crate) fn check() -> Result<(), BenchError> {
    let devices = fs::read_to_string("/proc/self/net/dev")?;
    if devices.lines().filter_map(|line| line.split_once(':')).any(|(name, _)| name.trim() != "lo") {
        return Err(BenchError::Uncut(
            "this network namespace has non-loopback interfaces; run with: unshare -n sh -c \"ip link set lo up; ...\""
                .to_owned(),
        ));
    }
    nft("list tables")
}

pub(crate) async fn run(cluster: &mut Cluster) -> Result<SplitReport, BenchError> {
    let split = cluster.args.split;
    let count = updates_per_half(split);
    let upper = cluster.nodes_of(cluster.processes() / 2).first().copied().unwrap_or(0);
    let first = cluster.publish(0, Stream::paced(count, RATE)).await?;
    cluster.publish(upper, Stream::paced(count, RATE)).await?;
    sleep(MARGINS.0).await;
    let (lower_addrs, upper_addrs) = cluster.addrs().split_at_checked(upper).unwrap_or_default();
    nft(&rules(lower_addrs, upper_addrs))?;
    let partitioned_at = now_ns();
    sleep(split).await;
    let healed_at = now_ns();
    nft(&format!("delete table {TABLE}"))?;
    for node in [0, upper] {
        cluster.wait_published(node, 4 * (MARGINS.1 + SETTLE_TIME)).await?;
    }
    let times = cluster.wait_delivered(first, 2 * count, LOST_AFTER).await?;
    let (mut latencies, mut arrivals) = (Vec::new(), Vec::new());
    for (updates, own) in [(0..count, 0..upper), (count..2 * count, upper..cluster.args.nodes)] {
        let (same_half, other_half) =
            (times.filter_nodes(|node| own.contains(&node)), times.filter_nodes(|node| !own.contains(&node)));
        for update in updates {
            if let Some(at) = same_half.published_ns(update).filter(|at| (partitioned_at..healed_at).contains(at)) {
                latencies.extend(same_half.last_delivery_ns(update, at).map(ns_to_ms));
                arrivals.extend(other_half.for_update(update).filter(|time| *time > 0));
            }
        }
    }
    let merged_at = arrivals.iter().copied().max().unwrap_or(healed_at);
    Ok(SplitReport {
        seconds: split.as_secs_f64(),
        lost: times.missing(),
        leaked: arrivals.iter().filter(|time| **time < healed_at).count(),
        meanwhile_ms: Latency::from_samples(latencies),
        merged_after_ms: ns_to_ms(merged_at.saturating_sub(healed_at)),
        slow_until_ms: times.slow_until_ms(2 * count, healed_at),
    })
}

/// Builds nftables rules that drop traffic in both directions on connections between the halves.
fn rules(lower: &[SocketAddr], upper: &[SocketAddr]) -> String {
    let ports = |addrs: &[SocketAddr]| addrs.iter().map(|addr| addr.port().to_string()).collect::<Vec<_>>().join(", ");
    format!(
        "table {TABLE} {{
            chain output {{
                type filter hook output priority 0
                meta skgid {UPPER_HALF_GID} tcp dport {{ {} }} ct mark set 1
                meta skgid != {UPPER_HALF_GID} tcp dport {{ {} }} ct mark set 1
                ct mark 1 drop
            }}
        }}",
        ports(lower),
        ports(upper)
    )
}

fn nft(commands: &str) -> Result<(), BenchError> {
    let output = Command::new("nft").arg(commands).stdin(Stdio::null()).output();
    let output = output.map_err(|error| BenchError::Uncut(format!("nft: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(BenchError::Uncut(format!("nft: {}", stderr.lines().next().unwrap_or("failed"))))
}
