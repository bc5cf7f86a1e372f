//! The result of a named scenario, shared by `grapevine simulate`, the dashboard's simulator and the tests.

use std::time::Duration;

use serde::Serialize;

use crate::sim::invariants::Violation;
use crate::sim::report::Report;
use crate::sim::scenario::{Scenario, ScenarioName};
use crate::sim::world::World;

/// Virtual time allowed for convergence after the last fault. Must exceed the longest interval between probes outside
/// the active view (2 minutes).
pub const CONVERGE_LIMIT: Duration = Duration::from_mins(5);

/// A run's outcome, as `grapevine simulate --json` prints it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Outcome {
    pub scenario: String,
    pub seed: u64,
    /// Virtual milliseconds from the last fault until all connected peers converged.
    pub converged_ms: u64,
    #[serde(flatten)]
    pub report: Report,
    /// Hash of every delivered message and its arrival time.
    pub digest: String,
}

/// Runs a named scenario until it converges.
///
/// # Errors
/// Returns the first invariant violation.
pub fn simulate(scenario: ScenarioName, peers: usize, seed: u64) -> Result<Outcome, Violation> {
    let mut world = World::new(Scenario::named(scenario, peers, seed));
    let converged = world.run(CONVERGE_LIMIT)?;
    Ok(Outcome::of(&world, converged, scenario, seed))
}

impl Outcome {
    /// Summarizes a run that took `converged` to converge after its last fault.
    pub fn of(world: &World, converged: Duration, scenario: ScenarioName, seed: u64) -> Self {
        Self {
            scenario: scenario.to_string(),
            seed,
            converged_ms: u64::try_from(converged.as_millis()).unwrap_or(u64::MAX),
            report: world.report(),
            digest: world.digest(),
        }
    }
}
