//! Failed changes, crashes of the peer, and services that are down.

use super::*;
use crate::rollout_driver::tests::simulation::definition::{CODE, SETTINGS};

#[test]
fn machine_that_was_down_needs_a_slot_to_revert_once_it_serves() {
    let mut runner = run(&[Machines(2), Ready], &[Deployed, Crash(0), Crash(1), Wait(35_000)]);
    runner.then(&[Push(Code, Good, Direct), Until(0, Undrains), FailChecks(FOR_EVER), Wait(FAILURE_MS)]);
    assert!(runner.machine(0).is_serving() || runner.machine(1).is_serving());
}

/// Workers may still be reading it.
#[test]
fn unlinked_release_is_retained_after_a_crash_in_its_revert() {
    for steps in 1..10 {
        let mut runner =
            run(&[], &[Deployed, AddKey, Push(Key, Crashes, Direct), Until(0, Undrains), Until(0, Drains)]);
        runner.then(&[KillIn(0, steps, 1000), Wait(10_000)]);

        let machine = runner.machine(0);
        let releases = &machine.disk.places.values().last().unwrap().state.releases;
        assert!(releases.previous.is_some(), "killed after {steps} steps");
    }
}

#[test]
fn restart_with_a_release_that_awaits_its_turn_invents_no_slot() {
    let mut runner = run(&[Machines(2)], &[Deployed, Push(Code, Good, Direct), Until(0, Swaps), HoldDead(0, 3000)]);
    runner.then(&[Drain(1), Wait(10_000), Unhold, Until(0, Asks), Kill(0, 1000)]);
    assert_eq!(runner.count(0, Drains, 15_000), 0);
}

#[test]
fn soak_whose_new_check_fails_gets_a_result() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Direct), Until(0, Undrains), Wait(1000), BreakCheck]);
    assert!(runner.ever(FAILURE_MS, |it| it.result(0, Code) == Some(false)));
}

/// A turn for only one of them would repeat its failure.
#[test]
fn versions_that_have_each_failed_are_requested_only_together() {
    let mut runner = run(&[], &[Deployed, Push(Code, Crashes, Direct), Push(Settings, Crashes, Direct)]);
    runner.then(&[Until(0, ReturnsSlot), AddKey, Push(Key, Good, Direct), Until(0, Swaps), Until(0, Asks)]);
    assert_eq!([Code, Settings].map(|it| runner.prerequisites(0, it)), [[SETTINGS], [CODE]]);
}

#[test]
fn failed_version_gets_no_turn_without_the_withdrawal_that_it_needs() {
    let mut runner = run(&[Machines(2), Limits(PAUSING)], &[Deployed, Push(Code, Good, Staged)]);
    let canary = runner.first_to(ReturnsSlot);
    runner.then(&[
        Push(Settings, Crashes, Direct),
        Until(canary, ReturnsSlot),
        Abort(Code, Staged),
        Until(canary, Asks),
    ]);
    assert_eq!(runner.prerequisites(canary, Settings), [CODE]);
}

#[test]
fn name_that_has_failed_beside_a_wrong_mode_changes_with_its_correction() {
    let mut runner = run(&[], &[Deployed, Chmod(Settings, Broken), Push(Code, Good, Direct), Until(0, ReturnsSlot)]);
    runner.apply(Chmod(Settings, Private));
    assert_eq!(runner.count(0, Reloads, 15_000), 1);
    assert!(runner.world.is_deployed());
}

#[test]
fn fix_does_not_inherit_the_failure_of_its_predecessor() {
    let mut runner =
        run(&[], &[Deployed, Push(Code, Crashes, Direct), Until(0, ReturnsSlot), Push(Code, Good, Direct), Wait(400)]);
    assert!(!runner.ever(15_000, |it| it.result(0, Code) == Some(false)));
}

#[test]
fn restart_that_breaks_a_machine_reaches_no_other() {
    let limits = Limits(Rules { parallel: 4, ..STRICT });
    let mut runner = run(&[Machines(2), limits], &[Deployed, FailStarts(FOR_EVER), Restart]);
    let first = runner.first_to(Drains);
    assert_eq!(runner.count(1 - first, Drains, 60_000), 0);
}

#[test]
fn version_whose_reload_fails_is_reverted_at_once() {
    let runner = run(&[], &[Deployed, Push(Code, FailsReload, Direct), Until(0, Fails), Wait(3000)]);
    assert!(runner.machine(0).is_serving());
}

#[test]
fn machine_that_is_down_tries_a_candidate_without_a_slot() {
    let mut runner = run(&[Machines(2), Url], &[Deployed, Drain(1), Until(1, Drains), Crash(0), Wait(40_000)]);
    runner.apply(Push(Code, Good, Staged));
    assert!(runner.ever(10_000, |it| it.runs_candidate(0, Code)));
}

#[test]
fn machine_that_has_recovered_declines_a_trial_without_a_slot() {
    let mut runner =
        run(&[Machines(2), Ready], &[Deployed, Drain(1), Until(1, Drains), Sicken(0, 50_000), Wait(45_000)]);
    runner.then(&[Push(Code, Good, Staged), Until(0, Unpacks), Lag(0, Both, 5000)]);
    assert_eq!(runner.count(0, Drains, 30_000), 0);
}

#[test]
fn crash_in_a_soak_is_noticed_within_a_tenth_of_it() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Staged), Until(0, Undrains), Wait(600), Crash(0)]);
    assert_eq!(runner.count(0, Fails, 400), 1);
}

#[test]
fn trial_that_a_version_has_replaced_awaits_no_server() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Staged), Until(0, Undrains), Lag(0, Both, FOR_EVER)]);
    runner.apply(Push(Code, FailsCheck, Direct));
    assert_eq!(runner.count(0, ReturnsSlot, 20_000), 1);
}

#[test]
fn fix_does_not_wait_for_ever_for_a_version_that_has_failed_beside_its_predecessor() {
    let mut runner = run(&[After], &[Deployed, Push(Code, Crashes, Direct), Push(Settings, Good, Direct)]);
    runner.then(&[Until(0, ReturnsSlot), Push(Code, Good, Staged), Deployed]);
}
