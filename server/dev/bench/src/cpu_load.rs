//! The `busy` phase: checks that CPU saturation causes no false suspicions, then measures how quickly the failure
//! detector notices a paused process.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::Signal;
use serde::Serialize;
use shared::rng::Rng;
use tokio::time::{Instant, sleep};

use crate::BenchError;
use crate::cluster::Cluster;
use crate::control::Stream;
use crate::latency::Latency;
use crate::procfs::now_ns;
use crate::timeouts::{LOST_AFTER, SETTLE_TIME, ceil_seconds};

/// Busy-loop threads per core.
const SPINNERS_PER_CORE: usize = 2;
/// Updates published per second.
const RATE: usize = 5;
/// Number of processes paused, one at a time, after the CPU load ends.
const PAUSE_COUNT: usize = 5;
/// Maximum wait for a paused process to be suspected.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Results of the `busy` phase, which saturates all cores.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct BusyReport {
    pub seconds: f64,
    /// Number of false suspicions under load.
    pub suspected: u64,
    /// Neighbours lost under load, by reason.
    pub neighbours_lost: BTreeMap<String, u64>,
    /// Number of missing deliveries.
    pub lost: usize,
    /// Time from publishing an update until the last node receives it.
    pub last_delivery_ms: Latency,
    /// Time from pausing a process until a peer suspects it, measured after the load ends.
    pub stopped_suspected_after_ms: Latency,
}

impl BusyReport {
    pub(crate) fn summary(&self) -> String {
        let (last, detection) = (self.last_delivery_ms, self.stopped_suspected_after_ms);
        format!(
            "busy            for {:.0} s: {} suspected, neighbours lost: {:?}; {} lost; last delivery p50 {:.2} p99 {:.2} max {:.2} ms; time to suspect a paused process p50 {:.0} max {:.0} ms",
            self.seconds,
            self.suspected,
            self.neighbours_lost,
            self.lost,
            last.p50,
            last.p99,
            last.max,
            detection.p50,
            detection.max
        )
    }
}

pub(crate) fn update_count(busy: Duration) -> usize {
    RATE * ceil_seconds(busy)
}

pub(crate) async fn run(cluster: &mut Cluster) -> Result<BusyReport, BenchError> {
    let busy = cluster.args.busy;
    let count = update_count(busy);
    let before = cluster.status(None).await?;
    let spinners = Spinners::start();
    let first = cluster.publish(0, Stream::paced(count, RATE)).await?;
    sleep(busy).await;
    cluster.wait_published(0, 2 * LOST_AFTER).await?;
    let times = cluster.wait_delivered(first, count, LOST_AFTER).await?;
    drop(spinners);
    let after = cluster.status(None).await?;
    let increase = |reason: &String, count: u64| count - before.lost.get(reason).copied().unwrap_or(0);
    let lost = after.lost.into_iter().map(|(reason, count)| (increase(&reason, count), reason));
    Ok(BusyReport {
        seconds: busy.as_secs_f64(),
        suspected: after.suspected - before.suspected,
        neighbours_lost: lost.filter(|(count, _)| *count > 0).map(|(count, reason)| (reason, count)).collect(),
        lost: times.missing(),
        last_delivery_ms: Latency::from_samples(times.last_deliveries(count).map(|(_, ms)| ms).collect()),
        stopped_suspected_after_ms: measure_detection(cluster).await?,
    })
}

/// Pauses random processes one at a time and measures how long each takes to be suspected.
async fn measure_detection(cluster: &mut Cluster) -> Result<Latency, BenchError> {
    let mut rng = Rng::from_seed(cluster.args.seed);
    let mut detection = Vec::new();
    for victim in rng.sample((1..cluster.processes()).collect(), PAUSE_COUNT) {
        sleep(SETTLE_TIME).await;
        cluster.signal(victim, Signal::STOP)?;
        let (stopped_at, began) = (now_ns(), Instant::now());
        let mut suspected_at = 0;
        while suspected_at < stopped_at && began.elapsed() < DETECTION_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            suspected_at = cluster.status(Some(victim)).await?.suspected_at_ns;
        }
        let after =
            if suspected_at < stopped_at { began.elapsed() } else { Duration::from_nanos(suspected_at - stopped_at) };
        detection.push(after.as_secs_f64() * 1000.0);
        cluster.signal(victim, Signal::CONT)?;
    }
    Ok(Latency::from_samples(detection))
}

/// Threads that keep all cores busy until this is dropped.
pub(crate) struct Spinners {
    done: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Spinners {
    pub(crate) fn start() -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let done = Arc::new(AtomicBool::new(false));
        let spin = |done: Arc<AtomicBool>| {
            thread::spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        };
        let threads = (0..cores * SPINNERS_PER_CORE).map(|_| spin(done.clone())).collect();
        Self { done, threads }
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A busy loop cannot panic.
            drop(thread.join());
        }
    }
}
