//! Checks that the simulator is deterministic, using a digest of every delivered message and its arrival time.

use std::time::Duration;

use shared::sim::outcome::simulate;
use shared::sim::scenario::{Scenario, ScenarioName};
use shared::sim::world::World;

/// The digest of `simulate(Name::Churn, 32, 1)` on every platform. The browser test reads the same file.
///
/// After an intended change to the protocol, its parameters or the simulator, run `cargo test -p shared replay` and
/// then the command it prints. A refactoring must not change the digest.
const CHURN_32_SEED_1: &str = include_str!("snapshots/churn-32-seed-1.digest");

fn digest(scenario: Scenario) -> String {
    let mut world = World::new(scenario);
    world.run(Duration::from_mins(5)).unwrap();
    world.digest()
}

#[test]
fn replay_is_deterministic() {
    let churn = |seed| digest(Scenario::named(ScenarioName::Churn, 16, seed));
    assert_eq!(churn(7), churn(7));
    assert_ne!(churn(7), churn(8));
    let chaos = |seed| digest(Scenario::chaos(seed));
    assert_eq!(chaos(7), chaos(7));
}

#[test]
fn replay_digest_matches_snapshot() {
    let today = simulate(ScenarioName::Churn, 32, 1).unwrap().digest;
    assert!(
        today == CHURN_32_SEED_1.trim_end(),
        "the replay digest changed. If the protocol was changed on purpose:\n\
         echo {today} >shared/tests/it/snapshots/churn-32-seed-1.digest"
    );
}

#[test]
fn replay_is_unaffected_by_event_logging() {
    let scenario = || Scenario::named(ScenarioName::Churn, 16, 7);
    let mut watched = World::new(scenario()).with_story(0..16);
    watched.run(Duration::from_mins(5)).unwrap();
    assert_eq!(watched.digest(), digest(scenario()));
    assert_ne!(watched.take_story().len(), 0);
}
