//! The flags of `grapevine simulate`.

use clap::{Args, value_parser};
use grapevine_base::flag_values::count;
use shared::sim::scenario::ScenarioName;

/// Arguments of `grapevine simulate`.
#[derive(Debug, Clone, Args)]
pub struct Simulate {
    /// Scenario to run: one-sender, random-senders, kill-30, kill-50, kill-80, kill-95, partition, churn, loss or
    /// chaos. The chaos scenario mixes faults and uses 2 to 14 peers, ignoring `--peers`.
    #[arg(long, default_value = "one-sender", value_name = "NAME", env = "GRAPEVINE_SIMULATE_SCENARIO")]
    pub scenario: ScenarioName,
    /// Number of simulated peers.
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = count(2..=1_000_000), env = "GRAPEVINE_SIMULATE_PEERS")]
    pub peers: usize,
    /// Random seed. The same seed produces the same run on every machine.
    #[arg(long, default_value_t = 1, value_name = "S", env = "GRAPEVINE_SIMULATE_SEED")]
    pub seed: u64,
    /// Number of runs, with consecutive seeds.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = value_parser!(u64).range(1..=1_000_000), env = "GRAPEVINE_SIMULATE_RUNS")]
    pub runs: u64,
    /// Print each run as one JSON object.
    #[arg(long, env = "GRAPEVINE_SIMULATE_JSON")]
    pub json: bool,
}
