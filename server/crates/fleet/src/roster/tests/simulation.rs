//! A seeded simulation of deployments and rollouts, with the real sequence, roster and coordinator.
//!
//! `GRAPEVINE_SEEDS=FIRST..END` chooses the seeds, and `GRAPEVINE_TRACE=1` prints every step.
//! The simulated disks check the promises about data themselves.

mod host;
mod machine;
mod peer;
mod views;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::{Rollout, State, TrialState};
use grapevine_control::wire::trial::Progress;
use grapevine_control::wire::turn::HoldMark;
use shared::ids::PeerId;
use tokio::runtime::{Builder, Runtime};

use self::host::zone;
use self::machine::Flaw;
use self::peer::Peer;
use self::views::{CANDIDATE_PASS_MS, Views};
use self::world::{TICK_MS, World};

const FAULTS_MS: u64 = 240_000;
/// The least time for which a turn lasts if its machine does not end it.
const TURN_MS: u64 = 100_000;
const SETTLING_MS: u64 = 600_000;

/// Checks the promises after every tick.
struct Checker<'a> {
    /// Its paused clock is the roster's.
    runtime: &'a Runtime,
    views: Views,
    /// The attempt in which each machine has last finished a soak.
    soaked: BTreeMap<PeerId, (u64, u32)>,
    promoted: BTreeSet<u64>,
    aborted: BTreeSet<u64>,
    /// Ticks in which the limit applied, and as many machines as it allows were disturbed.
    ticks_at_limit: u64,
}

impl Checker<'_> {
    fn tick(&mut self, world: &mut World) {
        self.runtime.block_on(tokio::time::advance(Duration::from_millis(TICK_MS)));
        world.tick();
        self.views.check(world);
        self.check_turns(world);
        if let Some(rollout) = &world.rollout {
            self.check_limits(world, rollout);
            self.check_ending(world, rollout);
        }
    }

    /// Under a policy, no more healthy machines are out of the load balancer than it allows, in either direction.
    fn check_turns(&mut self, world: &World) {
        if world.now_ms < world.unlimited_until_ms.max(world.turns.urgent_until_ms) {
            return;
        }
        let Some(policy) = &world.policy else { return };
        let is_disturbed = |peer: &&Peer| {
            // A hold frees the machine's slot at once, although its change may still be finishing.
            let is_counted = |since_ms: u64| world.now_ms < since_ms + TURN_MS && !was_held(peer, since_ms);
            peer.machine().disturbed_ms.is_some_and(is_counted)
        };
        let disturbed: Vec<_> = world.peers.iter().filter(is_disturbed).map(|peer| peer.id).collect();
        let policies = world.rollout.iter().map(|rollout| &rollout.policy).chain([policy]);
        let limit = policies.clone().map(|policy| policy.parallel(world.peers.len())).max().unwrap();
        assert!(disturbed.len() <= limit, "disturbed at {}: {disturbed:?}\n{:#?}", world.now_ms, world.turns);
        let zones: BTreeSet<_> = disturbed.iter().copied().map(zone).collect();
        assert!(zones.len() <= 1 || !policies.into_iter().all(|it| it.one_zone_at_a_time), "disturbed {zones:?}");
        self.ticks_at_limit += u64::from(disturbed.len() == limit);
    }

    fn check_limits(&mut self, world: &World, rollout: &Rollout) {
        let id = rollout.candidate.rollout;
        let mut in_trial = Vec::new();
        for peer in world.peers.iter().filter(|peer| peer.is_running() && !was_held(peer, id)) {
            let report = &peer.status.report;
            let is_linked = report.runs.as_ref().is_some_and(|runs| runs.rollout == Some(id));
            match report.trial.as_ref().filter(|_| is_linked && report.activity == Activity::Activating) {
                Some(trial) if let Progress::Healthy { attempt } = trial.progress => {
                    self.soaked.insert(peer.id, (id, attempt));
                }
                Some(trial) if let Progress::Trying { attempt } = trial.progress => {
                    in_trial.extend((self.soaked.get(&peer.id) != Some(&(id, attempt))).then_some(peer.id));
                }
                _ => {}
            }
        }
        assert!(in_trial.len() <= rollout.policy.parallel(world.peers.len()), "too many trials: {in_trial:?}");
        let zones: BTreeSet<_> = in_trial.into_iter().map(zone).collect();
        assert!(zones.len() <= 1 || !rollout.policy.one_zone_at_a_time, "trials in {zones:?}");
    }

    fn check_ending(&mut self, world: &World, rollout: &Rollout) {
        let flaw = Flaw::of(rollout.candidate.update.content.unwrap());
        assert!(matches!(flaw, Flaw::None | Flaw::CrashesOnFirstMachine) || rollout.stage == 0, "{flaw:?} passed");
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

    /// Runs until no machine has anything left to do.
    fn settle(&mut self, world: &mut World) {
        let end_ms = world.now_ms + SETTLING_MS;
        let mut quiet_since_ms = world.now_ms;
        while world.now_ms < quiet_since_ms + 15_000 {
            world.control(Rollout::resume);
            if world.is_halted() && !world.rollout.as_ref().is_some_and(Rollout::is_open) {
                world.set_urgent(true);
            }
            for hold in world
                .peers
                .iter_mut()
                .map(|peer| &mut peer.hold)
                .filter(|it| it.is_held && world.now_ms > it.at_ms + 60_000)
            {
                *hold = HoldMark { at_ms: world.now_ms, is_held: false };
            }
            self.tick(world);
            let is_settled = |peer: &Peer| {
                let machine = peer.machine();
                let is_on_version = machine.report.runs.as_ref().is_none_or(|runs| runs.rollout.is_none());
                let is_final = |(_, release)| matches!(release, ReleaseState::Live | ReleaseState::Failed);
                let is_well = machine.illness.0 < world.now_ms;
                drop(machine);
                is_on_version && is_well && self.views.of(peer).is_some_and(is_final)
            };
            let unsettled: Vec<_> = world.peers.iter().filter(|peer| !is_settled(peer)).collect();
            let is_active = world.rollout.as_ref().is_some_and(Rollout::is_active);
            if is_active || !unsettled.is_empty() {
                quiet_since_ms = world.now_ms;
                let machines: Vec<_> = unsettled.iter().map(|peer| peer.machine()).collect();
                assert!(world.now_ms < end_ms, "the fleet does not settle: {:#?}\n{machines:#?}", world.rollout);
            }
        }
        self.views.check_settled(world);
    }
}

/// Returns whether a machine has been held at any time since shortly before `since_ms`.
fn was_held(peer: &Peer, since_ms: u64) -> bool {
    peer.hold.is_held || (peer.hold.at_ms > 0 && peer.hold.at_ms + 5000 >= since_ms)
}

fn run(seed: u64, runtime: &Runtime) -> Checker<'_> {
    let mut world = World::new(seed);
    let mut checker = Checker {
        runtime,
        views: Views::default(),
        soaked: BTreeMap::new(),
        promoted: BTreeSet::new(),
        aborted: BTreeSet::new(),
        ticks_at_limit: 0,
    };
    world.set_policy();
    let calm = world.rng.pick([15, 60, 200]).unwrap();
    while world.now_ms < FAULTS_MS {
        if world.rng.chance(1, 100) {
            world.operate();
        }
        if world.rng.chance(1, 40) {
            world.control(Rollout::resume);
        }
        if world.rng.chance(1, calm) {
            world.disturb();
        }
        checker.tick(&mut world);
    }
    world.peers.iter().for_each(|peer| peer.machine().dies_in = None);
    checker.settle(&mut world);

    // Whatever has happened, a good release reaches every reader.
    let content = world.new_content(Flaw::None);
    world.push(content, false, !world.peers.iter().any(|peer| peer.is_reader));
    checker.settle(&mut world);
    for peer in world.peers.iter().filter(|peer| peer.is_reader) {
        let state = checker.views.of(peer).map(|(_, release)| release);
        let machine = peer.machine();
        assert!(!machine.is_drained, "a healthy machine stays drained: {machine:#?}");
        assert_eq!(
            (state, machine.runs()),
            (Some(ReleaseState::Live), Some(content)),
            "{:#?}\n{machine:#?}",
            world.rollout
        );
    }

    // Other commands take effect, and restart nothing.
    let reloads = |world: &World| -> Vec<_> {
        world.peers.iter().filter(|peer| peer.is_reader).map(|peer| peer.machine().reloads).collect()
    };
    let before = reloads(&world);
    world.peers.iter_mut().for_each(Peer::redefine);
    checker.settle(&mut world);
    assert_eq!(reloads(&world), before);
    for machine in world.peers.iter().map(Peer::machine) {
        assert_eq!([&machine.adopted, &machine.report.adopted], [&Some(machine.target()); 2]);
    }
    checker
}

#[test]
fn random_operations_and_faults_break_no_promise() {
    let seeds = std::env::var("GRAPEVINE_SEEDS").unwrap_or_else(|_| "0..50".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let seeds = first.parse().unwrap()..end.parse().unwrap();
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _clock = runtime.enter();
    let mut promotions = 0;
    let mut aborts = 0;
    let mut ticks_at_limit = 0;
    for seed in seeds.clone() {
        let checker =
            catch_unwind(AssertUnwindSafe(|| run(seed, &runtime))).unwrap_or_else(|_| panic!("seed {seed} failed"));
        promotions += checker.promoted.len();
        aborts += checker.aborted.len();
        ticks_at_limit += checker.ticks_at_limit;
    }
    let count = seeds.count();
    println!("{count} seeds: {promotions} promotions and {aborts} aborts");
    assert!(count < 50 || promotions.min(aborts) > count, "both endings need coverage");
    assert!(count < 50 || ticks_at_limit > 10 * count as u64, "the limit needs coverage");
}
