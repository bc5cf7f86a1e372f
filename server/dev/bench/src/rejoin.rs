//! The `newcomer` and `difference` phases: a restarted peer catches up on the whole catalogue or on one file.

use std::time::Duration;

use serde::Serialize;
use shared::wire::frame;
use shared::wire::peer::{MAX_ENTRIES, PeerMessage};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::control::Stream;
use crate::latency::{counter_delta, ns_to_ms, to_f64};
use crate::procfs::now_ns;
use crate::timeouts::{LOST_AFTER, SETTLE_TIME};
use crate::{BenchError, gossip_node};

/// Interval between status requests, each of which costs the peer a few microseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Time and traffic needed for a restarted peer to catch up.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct RejoinReport {
    /// Number of files in the preloaded catalogue.
    pub files: usize,
    /// Number of files that the peer never received.
    pub lost: usize,
    /// Time from starting the join until the peer had caught up.
    pub took_ms: f64,
    /// Loopback bytes during catch-up, including headers.
    pub wire_bytes: f64,
    /// Bytes written to sockets.
    pub bytes: f64,
    /// Encoded size of the entries that the peer was missing.
    pub lacked_bytes: f64,
}

impl RejoinReport {
    pub(crate) fn summary(&self, name: &str) -> String {
        format!(
            "{name:15} {} files: {} lost; fetched {:.0} B of missing entries in {:.0} ms; {:.0} B on the \
             wire ({:.2} times), {:.0} B written to sockets",
            self.files,
            self.lost,
            self.lacked_bytes,
            self.took_ms,
            self.wire_bytes,
            self.wire_bytes / self.lacked_bytes,
            self.bytes
        )
    }
}

/// Measures catch-up after restarting the last process with an empty catalogue.
pub(crate) async fn newcomer(cluster: &mut Cluster) -> Result<RejoinReport, BenchError> {
    let files = cluster.args.files;
    rejoin(cluster, 0, Missing::Files(files)).await
}

/// Measures catch-up after restarting the last process with one update missing.
pub(crate) async fn difference(cluster: &mut Cluster) -> Result<RejoinReport, BenchError> {
    let files = cluster.args.files;
    rejoin(cluster, files, Missing::Update).await
}

/// The entries that the restarted process must fetch.
#[derive(Clone, Copy)]
enum Missing {
    Files(usize),
    Update,
}

async fn rejoin(cluster: &mut Cluster, preloaded: usize, missing: Missing) -> Result<RejoinReport, BenchError> {
    let process = cluster.processes() - 1;
    cluster.kill(process)?;
    sleep(SETTLE_TIME).await;
    let update = cluster.publish(0, Stream::unpaced(1, 0)).await?;
    cluster.wait_published(0, LOST_AFTER).await?;
    cluster.restart(process, preloaded).await?;
    sleep(SETTLE_TIME).await;
    let before = cluster.usage().await?;
    let began = now_ns();
    for node in cluster.nodes_of(process) {
        cluster.join_node(node).await?;
    }
    let (lost, caught_up_at) = match missing {
        Missing::Files(count) => wait_for_files(cluster, process, count).await?,
        Missing::Update => {
            let times = cluster.wait_delivered(update, 1, LOST_AFTER).await?;
            (times.missing(), times.last_ns())
        }
    };
    let after = cluster.usage().await?;
    let missing_count = match missing {
        Missing::Files(count) => count,
        Missing::Update => 1,
    };
    Ok(RejoinReport {
        files: cluster.args.files,
        lost,
        took_ms: ns_to_ms(caught_up_at.saturating_sub(began)),
        wire_bytes: counter_delta(before.wire_bytes, after.wire_bytes),
        bytes: counter_delta(before.written.bytes, after.written.bytes),
        lacked_bytes: to_f64(encoded_size(missing_count, cluster.args.payload)? * cluster.nodes_of(process).len()),
    })
}

/// Waits until a process has received `files` preloaded files, or progress stalls. Returns the number still missing and
/// the time of the last arrival.
async fn wait_for_files(cluster: &mut Cluster, process: usize, files: usize) -> Result<(usize, u64), BenchError> {
    let began = now_ns();
    loop {
        let status = cluster.status_of(process).await?;
        let lost = files.saturating_sub(status.files);
        let stalled = Duration::from_nanos(now_ns().saturating_sub(status.files_at_ns.max(began)));
        if lost == 0 || stalled > LOST_AFTER {
            return Ok((lost, status.files_at_ns));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the encoded size of `files` catalogue entries, packed into full sync messages.
fn encoded_size(files: usize, payload: usize) -> Result<usize, BenchError> {
    let entries: Vec<_> = gossip_node::preloaded(files, payload)?.iter().cloned().collect();
    let pages = entries.chunks(MAX_ENTRIES).map(|page| {
        let page = PeerMessage::State { entries: page.to_vec(), rest: None };
        frame::encode(&page).map(|bytes| bytes.len())
    });
    pages.sum::<Result<usize, _>>().map_err(|error| std::io::Error::other(error).into())
}
