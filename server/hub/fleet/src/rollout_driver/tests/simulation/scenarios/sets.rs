//! Code and settings that are released together.

use grapevine_control::wire::deploy_report::Activity;

use super::*;
use crate::rollout_driver::tests::simulation::definition::{NAMES, SETTINGS};

#[test]
fn trial_fails_if_its_tied_version_cannot_be_prepared() {
    let mut runner = run(&[], &[Deployed, PushSet(Good, FailsCheck, Direct), Wait(10_000), Push(Code, Good, Staged)]);
    assert!(runner.ever(30_000, |it| !it.aborted.is_empty()));
}

#[test]
fn name_is_not_done_while_a_later_member_is_checked() {
    run(&[After], &[Deployed, PushSet(Good, Good, Staged), Deployed]);
}

#[test]
fn candidate_that_replaces_one_member_does_not_run_beside_the_other() {
    let mut runner = run(&[Limits(PAUSING), Machines(2)], &[Deployed, PushSet(Good, Good, Staged)]);
    let canary = runner.first_to(ReturnsSlot);
    runner.then(&[Push(Code, Good, Staged), Until(canary, Reloads)]);
    assert_eq!([Code, Settings].map(|it| runner.runs_candidate(canary, it)), [true, false]);
}

#[test]
fn trial_does_not_return_to_a_first_release_without_its_partner() {
    let mut runner = run(&[Machines(2), Tables], &[Push(Settings, FailsCheck, Staged), Wait(50_000)]);
    runner.then(&[
        PushSet(Good, Good, Direct),
        Until(0, Swaps),
        PushSet(Good, Good, Staged),
        Sicken(1, 25_000),
        Settle,
    ]);
}

/// The first machine rejects only the code, so the second is granted the settings before it hears that they are tied.
#[test]
fn grant_from_before_the_ties_were_known_is_not_used() {
    let mut runner = run(&[Machines(2), After], &[Deployed, Withhold(1, Code, 15_000), Withhold(1, Settings, 15_000)]);
    runner.then(&[Lag(1, Both, 1400), PushSet(FailsCheck, Good, Direct)]);
    assert_eq!(runner.count(1, Swaps, 30_000), 0);
}

#[test]
fn version_that_waits_for_a_candidate_is_not_shown_as_starting() {
    let mut runner = run(&[Machines(2), Limits(PAUSING)], &[Deployed, PushSet(Crashes, Good, Direct)]);
    runner.then(&[Until(0, ReturnsSlot), Push(Code, Good, Staged)]);
    let canary = runner.first_to(ReturnsSlot);
    assert_eq!(runner.report(canary, Settings).activity, Activity::Idle);
}

#[test]
fn failed_late_check_keeps_the_candidate_that_the_live_release_replaced() {
    let mut runner = run(&[After], &[Deployed, Push(Code, Good, Staged), Until(0, Swaps), Push(Code, Good, Direct)]);
    runner.then(&[Deployed, PushSet(FailsCheck, Good, Staged), Until(0, ReturnsSlot)]);
}

#[test]
fn earlier_candidate_is_not_reported_as_a_version_during_a_late_check() {
    let mut runner = run(&[Machines(2), After, Limits(PAUSING)], &[Deployed, Push(Code, Good, Staged)]);
    let canary = runner.first_to(ReturnsSlot);
    runner.then(&[PushSet(Good, Good, Staged), Until(canary, Swaps)]);
    assert!(runner.runs_candidate(canary, Code));
}

#[test]
fn holder_keeps_sets_whole_after_its_policy_has_gone() {
    let mut runner = run(&[Tables], &[Deployed, FailStarts(FOR_EVER), Push(Code, Good, Direct), Until(0, GivesUp)]);
    runner.then(&[Withhold(0, Code, 5000), Withhold(0, Settings, FOR_EVER), PushSet(Good, Good, Direct)]);
    runner.apply(ClearPolicy(Code));
    assert_eq!(runner.count(0, Swaps, 15_000), 0);
}

#[test]
fn version_is_not_granted_while_its_partner_would_go_back() {
    let mut runner = run(&[], &[Deployed, PushSet(Good, Good, Direct), Until(0, Swaps), HoldDead(0, 3000)]);
    runner.then(&[Push(Code, Good, Direct), Push(Settings, Good, Direct), Wait(10_000), Unhold, Until(0, Asks)]);
    assert_eq!(runner.prerequisites(0, Code), [SETTINGS]);
}

#[test]
fn promoted_member_names_the_partner_that_it_waits_for() {
    let mut runner = run(&[], &[Deployed, PushSet(Good, Good, Staged), Until(0, Swaps), Withhold(0, Settings, 15_000)]);
    runner.then(&[Wait(10_000), Push(Settings, Good, Direct), Until(0, Asks)]);
    assert_eq!(runner.report(0, Code).awaited.as_ref(), Some(&NAMES[SETTINGS]));
}

/// The set keeps the settings that the machine has, so only the settings need the code, and not the reverse.
#[test]
fn candidate_brings_the_tied_name_that_comes_after_it() {
    let mut runner = run(&[After], &[Deployed, Push(Code, Good, Direct), Push(Code, Good, Direct)]);
    runner.then(&[Push(Settings, Good, Direct), RollBackSet, Push(Settings, Good, Staged), Deployed]);
}

/// A failed holder changes its releases without asking.
#[test]
fn first_member_of_a_rollback_does_not_complete_the_failed_set() {
    let mut runner = run(&[], &[Deployed, FailStarts(FOR_EVER), PushSet(Good, Good, Direct), Until(0, GivesUp)]);
    runner.then(&[Withhold(0, Settings, 10_000), RollBackSet]);
    assert_eq!(runner.count(0, Swaps, 20_000), 0);
}

#[test]
fn first_version_is_no_base_if_its_partner_would_revert_to_an_earlier_one() {
    run(
        &[ByHand],
        &[
            Push(Settings, Crashes, Staged),
            Wait(30000),
            Hold(0),
            PushSet(Good, Good, Direct),
            Push(Settings, FailsReload, Staged),
            Push(Code, Good, Staged),
            Settle,
        ],
    );
}

/// The machine has no live release, so the settings cannot go back, and their own turn would wait for the trial's slot.
#[test]
fn trial_takes_along_the_version_that_replaces_the_rest_of_an_earlier_set() {
    let mut runner = run(&[Limits(PAUSING), Tables], &[PushSet(Good, Good, Direct), PushSet(Good, Good, Staged)]);
    runner.then(&[Until(0, ReturnsSlot), Push(Code, Good, Staged), Push(Settings, Good, Direct)]);
    assert_eq!(runner.count(0, Drains, 10_000), 1);
    runner.apply(Settle);
}

/// The service has never passed. Its code would return to the first release, which is still linked at the former path.
#[test]
fn failed_trial_does_not_return_to_a_set_whose_other_member_has_moved() {
    let mut runner = run(&[ByHand], &[Push(Settings, Crashes, Staged), Wait(30_000)]);
    runner.then(&[PushSet(Good, Good, Now), Move(Code, 2), Push(Settings, NeverStarts, Staged), Settle]);
    assert_eq!(runner.aborted.len(), 1);
}
