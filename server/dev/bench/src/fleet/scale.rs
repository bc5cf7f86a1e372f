//! Measures the server's idle cost, response time and recovery with many files and simulated machines.

use std::sync::Arc;
use std::time::Instant;

use serde::Serialize;
use shared::wire::rest::FileOut;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::args::BenchFleet;
use crate::fleet::server::{Server, is_up_to_date};
use crate::fleet::simulated::{Catalogue, Machine};
use crate::latency::{Latency, counter_delta, to_f64};
use crate::{BenchError, procfs};

/// Ratio between the two fleet sizes.
const SIZE_RATIO: usize = 10;
/// Number of neighbours that each machine reports.
const NEIGHBOURS: usize = 5;

#[derive(Debug, Serialize)]
pub(super) struct ScaleReport {
    machines: usize,
    files: usize,
    /// CPU time of the idle server, as a percentage of one core.
    idle_cpu_percent: f64,
    /// Resident memory of the idle server.
    resident_kib: u64,
    /// Idle loopback traffic per machine, in both directions, including TLS, TCP and IP headers.
    idle_bytes_per_second: f64,
    /// Time to request, receive and decode one file's rollout.
    rollout_ms: Latency,
    /// Time to request and receive `/metrics`.
    metrics_ms: Latency,
    /// Number of series in `/metrics`.
    metrics_series: usize,
    /// Time until every machine has reported again after a server crash.
    restart_seconds: f64,
}

impl ScaleReport {
    pub(super) fn summary(&self) -> String {
        let Self { machines, files, idle_cpu_percent, resident_kib, idle_bytes_per_second, rollout_ms, .. } = self;
        format!(
            "--- {machines} simulated machines, {files} files ---\n\
             idle server  {idle_cpu_percent:.2} % of a core, {resident_kib} KiB resident\n\
             idle traffic {idle_bytes_per_second:.1} B/s per machine\n\
             /rollout     {rollout_ms}\n\
             /metrics     {}, {} series\n\
             restart      roster correct after {:.2} s",
            self.metrics_ms, self.metrics_series, self.restart_seconds
        )
    }
}

pub(super) async fn run(args: &BenchFleet) -> Result<Vec<ScaleReport>, BenchError> {
    let mut server = Server::start(true).await?;
    let mut files = server.upload_many(args.files.saturating_sub(1)).await?;
    let newest = server.rest.upload(None, "newest".into()).await?;
    files.push(newest.clone());
    let catalogue = Arc::new(Catalogue::new(&files)?);

    let (mut running, mut ids, mut reports) = (JoinSet::new(), Vec::new(), Vec::new());
    for size in [args.machines.div_ceil(SIZE_RATIO), args.machines] {
        for name in (ids.len()..size).map(|number| format!("machine-{number}")) {
            let neighbours = ids.iter().rev().take(NEIGHBOURS).copied().collect();
            let machine = Machine::new(&server.enrol(&name).await?, name, neighbours, Vec::new())?;
            ids.push(machine.id());
            running.spawn(machine.run(server.peer_addr.into(), Arc::clone(&catalogue)));
        }
        reports.push(measure(&mut server, &newest, size, args).await?);
    }
    Ok(reports)
}

async fn measure(
    server: &mut Server,
    file: &FileOut,
    machines: usize,
    args: &BenchFleet,
) -> Result<ScaleReport, BenchError> {
    server.wait_for("all simulated machines to report", file, machines, is_up_to_date).await?;
    sleep(args.rest).await;
    let (started, cpu_us, bytes) = (Instant::now(), procfs::process_cpu_us(server.pid()), procfs::loopback_bytes());
    sleep(args.idle).await;
    let seconds = started.elapsed().as_secs_f64();
    let idle_cpu_percent = counter_delta(cpu_us, procfs::process_cpu_us(server.pid())) / 1e4 / seconds;
    let idle_bytes_per_second = counter_delta(bytes, procfs::loopback_bytes()) / seconds / to_f64(machines);
    let resident_kib = procfs::memory(server.pid()).resident;

    let mut times = Vec::new();
    for _ in 0..args.rounds {
        let started = Instant::now();
        server.rollout(file).await?;
        times.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    let (mut scrapes, mut metrics_series) = (Vec::new(), 0);
    for _ in 0..args.rounds {
        let started = Instant::now();
        let text = server.rest.text("/metrics").await?;
        scrapes.push(started.elapsed().as_secs_f64() * 1000.0);
        metrics_series = text.lines().filter(|line| !line.starts_with('#')).count();
    }
    server.kill().await?;
    Ok(ScaleReport {
        machines,
        files: args.files,
        idle_cpu_percent,
        resident_kib,
        idle_bytes_per_second,
        rollout_ms: Latency::from_samples(times),
        metrics_ms: Latency::from_samples(scrapes),
        metrics_series,
        restart_seconds: server.restart(file, machines).await?,
    })
}
