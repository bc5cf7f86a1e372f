//! Fixed scripts, each of which fails without the rule that it is named after. One without an assertion of its own relies
//! on the checks after every tick, or on those of `Settle`.

mod configurations;
mod drains;
mod emergencies;
mod facts;
mod first_starts;
mod judge;
mod moves;
mod operations;
mod recovery;
mod routine;
mod services;
mod sets;
mod stalls;
mod tables;

use grapevine_control::wire::slot::ServiceReport;
use grapevine_deploy::deploy::sequence::host::Report;
use parking_lot::MutexGuard;

use super::machine::Machine;
use super::runner::{Runner, run};
use super::script::prelude::*;
use super::script::{Event, Part};
use super::timing::TICK_MS;

const FOR_EVER: u64 = 1_000_000;
/// Longer than a start that fails, and its revert.
const FAILURE_MS: u64 = 25_000;
/// The first machine keeps its candidate until an operator resumes the rollout.
const PAUSING: Rules = Rules { pauses: true, ..STRICT };

impl Runner {
    fn machine(&self, machine: u8) -> MutexGuard<'_, Machine> {
        self.world.peer(machine).machine()
    }

    fn report(&self, machine: u8, part: Part) -> Report {
        self.machine(machine).report(part as usize).cloned().unwrap_or_default()
    }

    /// Returns whether the latest version has succeeded, as the machine tells the servers.
    fn result(&self, machine: u8, part: Part) -> Option<bool> {
        self.world.peer(machine).status[&(part as usize)].result?.1
    }

    /// Returns the positions of the names without which the machine's request for `part` must not be granted.
    fn prerequisites(&self, machine: u8, part: Part) -> Vec<usize> {
        let ServiceReport { names, .. } = &self.world.peer(machine).status.slots.services[0];
        names[part as usize].after.clone()
    }

    fn runs_candidate(&self, machine: u8, part: Part) -> bool {
        self.report(machine, part).runs.is_some_and(|it| it.rollout.is_some())
    }

    /// Runs until the event happens on any machine, and returns that one. A rollout chooses its canary by a hash.
    fn first_to(&mut self, event: Event) -> u8 {
        self.await_any(event, FAILURE_MS);
        let Some(&Until(machine, _)) = self.history.last() else { panic!("{event:?} does not happen") };
        machine
    }

    /// Runs until `holds`, for at most `ms`. Returns whether that has happened.
    fn ever(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        (0..ms / TICK_MS).any(|_| {
            self.tick();
            holds(self)
        })
    }

    /// Runs for `ms`, and counts an event in that time.
    fn count(&mut self, machine: u8, event: Event, ms: u64) -> usize {
        let in_next_tick = |_| {
            self.tick();
            self.machine(machine).events.iter().filter(|it| **it == event).count()
        };
        (0..ms / TICK_MS).map(in_next_tick).sum()
    }
}
