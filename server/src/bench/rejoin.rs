//! The `newcomer` and `difference` phases: a restarted peer catches up on the whole catalogue or on one file.

use std::time::Duration;

use serde::Serialize;
use shared::wire::frame;
use shared::wire::peer::{MAX_ENTRIES, PeerMessage};
use tokio::time::sleep;

use crate::bench::cluster::Cluster;
use crate::bench::control::Stream;
use crate::bench::latency::{between, float, ns};
use crate::bench::limits::{LOST_AFTER, SETTLE};
use crate::bench::procfs::now_ns;
use crate::bench::{BenchError, overlay};

/// Interval between status requests, each of which costs the peer a few microseconds.
const ASK_EVERY: Duration = Duration::from_millis(20);

/// Time and traffic needed for a restarted peer to catch up.
#[derive(Debug, Clone, Serialize)]
pub struct Rejoin {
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

impl Rejoin {
    pub(super) fn line(&self, name: &str) -> String {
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
pub(super) async fn newcomer(cluster: &mut Cluster) -> Result<Rejoin, BenchError> {
    let files = cluster.order.files;
    rejoin(cluster, 0, Lacking::Files(files)).await
}

/// Measures catch-up after restarting the last process with one update missing.
pub(super) async fn difference(cluster: &mut Cluster) -> Result<Rejoin, BenchError> {
    let files = cluster.order.files;
    rejoin(cluster, files, Lacking::Update).await
}

/// The entries that the restarted process must fetch.
#[derive(Clone, Copy)]
enum Lacking {
    Files(usize),
    Update,
}

async fn rejoin(cluster: &mut Cluster, knows: usize, lacking: Lacking) -> Result<Rejoin, BenchError> {
    let process = cluster.processes() - 1;
    cluster.kill(process)?;
    sleep(SETTLE).await;
    let update = cluster.publish(0, Stream::quick(1, 0)).await?;
    cluster.published(0, LOST_AFTER).await?;
    cluster.restart(process, knows).await?;
    sleep(SETTLE).await;
    let before = cluster.usage().await?;
    let began = now_ns();
    for node in cluster.nodes_of(process) {
        cluster.join_node(node).await?;
    }
    let (lost, had_all_at) = match lacking {
        Lacking::Files(count) => until_it_has(cluster, process, count).await?,
        Lacking::Update => {
            let times = cluster.settle(update, 1, LOST_AFTER).await?;
            (times.missing(), times.last_ns())
        }
    };
    let after = cluster.usage().await?;
    let lacked = match lacking {
        Lacking::Files(count) => count,
        Lacking::Update => 1,
    };
    Ok(Rejoin {
        files: cluster.order.files,
        lost,
        took_ms: ns(had_all_at.saturating_sub(began)),
        wire_bytes: between(before.wire_bytes, after.wire_bytes),
        bytes: between(before.written.bytes, after.written.bytes),
        lacked_bytes: float(bytes_of(lacked, cluster.order.payload)? * cluster.nodes_of(process).len()),
    })
}

/// Waits until a process has received `files` preloaded files, or progress stalls. Returns the number still missing and
/// the time of the last arrival.
async fn until_it_has(cluster: &mut Cluster, process: usize, files: usize) -> Result<(usize, u64), BenchError> {
    let began = now_ns();
    loop {
        let status = cluster.status_of(process).await?;
        let lost = files.saturating_sub(status.files);
        let silent = Duration::from_nanos(now_ns().saturating_sub(status.files_at_ns.max(began)));
        if lost == 0 || silent > LOST_AFTER {
            return Ok((lost, status.files_at_ns));
        }
        sleep(ASK_EVERY).await;
    }
}

/// Returns the encoded size of `files` catalogue entries, sent in full pages.
fn bytes_of(files: usize, payload: usize) -> Result<usize, BenchError> {
    let entries: Vec<_> = overlay::kept(files, payload)?.iter().cloned().collect();
    let pages = entries.chunks(MAX_ENTRIES).map(|page| {
        let page = PeerMessage::State { entries: page.to_vec(), rest: None };
        frame::encode(&page).map(|bytes| bytes.len())
    });
    pages.sum::<Result<usize, _>>().map_err(|error| std::io::Error::other(error).into())
}
