//! `grapevine bench fleet`: measures status reporting to a server process in a TLS cluster, first from peer processes
//! and then from many simulated machines.

use std::io::Write;

use serde::Serialize;

use crate::BenchError;
use crate::args::BenchFleet;
use crate::fleet::peers::PeersReport;
use crate::fleet::releases::ReleasesReport;
use crate::fleet::rollout::StagesReport;
use crate::fleet::scale::ScaleReport;

mod peers;
mod releases;
mod rollout;
mod scale;
pub(crate) mod server;
mod simulated;

/// Results of the fleet benchmark, as printed by `--json`.
#[derive(Debug, Serialize)]
struct FleetReport {
    processes: Option<PeersReport>,
    /// One entry for each fleet size.
    simulated: Vec<ScaleReport>,
    staged: Option<StagesReport>,
    configuration: Option<StagesReport>,
    releases: Option<ReleasesReport>,
}

/// Runs the fleet benchmark and prints the results as text or as one JSON object.
///
/// # Errors
/// Fails if a process fails or the server never reports the expected status.
pub async fn run(args: &BenchFleet, out: &mut impl Write) -> Result<(), BenchError> {
    let mut print = |text: String| {
        if args.json { Ok(()) } else { writeln!(out, "{text}").and_then(|()| out.flush()) }
    };
    let processes = if args.nodes > 0 { Some(peers::run(args).await?) } else { None };
    processes.iter().map(PeersReport::summary).try_for_each(&mut print)?;
    let simulated = if args.machines > 0 { scale::run(args).await? } else { Vec::new() };
    simulated.iter().map(ScaleReport::summary).try_for_each(&mut print)?;
    let staged = if args.machines > 0 { Some(rollout::run(args, false).await?) } else { None };
    let configuration = if args.machines > 0 { Some(rollout::run(args, true).await?) } else { None };
    staged.iter().chain(&configuration).map(StagesReport::summary).try_for_each(&mut print)?;
    let releases = if args.machines > 0 { Some(releases::run(args).await?) } else { None };
    releases.iter().map(ReleasesReport::summary).try_for_each(print)?;
    if args.json {
        writeln!(
            out,
            "{}",
            serde_json::to_string(&FleetReport { processes, simulated, staged, configuration, releases })?
        )?;
    }
    Ok(())
}
