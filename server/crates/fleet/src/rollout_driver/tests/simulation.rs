//! A seeded simulation of a service behind a load balancer, with the real sequence, roster, driver and gate.
//!
//! `GRAPEVINE_SEEDS=FIRST..END` chooses the seeds, and `GRAPEVINE_TRACE=1` prints every step.
//! The simulated disks check the promises about data themselves.

mod account;
mod database;
mod definition;
mod disk;
mod handle;
mod host;
mod limit;
mod machine;
mod name;
mod orders;
mod peer;
mod scenarios;
mod seeds;
mod views;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use grapevine_client::wait::verdict::Terms;
use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::{Rollout, State, TrialState};
use grapevine_control::wire::turn::Need;
use tokio::runtime::{Builder, Runtime};

use self::definition::{FLEET, KEY, SETTINGS};
use self::machine::{Faults, Flaw};
use self::peer::{Peer, TICK_MS};
use self::views::{CANDIDATE_PASS_MS, Views};
use self::world::{FIRST_SEED_WITH_ORDERS, World};

const FAULTS_MS: u64 = 240_000;
/// Longer than a fault, or than a health check that hangs twice.
const QUIET_MS: u64 = 90_000;
const SETTLING_MS: u64 = 1_800_000;

/// Checks the promises after every tick.
struct Checker<'a> {
    /// Its paused clock is the roster's.
    runtime: &'a Runtime,
    views: Views,
    promoted: BTreeSet<u64>,
    aborted: BTreeSet<u64>,
    /// Ticks in which the limit applied, and as many machines as it allows were disturbed.
    ticks_at_limit: u64,
}

impl<'a> Checker<'a> {
    fn new(runtime: &'a Runtime) -> Self {
        Self {
            runtime,
            views: Views::default(),
            promoted: BTreeSet::new(),
            aborted: BTreeSet::new(),
            ticks_at_limit: 0,
        }
    }

    fn tick(&mut self, world: &mut World) {
        self.runtime.block_on(tokio::time::advance(Duration::from_millis(TICK_MS)));
        world.tick();
        self.views.check(world);
        self.ticks_at_limit += u64::from(limit::check(world));
        for rollout in world.database.names[..FLEET].iter().filter_map(|name| name.rollout.as_ref()) {
            self.check_ending(world, rollout);
        }
    }

    fn check_ending(&mut self, world: &World, rollout: &Rollout) {
        let flaw = Flaw::of(rollout.candidate.update.content.unwrap());
        let may_pass =
            matches!(flaw, Flaw::None | Flaw::CrashesOnFirstMachine | Flaw::CrashesLate | Flaw::NeedsPartner);
        assert!(may_pass || rollout.stage == 0, "{flaw:?} passed");
        if matches!(rollout.state, State::Aborted(_)) {
            self.aborted.insert(rollout.candidate.rollout);
        }
        if matches!(rollout.state, State::Promoted(_)) && self.promoted.insert(rollout.candidate.rollout) {
            let is_confirmed = |peer: &&Peer| {
                rollout.trials.get(&peer.id).is_some_and(|it| it.state == TrialState::Confirmed && !it.is_away)
            };
            for peer in world.peers.iter().filter(is_confirmed) {
                assert!(peer.machine().pass_age_ms() <= CANDIDATE_PASS_MS, "promoted without a recent pass");
            }
        }
    }

    /// Runs until the fleet configuration has arrived, or no rollout or symlink has moved for some time. Returns which.
    fn await_definition(&mut self, world: &mut World) -> bool {
        let end_ms = world.now_ms + SETTLING_MS;
        let mut active_ms = world.now_ms;
        while world.definition.is_published && !world.is_defined() {
            world.resume_all();
            self.tick(world);
            let rollouts = world.database.names.iter().filter_map(|name| Some(name.rollout.as_ref()?.progressed_ms));
            active_ms =
                rollouts.chain(world.peers.iter().map(|peer| peer.machine().swapped_ms)).fold(active_ms, u64::max);
            if world.now_ms > active_ms + QUIET_MS {
                return false;
            }
            assert!(world.now_ms < end_ms, "the fleet configuration does not settle");
        }
        true
    }

    /// Runs until no machine has anything left to do, with an operator who helps where the manual says so.
    fn settle(&mut self, world: &mut World) {
        if self.await_definition(world) {
            self.settle_names(world);
        }
    }

    fn settle_names(&mut self, world: &mut World) {
        let end_ms = world.now_ms + SETTLING_MS;
        let mut quiet_since_ms = world.now_ms;
        let names: Vec<_> =
            world.definition.names().filter(|index| world.database.names[*index].latest.is_some()).collect();
        loop {
            world.resume_all();
            for index in 0..world.database.names.len() {
                let is_stuck =
                    |rollout: &Rollout| world.now_ms > rollout.progressed_ms + 300_000 || !names.contains(&index);
                if world.database.names[index].rollout.as_ref().is_some_and(|it| it.is_open() && is_stuck(it)) {
                    world.abort(index, false);
                }
            }
            self.tick(world);
            let is_settled = |peer: &Peer| {
                let is_final = |index: &usize| {
                    let Some((_, release)) = self.views.of(*index, peer) else { return false };
                    let is_blocked = world.is_blocked(peer, *index);
                    let machine = peer.machine();
                    machine.report(*index).is_some_and(|report| {
                        let is_on_version = report.runs.as_ref().is_none_or(|runs| runs.rollout.is_none());
                        // A retry of a failed version is still shown as the failure. That of a failed reload never ends.
                        let is_retrying =
                            report.live.is_some() && report.activity != Activity::Idle && machine.is_loaded();
                        let has_result = report.outcome.is_some() || machine.wanted[*index].is_stalled;
                        let is_pushed = report.pushes < machine.wanted[*index].pushes;
                        let is_decided = is_on_version
                            && has_result
                            && !is_pushed
                            && matches!(release, ReleaseState::Live | ReleaseState::Failed);
                        !is_retrying && report.claim.need != Need::Taken && (is_blocked || is_decided)
                    })
                };
                let is_well = peer.machine().illness.0 < world.now_ms;
                is_well && peer.definition.as_ref() == Some(&world.definition) && names.iter().all(is_final)
            };
            let unsettled: Vec<_> = world.peers.iter().filter(|peer| !is_settled(peer)).collect();
            let rollouts: Vec<_> = world.database.names.iter().filter_map(|name| name.rollout.as_ref()).collect();
            // Each retry is a report, which the host has yet to receive for a moment. Those of a failed reload are frequent,
            // and those of several checks that hang may never leave a gap.
            let is_late = world.now_ms > end_ms - SETTLING_MS / 3;
            let is_down = |peer: &&Peer| {
                let machine = peer.machine();
                let retries = !machine.is_loaded() || (is_late && machine.health().is_none());
                drop(machine);
                retries && names.iter().any(|it| has_failed(peer, *it))
            };
            if rollouts.iter().any(|rollout| rollout.is_open()) || !unsettled.iter().all(is_down) {
                quiet_since_ms = world.now_ms;
            }
            if unsettled.is_empty() && world.now_ms >= quiet_since_ms + 15_000 && !world.peers.iter().any(is_restarting)
            {
                break;
            }
            let numbers: Vec<_> = unsettled
                .iter()
                .map(|peer| (peer.id, world.hosts[0].roster.machines().get(&peer.id).map(|it| it.waits.values())))
                .collect();
            assert!(world.now_ms < end_ms, "the fleet does not settle: {numbers:?} {rollouts:?}");
        }
        for index in names {
            self.views.check_settled(world, index);
        }
    }
}

/// Returns whether a service that has worked is in the middle of a retry, which makes its health unknown for a moment.
fn is_restarting(peer: &Peer) -> bool {
    let machine = peer.machine();
    let reports = || (0..=KEY).filter_map(|name| machine.report(name));
    reports().any(|report| report.activity != Activity::Idle) && reports().any(|report| report.live.is_some())
}

fn has_failed(peer: &Peer, name: usize) -> bool {
    peer.status.get(&name).and_then(|status| status.result).is_some_and(|(_, result)| result == Some(false))
}

fn paused_runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

fn run(seed: u64, runtime: &Runtime) -> Checker<'_> {
    let mut world = World::new(seed);
    let mut checker = Checker::new(runtime);
    // A service that already runs is defined before its first push.
    while world.peers[0].machine().is_serving() && (world.now_ms < 5000 || !world.is_defined()) {
        checker.tick(&mut world);
    }
    world.publish_first_versions();

    let calm = world.rng.pick([15, 60, 200]).unwrap();
    while world.now_ms < FAULTS_MS {
        if world.rng.chance(1, 70) {
            world.operate();
            world.database.end_sets();
        } else if world.has_orders && world.rng.chance(1, 90) {
            world.give_order();
        }
        if world.has_orders && world.rng.chance(1, 150) {
            world.undrain_all();
        }
        if world.rng.chance(1, 40) {
            world.resume_all();
        }
        if world.rng.chance(1, 60) {
            world.unhold();
        }
        if world.rng.chance(1, calm) {
            world.disturb();
        }
        checker.tick(&mut world);
    }
    world.peers.iter().for_each(|peer| peer.machine().dies_in = None);
    world.peers.iter().for_each(|peer| peer.machine().faults = Faults::default());
    world.unhold();
    world.undrain_all();
    world.definition.correct();
    checker.settle(&mut world);
    repair(&mut world, &mut checker);

    // Neither other commands nor an upgrade restarts anything.
    let reloads = |world: &World| -> Vec<_> {
        world.peers.iter().filter(|peer| peer.is_reader).map(|peer| peer.machine().reloads).collect()
    };
    let before = reloads(&world);
    world.definition.checks += 1;
    world.push_definition();
    world.peers[0].stop();
    checker.settle(&mut world);
    assert_eq!(reloads(&world), before);

    if world.has_orders && world.definition.policy.is_some() {
        world.push_set([Flaw::NeedsPartner; 2], false, false);
        checker.settle(&mut world);
        world.order_restart();
        checker.settle(&mut world);
        assert_eq!(
            reloads(&world),
            before.iter().map(|count| count + 2).collect::<Vec<_>>(),
            "one restart for each order"
        );
        assert_eq!(Terms::default().verdict_of_service(&checker.views.service(&mut world)), Ok(()));
    }
    checker
}

/// Whatever has happened, one good push of each name restores every machine, without `--now`.
///
/// The operator discards the aborted candidates, lets every machine read the code, and begins with the names
/// that are broken. A trial changes one name, so if several are, their fixes are rollbacks.
fn repair(world: &mut World, checker: &mut Checker<'_>) {
    // The service still reads the symlink of a removed name.
    world.definition.has_key = true;
    world.discard_candidates();
    world.restore_readers();
    world.push_definition();
    checker.settle(world);
    let is_broken = |index: &usize| {
        let runs = world.peers.iter().filter_map(|peer| peer.machine().fallback(*index));
        runs.chain(world.database.names[*index].latest.as_ref().and_then(|it| it.content))
            .any(|it| Flaw::of(it) != Flaw::None)
            || world.database.names[*index].latest.is_none()
            // The code waits for settings that have failed, even if they have failed only beside it.
            || (world.definition.has_after && *index == SETTINGS && world.peers.iter().any(|it| has_failed(it, SETTINGS)))
    };
    let (broken, others): (Vec<_>, Vec<_>) = world.definition.names().rev().partition(is_broken);
    let names = [&broken[..], &others].concat();
    let contents: Vec<_> = names.iter().map(|index| (*index, world.new_content(*index, Flaw::None))).collect();

    let has_arrived = |world: &World, peer: &Peer| {
        let machine = peer.machine();
        let is_current = |(index, content): &(usize, _)| {
            let outcome = machine.report(*index).and_then(|report| report.outcome.as_ref());
            outcome.is_some_and(|it| it.result == Some(Ok(())))
                && machine.runs(*index) == Some(*content)
                && world.database.names[*index].latest().content == Some(*content)
        };
        !peer.is_reader || (machine.health() == Some(true) && contents.iter().all(is_current))
    };
    let (fixes, updates) = contents.split_at(broken.len());
    let is_misconfigured = !world.is_defined();
    for (index, content) in fixes {
        world.push(*index, *content, fixes.len() > 1 || is_misconfigured, false);
    }
    if !fixes.is_empty() {
        checker.settle(world);
    }
    // A configuration that restarts the service cannot pass while a name is broken.
    if !world.is_defined() {
        world.push_definition();
        checker.settle(world);
    }
    for (index, content) in updates {
        world.push(*index, *content, false, false);
        checker.settle(world);
    }
    assert!(world.is_defined(), "the good configuration does not arrive");

    for peer in world.peers.iter().filter(|peer| peer.is_reader) {
        assert!(has_arrived(world, peer), "the good releases do not reach {:?}", peer.id);
        let machine = peer.machine();
        assert!(!machine.is_drained, "a healthy machine stays drained: {machine:#?}");
        assert_eq!(machine.slots.len(), names.len(), "a removed deployment has not ended: {machine:#?}");
    }
}

fn replay(seed: u64) {
    let runtime = paused_runtime();
    let _clock = runtime.enter();
    run(seed, &runtime);
}

mod slow {
    use super::*;

    #[test]
    fn random_operations_and_faults_break_no_promise() {
        let seeds = std::env::var("GRAPEVINE_SEEDS").unwrap_or_else(|_| "0..30".to_owned());
        let (first, end) = seeds.split_once("..").unwrap();
        let seeds = first.parse().unwrap()..end.parse().unwrap();
        let runtime = paused_runtime();
        let _clock = runtime.enter();
        let mut promotions = 0;
        let mut aborts = 0;
        let mut ticks_at_limit = 0;
        let mut failed = Vec::new();
        for seed in seeds.clone() {
            let Ok(checker) = catch_unwind(AssertUnwindSafe(|| run(seed, &runtime))) else {
                eprintln!("seed {seed} failed");
                failed.push(seed);
                continue;
            };
            promotions += checker.promoted.len();
            aborts += checker.aborted.len();
            ticks_at_limit += checker.ticks_at_limit;
        }
        assert!(failed.is_empty(), "these seeds failed: {failed:?}");
        let count = seeds.count();
        println!("{count} seeds: {promotions} promotions and {aborts} aborts");
        assert!(count < 30 || promotions.min(aborts) > count, "both endings need coverage");
        assert!(count < 30 || ticks_at_limit > 10 * count as u64, "the limit needs coverage");
    }

    #[test]
    fn sets_restarts_and_drains_break_no_promise() {
        (FIRST_SEED_WITH_ORDERS..).take(12).for_each(replay);
    }
}
