//! Checks that connected peers converge on one catalogue after any faults. Seeds are random; a failure prints its
//! replay command.

use std::time::Duration;

use shared::sim::report::Report;
use shared::sim::scenario::{Scenario, ScenarioName};
use shared::sim::world::World;

use crate::seeds::seeds;

/// Time allowed for convergence: the longest interval between probes outside the active view, plus a margin.
const LIMIT: Duration = Duration::from_mins(5);
/// Number of seeds for the chaos scenario.
const CHAOS_SEEDS: u64 = 250;
/// Number of seeds for each single-fault scenario: one for each number of peers.
const SCENARIO_SEEDS: u64 = 21;

/// Runs one seed; `test` is the name of the test that replays it.
fn check(test: &str, scenario: Scenario) -> (Duration, Report) {
    let seed = scenario.seed;
    let mut world = World::new(scenario);
    let after = world.run(LIMIT).unwrap_or_else(|violation| {
        panic!("seed {seed}: {violation}; replay with GRAPEVINE_SEED={seed} cargo test -p shared {test}")
    });
    let report = world.report();
    assert!(report.lost == 0 && report.rmr >= 0.0, "seed {seed}: {report:?}");
    (after, report)
}

/// Between 4 and 24 peers.
fn peers(seed: u64) -> usize {
    4 + usize::try_from(seed % 21 * 5 % 21).unwrap()
}

/// Runs a scenario over many seeds and checks that every update arrives. Under churn, an update may be lost with its
/// only holder.
fn check_named(test: &str, name: ScenarioName) {
    let mut longest = Duration::ZERO;
    for seed in seeds(SCENARIO_SEEDS) {
        let (after, report) = check(test, Scenario::named(name, peers(seed), seed));
        assert!(
            report.unreachable == 0 || name == ScenarioName::Churn,
            "seed {seed}: {} deliveries lost; replay with GRAPEVINE_SEED={seed} cargo test -p shared {test}",
            report.unreachable
        );
        longest = longest.max(after);
    }
    println!("{name}: the slowest run converged {longest:?} after its faults ended");
}

mod slow {
    use super::*;

    #[test]
    fn convergence_after_chaos() {
        let longest = seeds(CHAOS_SEEDS).map(|seed| check("after_chaos", Scenario::chaos(seed)).0).max();
        println!("chaos: the slowest run converged {longest:?} after its faults ended");
    }

    #[test]
    fn convergence_after_churn() {
        check_named("after_churn", ScenarioName::Churn);
    }

    #[test]
    fn convergence_after_a_partition() {
        check_named("after_a_partition", ScenarioName::Partition);
    }

    #[test]
    fn convergence_after_losses() {
        check_named("after_losses", ScenarioName::Loss);
    }

    #[test]
    fn convergence_after_deaths() {
        for percent in [30, 50, 80] {
            check_named("after_deaths", ScenarioName::Kill(percent));
        }
    }
}
