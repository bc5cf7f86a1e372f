//! Owns the multi-process benchmarks of `grapevine bench`.
//!
//! 1. [`args`] selects a benchmark, and `cluster` or `process` starts its processes.
//! 2. `phases` drives each [`child`] and collects its measurements.
//! 3. [`report`] prints them.
//!
//! `grapevine bench gossip` measures the overlay over real TCP, by default with one process per node, and a plain TCP
//! tree as a baseline in the same run. Compare the ratios: absolute times depend mostly on the machine. See [`content`]
//! and [`fleet`] for the other benchmarks.

use std::io::{self, Write};

use futures_util::future::LocalBoxFuture;
use serde::Serialize;

use crate::args::{BenchGossip, Phase, System};
use crate::cluster::Cluster;
use crate::report::GossipReport;

pub mod args;
mod arrivals;
mod baseline_tree;
pub mod child;
mod cluster;
pub mod content;
mod control;
mod cpu_load;
mod delivery_stats;
pub mod fleet;
mod gossip_node;
pub mod kill;
mod latency;
pub mod partition;
pub mod pause;
mod phases;
mod process;
mod procfs;
pub mod rejoin;
pub mod report;
mod rest;
pub mod signatures;
mod steady_state;
mod timeouts;
mod update_ids;
pub mod versions;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("benchmark I/O failed")]
    Io(#[from] io::Error),
    #[error("failed to encode or decode benchmark JSON")]
    Json(#[from] serde_json::Error),
    #[error("failed to start a peer")]
    Peer(#[from] grapevine_p2p::peer::PeerError),
    #[error("the process of node {0} exited unexpectedly")]
    Ended(usize),
    #[error("timed out waiting for the process of node {0}")]
    Silent(usize),
    #[error("the process of node {node} failed: {reason}")]
    Failed {
        /// The first node that the process hosts.
        node: usize,
        reason: String,
    },
    #[error("node {0} does not exist")]
    NoSuchNode(usize),
    #[error("failed to partition the network: {0}")]
    Uncut(String),
    #[error("failed to replicate a file to every peer")]
    NotHeld,
    #[error("the server rejected a request: {0}")]
    Refused(String),
    #[error("timed out waiting for every node to find a neighbour")]
    NeverJoined,
    #[error("failed to start `grapevine {command}`; its last log line was: {last_line}")]
    Startup { command: String, last_line: String },
    #[error("a request to the server failed")]
    Http(#[from] reqwest::Error),
    #[error("failed to set up the cluster")]
    Cluster(#[from] grapevine_net::pki::ClusterError),
    #[error("timed out waiting for {0}")]
    TimedOut(&'static str),
}

/// Results for Grapevine and the baseline, as printed by `--json`.
#[derive(Debug, Serialize)]
struct Comparison {
    pub nodes: usize,
    pub procs: usize,
    /// Size of an update in bytes.
    pub payload: usize,
    /// Results for the plain TCP tree, if any selected phase has a baseline.
    pub baseline: Option<GossipReport>,
    pub grapevine: GossipReport,
    pub ratio: Ratio,
}

/// Grapevine's results divided by the baseline's, where both were measured.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Ratio {
    /// Ratio of median last-delivery latency with one sender. Lower is better.
    pub last_delivery_p50: Option<f64>,
    /// Ratio of burst throughput. Higher is better.
    pub saturation: Option<f64>,
    /// Ratio of CPU time per delivery in a burst. Lower is better.
    pub cpu_per_delivery: Option<f64>,
}

impl Ratio {
    fn of(ours: &GossipReport, baseline: &GossipReport) -> Self {
        let single = ours.one_sender.as_ref().zip(baseline.one_sender.as_ref());
        let burst = ours.burst.as_ref().zip(baseline.burst.as_ref());
        Self {
            last_delivery_p50: single.map(|(ours, baseline)| ours.last_delivery_ms.p50 / baseline.last_delivery_ms.p50),
            saturation: burst.map(|(ours, baseline)| ours.updates_per_second / baseline.updates_per_second),
            cpu_per_delivery: burst.map(|(ours, baseline)| ours.cost.cpu_us / baseline.cost.cpu_us),
        }
    }

    fn summary(&self) -> String {
        let [last, saturation, cpu] = [self.last_delivery_p50, self.saturation, self.cpu_per_delivery]
            .map(|ratio| ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}")));
        format!(
            "ratio           last delivery p50 {last}, updates/s in a burst {saturation}, CPU per delivery in a burst {cpu}"
        )
    }
}

/// Runs any benchmark. The box makes this crate compile it, in parallel with the others, instead of the caller.
pub fn start(command: args::Bench, mut out: &mut dyn std::io::Write) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move {
        match command {
            args::Bench::Gossip(args) => run(&args, &mut out).await?,
            args::Bench::Content(args) => content::run(&args, &mut out).await?,
            args::Bench::Fleet(args) => fleet::run(&args, &mut out).await?,
            args::Bench::Signatures(args) => signatures::run(&args, &mut out).await?,
            args::Bench::Child(charge) => child::run(charge).await?,
        }
        Ok(())
    })
}

/// Runs the gossip benchmark and prints the results as text or as one JSON object.
///
/// # Errors
/// Fails if a phase cannot complete or writing to `out` fails.
pub async fn run(args: &BenchGossip, out: &mut impl Write) -> Result<(), BenchError> {
    if args.phases.contains(&Phase::Split) {
        partition::check()?;
    }
    let mut print = |line: String| {
        if args.json { Ok(()) } else { writeln!(out, "{line}").and_then(|()| out.flush()) }
    };
    let (nodes, procs, payload) = (args.nodes, args.processes(), args.payload);
    print(format!("{nodes} nodes in {procs} processes, updates of {payload} bytes"))?;
    print(phases::load())?;
    let baseline = if args.phases.iter().any(|phase| phase.has_baseline()) {
        print("--- baseline: a bare TCP tree of fan-out 4, no protocol ---".to_owned())?;
        Some(measure(System::Tree, args, &mut print).await?)
    } else {
        None
    };
    print("--- grapevine ---".to_owned())?;
    let grapevine = measure(System::Grapevine, args, &mut print).await?;
    print(phases::load())?;
    let ratio = baseline.as_ref().map_or_default(|baseline| Ratio::of(&grapevine, baseline));
    if baseline.is_some() {
        print(ratio.summary())?;
    }
    if args.json {
        let comparison = Comparison { nodes, procs, payload, baseline, grapevine, ratio };
        writeln!(out, "{}", serde_json::to_string(&comparison)?)?;
    }
    Ok(())
}

/// Prints a line of the report. An error aborts the benchmark.
type PrintLine<'a> = dyn FnMut(String) -> io::Result<()> + 'a;

async fn measure(system: System, args: &BenchGossip, print: &mut PrintLine<'_>) -> Result<GossipReport, BenchError> {
    let mut cluster = Cluster::start(system, args, phases::update_count(args)).await?;
    phases::run(&mut cluster, system, print).await
}
