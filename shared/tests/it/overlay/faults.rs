//! Recovery from mass failures and partitions.

use std::time::Duration;

use shared::sim::scenario::{Scenario, ScenarioName};
use shared::sim::world::World;
use shared::time::Instant;

use super::{LIMIT, check, components};
use crate::seeds::seeds;

/// Minimum fraction of survivors that receive the first update after the fault within a second. Measured over 5 seeds:
/// 100%.
const MIN_COVERAGE: f64 = 0.995;
const MIN_COVERAGE_AT_80: f64 = 0.999;
/// Maximum time for an update to reach every peer. Measured: 1.15 s.
const MAX_DELIVERY_MS: f64 = 5000.0;
/// Time allowed for the overlay to reconnect after 95% of peers crash.
const RECONNECT_LIMIT: Duration = Duration::from_secs(10);

fn check_deaths(percent: u32, seed: u64, first: f64) {
    let (_, report) = check(ScenarioName::Kill(percent), 1000, seed);
    assert!(report.first_after_fault >= first, "{}", report.first_after_fault);
    assert!(report.last_delivery_ms.max <= MAX_DELIVERY_MS, "{} ms", report.last_delivery_ms.max);
}

mod slow {
    use super::*;

    #[test]
    fn overlay_survives_30_percent_failure() {
        check_deaths(30, 1, MIN_COVERAGE);
    }

    #[test]
    fn overlay_survives_50_percent_failure() {
        check_deaths(50, 1, MIN_COVERAGE);
    }

    #[test]
    fn overlay_survives_80_percent_failure() {
        for seed in seeds(1) {
            check_deaths(80, seed, MIN_COVERAGE_AT_80);
        }
    }

    #[test]
    fn overlay_reconnects_after_95_percent_failure() {
        for seed in seeds(1) {
            let scenario = Scenario::named(ScenarioName::Kill(95), 1000, seed);
            let fault_at = Instant::START + scenario.fault_at;
            let mut world = World::new(scenario);
            world.run_until(fault_at + Duration::from_millis(1)).unwrap();
            assert_eq!(world.nodes().count(), 50);
            world.run_until(fault_at + RECONNECT_LIMIT).unwrap();
            assert_eq!(components(&world), 1, "seed {seed}");
            world.run(LIMIT).unwrap();
            let report = world.report();
            assert_eq!((components(&world), report.lost, report.unreachable), (1, 0, 0), "seed {seed}");
        }
    }

    #[test]
    fn overlay_merges_within_seconds_after_partition() {
        // Measured over 10 seeds of each: 1.0 s and 0.6 s at most.
        for (peers, seeds, limit) in [(16, 5, Duration::from_secs(3)), (64, 2, Duration::from_secs(5))] {
            for seed in 1..=seeds {
                let (after, _) = check(ScenarioName::Partition, peers, seed);
                assert!(after <= limit, "{peers} peers, seed {seed}: {after:?}");
            }
        }
    }
}
