//! `grapevine bench content`: measures the time until every peer has a verified copy of an uploaded file.
//!
//! The server and peers are real processes writing to disk. The same run measures protocol-free baselines for
//! comparison.

use std::io::Write;

use serde::Serialize;
use shared::ids::Version;
use shared::rng::Rng;

use crate::BenchError;
use crate::args::BenchContent;
use crate::content::baseline::Cost;
use crate::content::processes::{Network, Upload};
use crate::latency::{Latency, counter_delta};

mod baseline;
mod processes;

/// An edit changes one in this many bytes of the file.
const EDIT_DIVISOR: usize = 100;
/// Size of each scattered edit in bytes.
const EDIT_BYTES: usize = 4 << 10;
/// File size for the small-file throughput measurement.
const SMALL_FILE_BYTES: usize = 4 << 10;
/// File size for the latency measurement.
const MEDIUM_FILE_BYTES: usize = 1 << 20;

/// Results of the content benchmark, as printed by `--json`.
#[derive(Debug, Serialize)]
pub(crate) struct ContentReport {
    /// Number of downloading peers.
    pub nodes: usize,
    /// Size of the large file.
    pub size_bytes: usize,
    /// Baseline: one local file copy per peer, made in parallel.
    pub floor: Cost,
    /// Baseline: `sendfile` to one receiver per peer, which only hashes and writes the data.
    pub ideal: Cost,
    /// Time from the upload response until the last peer has the file.
    pub grapevine: Cost,
    /// Grapevine's cost divided by that of the local-copy baseline (`floor`).
    pub ratio: Cost,
    /// Grapevine's cost divided by that of the `sendfile` baseline (`ideal`).
    pub ratio_ideal: Cost,
    /// Median duration of the upload request.
    pub upload_seconds: f64,
    pub update: DeltaTransfer,
    pub small_files: Option<SmallFiles>,
    /// Time from the upload response to the last replica for sequential 1 MiB files, in milliseconds.
    pub one_mib: Option<Latency>,
    /// Private memory of the largest process at the end of the run, in KiB.
    pub private_kib: u64,
}

/// Fraction of a file downloaded after each kind of edit, by the peer that downloaded the most.
#[derive(Debug, Default, Serialize)]
#[expect(clippy::struct_field_names, reason = "the field names are part of the JSON output")]
pub(crate) struct DeltaTransfer {
    /// Fraction of the file downloaded after overwriting a contiguous 1% of it.
    pub in_place_moved_share: f64,
    /// Fraction of the file downloaded after overwriting 1% of it in scattered 4 KiB blocks.
    pub scattered_moved_share: f64,
    /// Fraction of the file downloaded after inserting 4 KiB in its middle.
    pub inserted_moved_share: f64,
}

/// Results of uploading many 4 KiB files through the API.
#[derive(Debug, Serialize)]
pub(crate) struct SmallFiles {
    pub count: usize,
    /// Time until every peer had every file.
    pub seconds: f64,
}

/// Runs the content benchmark and prints the results as text or as one JSON object.
///
/// # Errors
/// Fails if a process fails or a file does not reach every peer.
pub async fn run(args: &BenchContent, out: &mut impl Write) -> Result<(), BenchError> {
    let size = usize::try_from(args.size).unwrap_or(usize::MAX);
    let mut network = Network::start(args.nodes).await?;
    let (mut floors, mut ideals, mut ours, mut uploads) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    // Round 0 is a warm-up: on a virtual machine, first-touch page faults cost more than the copy.
    for round in 0..=args.runs {
        let upload =
            Upload::new(network.dir(), &random_bytes(args.seed.wrapping_add(u64::try_from(round).unwrap_or(0)), size))?;
        let (floor, ideal) = baseline::measure(upload.path().to_owned(), network.dir().to_owned(), args.nodes).await?;
        let (cost, upload_time) = network.replicate(&upload).await?;
        if round > 0 {
            floors.push(floor);
            ideals.push(ideal);
            ours.push(cost);
            uploads.push(upload_time.as_secs_f64());
        }
    }
    let (floor, ideal, grapevine) = (Cost::median(&floors), Cost::median(&ideals), Cost::median(&ours));
    let update = measure_edits(&mut network, random_bytes(args.seed, size)).await?;
    let report = ContentReport {
        nodes: args.nodes,
        size_bytes: size,
        ratio: grapevine.ratio_to(&floor),
        ratio_ideal: grapevine.ratio_to(&ideal),
        floor,
        ideal,
        grapevine,
        upload_seconds: baseline::median(uploads),
        update,
        small_files: small_files(&mut network, args).await?,
        one_mib: measure_latency(&mut network, args).await?,
        private_kib: network.private_kib(),
    };
    if args.json {
        writeln!(out, "{}", serde_json::to_string(&report)?)?;
    } else {
        print(&report, out)?;
    }
    Ok(())
}

/// Generates pseudo-random bytes, which cannot be deduplicated.
fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::from_seed(seed);
    let mut bytes = Vec::with_capacity(len.next_multiple_of(8));
    while bytes.len() < len {
        bytes.extend_from_slice(&rng.any().to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

async fn measure_edits(network: &mut Network, mut bytes: Vec<u8>) -> Result<DeltaTransfer, BenchError> {
    let (size, other) = (bytes.len(), random_bytes(u64::MAX, bytes.len() / EDIT_DIVISOR + EDIT_BYTES));
    let file = network.put(None, &Upload::new(network.dir(), &bytes)?).await?;
    let half = size / 2;
    let changed = other.len() - EDIT_BYTES;
    bytes.splice(half..half + changed, other.iter().copied().take(changed));
    let mut shares = vec![network.update(&file, Version(1), &bytes).await?];
    for (block, new) in bytes.chunks_mut(EDIT_BYTES * EDIT_DIVISOR).zip(other.chunks(EDIT_BYTES)) {
        block.iter_mut().zip(new).for_each(|(byte, new)| *byte = !*new);
    }
    shares.push(network.update(&file, Version(2), &bytes).await?);
    bytes.splice(half..half, other.iter().rev().copied().take(EDIT_BYTES));
    shares.push(network.update(&file, Version(3), &bytes).await?);
    let share =
        |at: usize| shares.get(at).map_or(0.0, |moved: &u64| counter_delta(0, *moved) / crate::latency::to_f64(size));
    Ok(DeltaTransfer {
        in_place_moved_share: share(0),
        scattered_moved_share: share(1),
        inserted_moved_share: share(2),
    })
}

async fn small_files(network: &mut Network, args: &BenchContent) -> Result<Option<SmallFiles>, BenchError> {
    let count = args.small_files;
    if count == 0 {
        return Ok(None);
    }
    let files = (0..count).map(|n| random_bytes(u64::try_from(n).unwrap_or(0), SMALL_FILE_BYTES)).collect();
    let seconds = network.replicate_many(files).await?.as_secs_f64();
    Ok(Some(SmallFiles { count, seconds }))
}

async fn measure_latency(network: &mut Network, args: &BenchContent) -> Result<Option<Latency>, BenchError> {
    let mut times = Vec::new();
    for round in 0..args.rounds {
        let upload =
            Upload::new(network.dir(), &random_bytes(u64::try_from(round).unwrap_or(0) | 1 << 40, MEDIUM_FILE_BYTES))?;
        let (cost, _) = network.replicate(&upload).await?;
        times.push(cost.wall * 1000.0);
    }
    Ok((!times.is_empty()).then(|| Latency::from_samples(times)))
}

fn print(report: &ContentReport, out: &mut impl Write) -> Result<(), BenchError> {
    let ContentReport { nodes, size_bytes, floor, ideal, grapevine, ratio, ratio_ideal, update, .. } = report;
    writeln!(out, "{size_bytes} bytes to {nodes} peers, one process each")?;
    for (name, cost) in [("floor", floor), ("ideal", ideal), ("grapevine", grapevine)] {
        writeln!(out, "{name:<12} {:.3} s, CPU {:.3} s", cost.wall, cost.cpu)?;
    }
    writeln!(
        out,
        "{:<12} {:.2}, CPU {:.2}; vs floor {:.2}, {:.2}",
        "vs ideal", ratio_ideal.wall, ratio_ideal.cpu, ratio.wall, ratio.cpu
    )?;
    writeln!(out, "{:<12} completed in {:.3} s", "upload", report.upload_seconds)?;
    let DeltaTransfer { in_place_moved_share, scattered_moved_share, inserted_moved_share } = update;
    let shares = [in_place_moved_share, scattered_moved_share, inserted_moved_share].map(|share| share * 100.0);
    writeln!(
        out,
        "{:<12} transfers {:.2} % in place, {:.2} % scattered, {:.3} % inserted",
        "update", shares[0], shares[1], shares[2]
    )?;
    if let Some(SmallFiles { count, seconds }) = report.small_files {
        writeln!(out, "{:<12} {count} of 4 KiB in {seconds:.3} s", "small files")?;
    }
    if let Some(Latency { p50, p99, .. }) = report.one_mib {
        writeln!(out, "{:<12} p50 {p50:.1} ms, p99 {p99:.1} ms", "1 MiB")?;
    }
    Ok(writeln!(out, "{:<12} {} KiB private in the largest process", "memory", report.private_kib)?)
}
