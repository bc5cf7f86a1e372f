//! `grapevine bench signatures`: measures the same cluster without and with required signatures.

use std::io::Write;
use std::time::Instant;

use grapevine_base::log_lines::LISTENING;
use grapevine_control::wire::delivery::DeliveryOut;
use serde::Serialize;
use shared::ids::Version;
use shared::wire::rest::TopologyOut;
use tokio::process::Child;
use tokio::time::sleep;

use crate::args::BenchSignatures;
use crate::fleet::server::{POLL_INTERVAL, Server, is_up_to_date};
use crate::latency::{Latency, counter_delta};
use crate::timeouts::STALL_TIMEOUT;
use crate::{BenchError, process, procfs};

/// Results of the benchmark, as printed by `--json`.
#[derive(Debug, Serialize)]
struct SignaturesReport {
    unsigned: Costs,
    signed: Costs,
}

#[derive(Debug, Serialize)]
struct Costs {
    /// Time from the start of an upload until every peer has reported it as stored.
    update_ms: Latency,
    /// Time until a new peer has the whole catalogue. It downloads no content.
    catch_up_seconds: f64,
    /// The new peer's CPU time, including writing the catalogue to disk.
    catch_up_cpu_seconds: f64,
}

/// Runs the benchmark and prints the results as text or as one JSON object.
///
/// # Errors
/// Fails if a process fails or a peer stops making progress.
pub async fn run(args: &BenchSignatures, out: &mut impl Write) -> Result<(), BenchError> {
    let report = SignaturesReport { unsigned: measure(args, false).await?, signed: measure(args, true).await? };
    if args.json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&report)?)?);
    }
    for (policy, costs) in [("unsigned", report.unsigned), ("signed", report.signed)] {
        let Costs { update_ms, catch_up_seconds, catch_up_cpu_seconds } = costs;
        writeln!(out, "--- {policy} ---\none update to {} peers  {update_ms}", args.nodes)?;
        writeln!(out, "catch-up on {} files  {catch_up_seconds:.2} s, CPU {catch_up_cpu_seconds:.2} s", args.files)?;
    }
    Ok(())
}

async fn measure(args: &BenchSignatures, is_signed: bool) -> Result<Costs, BenchError> {
    let update_ms = time_updates(&Server::start(is_signed).await?, args).await?;
    let server = Server::start(is_signed).await?;
    server.upload_many(args.files).await?;
    // The first peer waits for the outbox to drain, so that the second one fetches everything by anti-entropy.
    catch_up(&server, "first", args.files).await?;
    let started = Instant::now();
    let newcomer = catch_up(&server, "newcomer", args.files).await?;
    let catch_up_seconds = started.elapsed().as_secs_f64();
    let catch_up_cpu_seconds = counter_delta(0, cpu_us_when_idle(&newcomer).await) / 1e6;
    Ok(Costs { update_ms, catch_up_seconds, catch_up_cpu_seconds })
}

async fn time_updates(server: &Server, args: &BenchSignatures) -> Result<Latency, BenchError> {
    let mut peers = Vec::new();
    for node in 0..args.nodes {
        peers.push(start_peer(server, &format!("peer-{node}"), "all").await?);
    }
    let mut file = server.rest.upload(None, "0".into()).await?;
    server.wait_for("all peers to finish", &file, args.nodes, is_up_to_date).await?;
    let mut times = Vec::new();
    for _ in 0..args.rounds {
        let started = Instant::now();
        file = server.rest.upload(Some((&file.id, Version(file.version))), file.version.to_string().into()).await?;
        let rollout: DeliveryOut = server.rest.get(&format!("/files/{}/rollout?wait=20s", file.id)).await?;
        if !rollout.complete {
            return Err(BenchError::NotHeld);
        }
        times.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(Latency::from_samples(times))
}

/// Starts a peer and waits until it reports `files` catalogue entries.
async fn catch_up(server: &Server, name: &str, files: usize) -> Result<Child, BenchError> {
    let peer = start_peer(server, name, "none").await?;
    let (mut known, mut progressed_at) = (0, Instant::now());
    while known < files {
        sleep(POLL_INTERVAL).await;
        let TopologyOut { peers, .. } = server.rest.get("/topology").await?;
        let reported = peers.iter().find(|peer| peer.name.as_deref() == Some(name)).and_then(|peer| peer.files);
        match reported.and_then(|files| usize::try_from(files).ok()).filter(|reported| *reported > known) {
            Some(reported) => (known, progressed_at) = (reported, Instant::now()),
            None if progressed_at.elapsed() > STALL_TIMEOUT => return Err(BenchError::TimedOut("a peer to catch up")),
            None => {}
        }
    }
    Ok(peer)
}

/// Returns a process's CPU time once it has stopped growing.
async fn cpu_us_when_idle(process: &Child) -> u64 {
    let mut previous = None;
    loop {
        let cpu_us = procfs::process_cpu_us(process.id().unwrap_or_default());
        if previous.replace(cpu_us) == Some(cpu_us) {
            return cpu_us;
        }
        sleep(10 * POLL_INTERVAL).await;
    }
}

async fn start_peer(server: &Server, name: &str, content: &str) -> Result<Child, BenchError> {
    let args = ["peer", "--port", "0", "--machine-name", name, "--content", content];
    let (peer, _, log) = process::start(&args, &server.enrol(name).await?, [LISTENING]).await?;
    server.readers.spawn(process::discard(log));
    Ok(peer)
}
