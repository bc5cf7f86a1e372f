//! Fixed sequences of events for the simulation. Those with a rule of Grapevine 0.5.0 test its judge.

use grapevine_control::wire::policy::{Limit, Policy};
use grapevine_control::wire::set::Tie;

use super::definition::{CODE, Definition, KEYS, SETTINGS};
use super::machine::{Faults, Flaw, OldRule};
use super::peer::TICK_MS;
use super::world::World;
use super::{Checker, paused_runtime};

const FAILING_CHECKS: Faults = Faults { check_ms: u64::MAX, restart_ms: 0, undrain_ms: 0 };
const FAILING_RESTARTS: Faults = Faults { check_ms: 0, restart_ms: u64::MAX, undrain_ms: 0 };
/// Longer than a failed change and its failed revert.
const PAUSE_MS: u64 = 60_000;

/// Returns five machines whose service has `max-parallel = 1`.
fn strict_world() -> World {
    let mut world = World::new(1);
    let policy = Policy { soak_ms: 3000, ..Policy::default() }.with_limits(Limit::Machines(1), Limit::Machines(0));
    world.database.names[CODE].policy = Some(policy.clone());
    world.definition = Definition { policy: Some(policy), ..Definition::default() };
    world
}

fn pause(checker: &mut Checker<'_>, world: &mut World) {
    for _ in 0..PAUSE_MS / TICK_MS {
        checker.tick(world);
    }
}

/// Rolls five serving machines back three times, with `faults` on all. Returns how many still serve.
fn roll_back_with(faults: Faults, old_rule: Option<OldRule>) -> usize {
    let runtime = paused_runtime();
    let _clock = runtime.enter();
    let mut checker = Checker::new(&runtime);
    let mut world = strict_world();
    world.publish_first_versions();
    checker.settle(&mut world);

    for peer in &world.peers {
        peer.machine().old_rule = old_rule;
        peer.machine().faults = faults;
    }
    for _ in 0..3 {
        let content = world.new_content(CODE, Flaw::None);
        world.push(CODE, content, true, false);
        pause(&mut checker, &mut world);

        // The machine that has failed is no longer first in line.
        for peer in world.peers.iter_mut().filter(|peer| !peer.machine().is_serving()) {
            peer.restart_ms = u64::MAX;
            peer.stop();
        }
    }
    world.peers.iter().filter(|peer| peer.machine().is_serving()).count()
}

#[test]
fn current_rules_lose_only_the_first_machine() {
    assert_eq!([FAILING_CHECKS, FAILING_RESTARTS].map(|faults| roll_back_with(faults, None)), [4, 4]);
}

#[test]
#[should_panic(expected = "out of service")]
fn limit_breaks_if_a_failed_check_needs_no_slot() {
    roll_back_with(FAILING_CHECKS, Some(OldRule::FailedCheckNeedsNoSlot));
}

#[test]
#[should_panic(expected = "out of service")]
fn limit_breaks_if_a_failure_returns_the_slot() {
    roll_back_with(FAILING_RESTARTS, Some(OldRule::FailureReturnsTheSlot));
}

#[test]
fn first_member_of_a_rollback_does_not_complete_the_failed_set() {
    let runtime = paused_runtime();
    let _clock = runtime.enter();
    let mut checker = Checker::new(&runtime);
    let mut world = strict_world();
    world.publish_first_versions();
    checker.settle(&mut world);

    // The first machine stays a failed holder, which changes its releases without asking.
    world.peers.iter().for_each(|peer| peer.machine().faults = FAILING_RESTARTS);
    world.push_set([Flaw::None; 2], true, false);
    pause(&mut checker, &mut world);
    let reloads = |world: &World| world.peers.iter().map(|peer| peer.machine().reloads).sum::<u32>();
    let before = reloads(&world);

    let names = &world.database.names;
    let updates = [CODE, SETTINGS].map(|it| names[it].next(names[it].contents[0]));
    let set =
        [CODE, SETTINGS].map(|it| Tie { name: KEYS[it], file: updates[it].file.clone(), version: updates[it].version });
    world.database.add_set(&set);
    for (index, update) in updates.into_iter().enumerate() {
        world.database.names[index].publish(update);
        pause(&mut checker, &mut world);
    }
    assert_eq!(reloads(&world), before);
}

#[test]
fn service_that_ran_before_grapevine_gets_its_first_release_and_is_then_drained() {
    let runtime = paused_runtime();
    let _clock = runtime.enter();
    let mut checker = Checker::new(&runtime);
    let mut world = strict_world();
    world.peers.iter().for_each(|peer| peer.machine().start_by_hand());
    pause(&mut checker, &mut world);

    world.publish_first_versions();
    while world.peers[4].machine().wanted[..=SETTINGS].iter().any(|it| it.latest.is_none()) {
        checker.tick(&mut world);
    }
    world.database.set_drain(world.peers[4].id, true);
    pause(&mut checker, &mut world);

    let serving: Vec<_> = world.peers.iter().map(|peer| peer.machine().is_serving()).collect();
    assert_eq!(serving, [true, true, true, true, false]);
}
