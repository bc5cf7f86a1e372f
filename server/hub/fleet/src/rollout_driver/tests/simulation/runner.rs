//! Applies a script to the simulated world, and checks the promises after every tick.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use grapevine_control::wire::rollout::{Rollout, State, TrialState};
use grapevine_control::wire::service_status::ServiceStatus;
use shared::ids::ContentHash;
use tokio::runtime::{Builder, Runtime};

use super::definition::{CODE, FLEET, SETTINGS};
use super::limit;
use super::machine::IS_TRACED;
use super::outcomes::Outcomes;
use super::peer::Peer;
use super::script::{Event, Flaw, Op, Setup};
use super::timing::TICK_MS;
use super::views::{self, CANDIDATE_PASS_MS, Views};
use super::world::World;

/// How long a script waits for an event, or for the first deployment.
const PATIENCE_MS: u64 = 300_000;

pub(crate) struct Runner {
    pub(crate) world: World,
    pub(crate) views: Views,
    outcomes: Outcomes,
    pub(crate) withdrawals: Withdrawals,
    /// The operations that have begun.
    pub(crate) history: Vec<Op>,
    pub(crate) promoted: BTreeSet<u64>,
    pub(crate) aborted: BTreeSet<u64>,
    /// Ticks in which the limit applied, and as many machines as it allows were disturbed.
    pub(crate) ticks_at_limit: u64,
    /// Its paused clock is the roster's.
    runtime: Runtime,
}

/// The checker's own record of withdrawn content, which is independent of the rule under test.
#[derive(Default)]
pub(crate) struct Withdrawals {
    /// The version of the rollback that has replaced each content of a name.
    pub(crate) contents: BTreeMap<(usize, ContentHash), u64>,
    pub(crate) refusals: usize,
}

/// Runs a scenario, which begins with a good first push of the code and the settings.
pub(crate) fn run(setup: &[Setup], ops: &[Op]) -> Runner {
    let mut runner = Runner::new(setup);
    runner.then(ops);
    runner
}

impl Runner {
    pub(crate) fn new(setup: &[Setup]) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let mut runner = Self {
            world: runtime.block_on(async { World::new(setup) }),
            views: Views::default(),
            outcomes: Outcomes::default(),
            withdrawals: Withdrawals::default(),
            history: Vec::new(),
            promoted: BTreeSet::new(),
            aborted: BTreeSet::new(),
            ticks_at_limit: 0,
            runtime,
        };

        // A service that already runs is defined before its first push.
        if setup.contains(&Setup::ByHand) {
            runner.until(Setup::ByHand, |world| world.now_ms >= 5000 && world.is_defined());
        }
        runner.change(|world| [CODE, SETTINGS].into_iter().for_each(|index| world.push_good(index)));
        runner
    }

    pub(crate) fn then(&mut self, ops: &[Op]) -> &mut Self {
        for op in ops {
            self.apply(*op);
        }
        self
    }

    pub(crate) fn apply(&mut self, op: Op) {
        if *IS_TRACED {
            println!("{} script: {op:?}", self.world.now_ms);
        }
        let previous = self.history.last().copied();
        self.history.push(op);

        match op {
            Op::Wait(ms) => (0..ms / TICK_MS).for_each(|_| self.tick()),
            Op::Until(machine, event) => self.until(op, |world| world.peer(machine).machine().events.contains(&event)),
            Op::Deployed => self.until(op, World::is_deployed),
            Op::Settle | Op::Repair | Op::Verify => {
                let stages = [Op::Settle, Op::Repair, Op::Verify];
                let position = |op: Op| stages.iter().position(|it| *it == op);
                let last = position(op).unwrap();
                let first = previous.and_then(position).filter(|it| *it < last).map_or(0, |it| it + 1);
                [Self::end_faults, Self::repair, Self::verify][first..=last].iter().for_each(|stage| stage(self));
            }
            Op::RollBack(part, how) => self.roll_back(part as usize, how),
            Op::Rerun(part, age) => self.run_job_again(part as usize, age),
            Op::Restore => {
                let _clock = self.runtime.enter();
                self.world.apply(op);
                self.outcomes.rewind(&self.world);
            }
            op => self.change(|world| world.apply(op)),
        }
    }

    /// Waits for the event on any machine, and records what has happened as an operation that repeats it.
    pub(crate) fn await_any(&mut self, event: Event, longest_ms: u64) {
        self.history.push(Op::Wait(longest_ms));
        for _ in 0..longest_ms / TICK_MS {
            self.tick();
            if let Some(peer) = self.world.peers.iter().find(|peer| peer.machine().events.contains(&event)) {
                *self.history.last_mut().unwrap() = Op::Until(peer.id.0[0], event);
                return;
            }
        }
    }

    fn until(&mut self, awaited: impl Debug, has_happened: impl Fn(&World) -> bool) {
        for _ in 0..PATIENCE_MS / TICK_MS {
            self.tick();
            if has_happened(&self.world) {
                return;
            }
        }
        panic!("{awaited:?} does not happen: {:?}", self.world.waits());
    }

    /// Gives the world the paused clock.
    pub(crate) fn change<T>(&mut self, change: impl FnOnce(&mut World) -> T) -> T {
        let _clock = self.runtime.enter();
        let result = change(&mut self.world);
        self.aborted.extend(aborted(&self.world));
        self.outcomes.check(&self.world, &self.aborted);
        result
    }

    pub(crate) fn service_status(&mut self) -> ServiceStatus {
        let _clock = self.runtime.enter();
        views::service(&mut self.world)
    }

    pub(crate) fn tick(&mut self) {
        self.runtime.block_on(tokio::time::advance(Duration::from_millis(TICK_MS)));
        let _clock = self.runtime.enter();
        let world = &mut self.world;
        world.tick();
        self.views.check(world);
        self.ticks_at_limit += u64::from(limit::check(world));

        for (index, rollout) in (0..FLEET).filter_map(|it| Some((it, world.database.names[it].rollout.as_ref()?))) {
            let id = rollout.candidate.rollout;
            check_stage(world, index, rollout);
            if matches!(rollout.state, State::Promoted(_)) && self.promoted.insert(id) {
                check_promotion(world, index, rollout);
            }
        }
        self.aborted.extend(aborted(world));
        self.outcomes.check(world, &self.aborted);
    }
}

fn aborted(world: &World) -> impl Iterator<Item = u64> {
    let rollouts = world.database.names.iter().flat_map(|it| &it.rollout);
    rollouts.filter(|it| matches!(it.state, State::Aborted(_))).map(|it| it.candidate.rollout)
}

fn check_stage(world: &World, index: usize, rollout: &Rollout) {
    let flaw = Flaw::of(rollout.candidate.update.content.unwrap());
    let may_pass = matches!(flaw, Flaw::Good | Flaw::CrashesOnFirstMachine | Flaw::CrashesLate | Flaw::NeedsPartner);

    // A machine whose shop has been removed passes a set with its worker alone, which has no settings.
    let has_worker = |peer: &Peer| peer.services().any(|it| it.is_worker);
    let has_passed = |peer: &&Peer| rollout.trials.get(&peer.id).is_some_and(|it| it.state == TrialState::Confirmed);
    let lacks_it = |peer: &Peer| has_worker(peer) && peer.machine().runs(index) != rollout.candidate.update.content;
    let is_untried = || index != CODE && !rollout.set.is_empty() && world.peers.iter().filter(has_passed).all(lacks_it);
    assert!(may_pass || rollout.stage == 0 || is_untried(), "{flaw:?} passed");
}

fn check_promotion(world: &World, index: usize, rollout: &Rollout) {
    let is_confirmed =
        |peer: &&Peer| rollout.trials.get(&peer.id).is_some_and(|it| it.state == TrialState::Confirmed && !it.is_away);
    for peer in world.peers.iter().filter(is_confirmed) {
        let is_fresh = peer.services().all(|it| !it.deploys(index) || it.pass_age_ms() <= CANDIDATE_PASS_MS);
        assert!(is_fresh, "promoted without a recent pass");
    }
}
