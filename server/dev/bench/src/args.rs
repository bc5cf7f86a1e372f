//! The flags of `grapevine bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use grapevine_base::flag_values::{count, seconds, size, size_in};

/// Subcommands of `grapevine bench`.
#[derive(Debug, Clone, Subcommand)]
pub enum Bench {
    /// Measure gossip latency, throughput and fault recovery over loopback TCP.
    ///
    /// Runs one process per peer by default. The idle, alone and streams phases are compared with a baseline, a plain
    /// tree of TCP connections. Takes several minutes.
    #[command(after_help = "Examples:\n  grapevine bench gossip --nodes 8 --phases alone,streams")]
    Gossip(Box<BenchGossip>),
    /// Measure file distribution to peer processes on real disks.
    ///
    /// Reports elapsed time, CPU time and the bytes transferred for a new version, compared with this machine's best
    /// case.
    #[command(after_help = "Examples:\n  grapevine bench content --nodes 4 --size 256MiB")]
    Content(BenchContent),
    /// Measure status reporting: latency, failure detection, restarts and the server's cost.
    ///
    /// Runs a TLS cluster, first with peer processes and then with simulated machines. Traffic is read from the
    /// loopback interface, so use a quiet machine or a dedicated network namespace. Takes about 15 minutes.
    #[command(after_help = "Examples:\n  grapevine bench fleet --nodes 8 --busy 30 --machines 100 --files 1000")]
    Fleet(BenchFleet),
    /// Measure the cost of signed updates: the latency of one update, and a new peer's catch-up.
    ///
    /// Runs a TLS cluster twice, without and with required signatures. Takes about five minutes.
    #[command(after_help = "Examples:\n  grapevine bench signatures --nodes 4 --files 10000")]
    Signatures(BenchSignatures),
    /// Run a worker process for `bench gossip` (internal).
    #[command(hide = true)]
    Child(BenchChild),
}

/// Arguments of `grapevine bench gossip`.
#[derive(Debug, Clone, Args)]
pub struct BenchGossip {
    /// Number of peers.
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = count(2..=4096), env = "GRAPEVINE_BENCH_NODES")]
    pub nodes: usize,
    /// Number of processes to spread the peers over. Defaults to one per peer.
    #[arg(long, value_name = "N", value_parser = count(1..=4096), env = "GRAPEVINE_BENCH_PROCS")]
    pub procs: Option<usize>,
    /// Comma-separated phases to run, in order.
    #[arg(
        long, value_enum, value_name = "LIST", value_delimiter = ',',
        default_values_t = [Phase::Idle, Phase::Alone, Phase::Streams, Phase::Stop, Phase::Kill],
        env = "GRAPEVINE_BENCH_PHASES"
    )]
    pub phases: Vec<Phase>,
    /// Size of each update.
    #[arg(long, default_value_t = 100, value_name = "SIZE", value_parser = size_in::<usize>(64..=1000), env = "GRAPEVINE_BENCH_PAYLOAD")]
    pub payload: usize,
    /// Number of files initially in each peer's catalogue.
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count(0..=10_000_000), env = "GRAPEVINE_BENCH_FILES")]
    pub files: usize,
    /// Settling time before measuring. New peers finish their initial membership shuffles within 40 seconds.
    #[arg(long, default_value = "40", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_REST")]
    pub rest: Duration,
    /// Duration of the `idle` phase. The default spans several of the longest heartbeat intervals.
    #[arg(long, default_value = "20", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_IDLE", help_heading = "Phases")]
    pub idle: Duration,
    /// Updates sent by a fixed peer in the `alone` phase. Random peers then send the same number.
    #[arg(long, default_value_t = 40, value_name = "N", value_parser = count(1..=100_000), env = "GRAPEVINE_BENCH_ROUNDS", help_heading = "Phases")]
    pub rounds: usize,
    /// Updates per burst in the `streams` phase.
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = count(1..=1_000_000), env = "GRAPEVINE_BENCH_BURST", help_heading = "Phases")]
    pub burst: usize,
    /// Maximum updates in flight in the `streams` and `versions` phases.
    #[arg(long, default_value_t = 64, value_name = "N", value_parser = count(1..=100_000), env = "GRAPEVINE_BENCH_WINDOW", help_heading = "Phases")]
    pub window: usize,
    /// How long one process is paused in the `stop` phase.
    #[arg(long, default_value = "10", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_STOP", help_heading = "Phases")]
    pub stop: Duration,
    /// Updates per second in the `stop` phase.
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = count(1..=100_000), env = "GRAPEVINE_BENCH_STOP_RATE", help_heading = "Phases")]
    pub stop_rate: usize,
    /// Percentage of processes killed at once in the `kill` phase.
    #[arg(long, default_value_t = 30, value_name = "PERCENT", value_parser = count(1..=99), env = "GRAPEVINE_BENCH_KILL", help_heading = "Phases")]
    pub kill: usize,
    /// Repetitions of the `kill` phase, with consecutive seeds. Killed processes restart between runs.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = count(1..=1000), env = "GRAPEVINE_BENCH_RUNS", help_heading = "Phases")]
    pub runs: usize,
    /// Duration of the network partition in the `split` phase.
    #[arg(long, default_value = "60", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_SPLIT", help_heading = "Phases")]
    pub split: Duration,
    /// Updates sent in the `versions` phase, round-robin over 10,000 files.
    #[arg(long, default_value_t = 1_000_000, value_name = "N", value_parser = count(1..=100_000_000), env = "GRAPEVINE_BENCH_VERSIONS", help_heading = "Phases")]
    pub versions: usize,
    /// Duration of the CPU load in the `busy` phase.
    #[arg(long, default_value = "600", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_BUSY", help_heading = "Phases")]
    pub busy: Duration,
    /// Random seed.
    #[arg(long, default_value_t = 1, value_name = "S", env = "GRAPEVINE_BENCH_SEED")]
    pub seed: u64,
    /// Print the results as one JSON object.
    #[arg(long, env = "GRAPEVINE_BENCH_JSON")]
    pub json: bool,
}

/// Arguments of `grapevine bench content`.
#[derive(Debug, Clone, Args)]
pub struct BenchContent {
    /// Number of peers that download the file.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = count(1..=256), env = "GRAPEVINE_BENCH_NODES")]
    pub nodes: usize,
    /// File size, in bytes or with a unit, e.g. 512KiB, 64MiB or 2GiB.
    #[arg(long, default_value = "64MiB", value_name = "SIZE", value_parser = size, env = "GRAPEVINE_BENCH_SIZE")]
    pub size: u64,
    /// Number of runs, each with different file content. Medians are reported.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = count(1..=1000), env = "GRAPEVINE_BENCH_RUNS")]
    pub runs: usize,
    /// Number of small files to upload in a batch; 0 skips this measurement.
    #[arg(long, default_value_t = 2000, value_name = "N", value_parser = count(0..=1_000_000), env = "GRAPEVINE_BENCH_SMALL_FILES")]
    pub small_files: usize,
    /// Number of 1 MiB files to upload one at a time; 0 skips this measurement.
    #[arg(long, default_value_t = 40, value_name = "N", value_parser = count(0..=100_000), env = "GRAPEVINE_BENCH_ROUNDS")]
    pub rounds: usize,
    /// Random seed.
    #[arg(long, default_value_t = 1, value_name = "S", env = "GRAPEVINE_BENCH_SEED")]
    pub seed: u64,
    /// Print the results as one JSON object.
    #[arg(long, env = "GRAPEVINE_BENCH_JSON")]
    pub json: bool,
}

/// Arguments of `grapevine bench fleet`.
#[derive(Debug, Clone, Args)]
pub struct BenchFleet {
    /// Number of peer processes; 0 skips their measurements.
    #[arg(long, default_value_t = 32, value_name = "N", value_parser = count(0..=256), env = "GRAPEVINE_BENCH_NODES")]
    pub nodes: usize,
    /// Number of simulated machines; 0 skips their measurements. A tenth of them is measured first.
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = count(0..=10_000), env = "GRAPEVINE_BENCH_MACHINES")]
    pub machines: usize,
    /// Number of files to upload for the simulated machines.
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = count(1..=1_000_000), env = "GRAPEVINE_BENCH_FILES")]
    pub files: usize,
    /// Number of uploads to time with peer processes, and of rollout requests with simulated machines.
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = count(1..=100_000), env = "GRAPEVINE_BENCH_ROUNDS")]
    pub rounds: usize,
    /// Number of peer processes to kill and pause, one at a time.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = count(1..=256), env = "GRAPEVINE_BENCH_RUNS")]
    pub runs: usize,
    /// Settling time before measuring.
    #[arg(long, default_value = "15", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_REST")]
    pub rest: Duration,
    /// Duration of each idle measurement, and of all soaks of the staged rollout together.
    #[arg(long, default_value = "30", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_IDLE")]
    pub idle: Duration,
    /// Duration of the CPU load, during which no peer process should appear offline.
    #[arg(long, default_value = "600", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_BENCH_BUSY")]
    pub busy: Duration,
    /// Print the results as one JSON object.
    #[arg(long, env = "GRAPEVINE_BENCH_JSON")]
    pub json: bool,
}

/// Arguments of `grapevine bench signatures`.
#[derive(Debug, Clone, Copy, Args)]
pub struct BenchSignatures {
    /// Number of peer processes that receive the timed updates.
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = count(1..=256), env = "GRAPEVINE_BENCH_NODES")]
    pub nodes: usize,
    /// Number of updates to time.
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = count(1..=100_000), env = "GRAPEVINE_BENCH_ROUNDS")]
    pub rounds: usize,
    /// Number of files in the catalogue that a new peer fetches.
    #[arg(long, default_value_t = 100_000, value_name = "N", value_parser = count(1..=1_000_000), env = "GRAPEVINE_BENCH_FILES")]
    pub files: usize,
    /// Print the results as one JSON object.
    #[arg(long, env = "GRAPEVINE_BENCH_JSON")]
    pub json: bool,
}

impl BenchGossip {
    /// Returns the number of worker processes, at most one per peer.
    pub(crate) fn processes(&self) -> usize {
        self.procs.unwrap_or(self.nodes).min(self.nodes)
    }
}

/// A phase of the gossip benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Phase {
    /// Measure traffic and CPU time with no updates
    Idle,
    /// Send one update at a time and measure the latency to the last peer
    Alone,
    /// Send updates at 1,000 per second, then with a limited window, then at full speed
    Streams,
    /// Pause and resume one process
    Stop,
    /// Kill many processes at once, then restart them
    Kill,
    /// Partition the network in half, then heal it. Requires root, `nft` and a dedicated network namespace
    Split,
    /// Sync a new, empty peer with peers that have `--files` files
    Newcomer,
    /// Sync a new peer that is missing only one file
    Difference,
    /// Measure memory use with many versions of few files
    Versions,
    /// Load all cores and measure false failure suspicions and the time to detect a paused peer
    Busy,
}

impl Phase {
    /// Returns whether this phase also runs against the baseline TCP tree.
    pub(crate) fn has_baseline(self) -> bool {
        matches!(self, Self::Idle | Self::Alone | Self::Streams)
    }

    /// Returns whether this phase injects a fault.
    pub(crate) fn is_fault(self) -> bool {
        matches!(self, Self::Stop | Self::Kill | Self::Split | Self::Busy)
    }
}

/// The system under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// The baseline: a plain tree of TCP connections.
    Tree,
    /// Grapevine's peers.
    Grapevine,
}

/// Arguments of `grapevine bench child`.
#[derive(Debug, Clone, Args)]
pub struct BenchChild {
    /// System under test.
    #[arg(long)]
    pub system: System,
    /// Total number of nodes across all processes.
    #[arg(long)]
    pub nodes: usize,
    /// Index of this process's first node.
    #[arg(long)]
    pub from: usize,
    /// End of this process's node range (exclusive).
    #[arg(long)]
    pub to: usize,
    /// Listen ports, in node order. A node whose port is missing or in use picks a free one.
    #[arg(long, value_delimiter = ',')]
    pub ports: Vec<u16>,
    /// Number of files initially in each node's catalogue.
    #[arg(long)]
    pub files: usize,
    /// Maximum number of updates in the run.
    #[arg(long)]
    pub updates: usize,
    /// Size of each update, in bytes.
    #[arg(long)]
    pub payload: usize,
    /// Path of the progress counters shared with the parent process.
    #[arg(long)]
    pub progress: PathBuf,
}

impl BenchChild {
    /// Returns whether this process runs more than one node.
    pub fn has_several(&self) -> bool {
        self.to.saturating_sub(self.from) > 1
    }
}
