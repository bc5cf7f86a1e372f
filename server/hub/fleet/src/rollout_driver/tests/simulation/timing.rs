//! How long a machine's steps and messages take: always the same in a scenario, and random in half of the seeds.

use shared::rng::Rng;

pub(crate) const TICK_MS: u64 = 200;
pub(crate) const MAX_DELAY_MS: u64 = 1500;

/// Without a generator, each method returns its usual value.
#[derive(Debug)]
pub(crate) struct Timing(pub(crate) Option<Rng>);

impl Timing {
    pub(crate) fn pause_ms(&mut self, usual_ms: u64, longest_ms: u64) -> u64 {
        self.0.as_mut().map_or(usual_ms, |rng| if rng.chance(1, 2) { 0 } else { rng.below(longest_ms + 1) })
    }

    pub(crate) fn delay_ms(&mut self, usual_ms: u64) -> u64 {
        self.0.as_mut().map_or(usual_ms, |rng| rng.below(MAX_DELAY_MS))
    }

    pub(crate) fn happens(&mut self, usually: bool, percent: u64) -> bool {
        self.0.as_mut().map_or(usually, |rng| rng.chance(percent, 100))
    }
}
