//! A service that has yet to work with any release.

use super::*;

#[test]
fn first_release_that_has_failed_is_retried_when_it_is_pushed_again() {
    let mut runner = run(&[], &[Push(Code, NeverStarts, Direct), Wait(FAILURE_MS), Retry(Code, Staged)]);
    assert_eq!(runner.count(0, Reloads, 5000), 1);
}

#[test]
fn name_that_is_added_during_a_first_start_does_not_strand_its_slot() {
    run(&[ByHand], &[Until(0, Drains), Sicken(0, 5000), Until(0, Reloads), AddKey, Until(0, ReturnsSlot)]);
}

/// A candidate is tried only beside all other names, so each would wait for the other.
#[test]
fn service_that_has_never_started_takes_a_fix_under_a_policy() {
    let mut runner = run(&[], &[Push(Code, FailsCheck, Direct), Push(Settings, FailsCheck, Direct), Wait(5000)]);
    runner.then(&[SetPolicy(Code, STRICT), SetPolicy(Settings, STRICT)]);
    runner.then(&[Push(Code, Good, Staged), Push(Settings, Good, Staged), Deployed]);
}

#[test]
fn name_that_moves_before_the_first_start_takes_a_fix() {
    let mut runner = run(&[], &[Push(Code, NeverStarts, Direct), Wait(FAILURE_MS), Move(Code, 1), Undeclare]);
    runner.apply(Push(Code, Good, Staged));
    assert_eq!(runner.count(0, Swaps, 10_000), 1, "the failed version is not linked again");
    assert!(runner.world.is_deployed());
}

#[test]
fn last_name_that_a_service_lacks_is_published_without_a_rollout() {
    let runner = run(&[], &[Push(Settings, FailsCheck, Direct), Wait(5000), Push(Settings, Good, Staged), Deployed]);
    assert!(runner.promoted.is_empty());
}

#[test]
fn version_that_awaits_its_first_start_is_not_recorded_as_live() {
    let mut runner = run(&[ByHand], &[AddKey, Wait(5000)]);
    assert_eq!(runner.result(0, Code), Some(true), "being linked is all that it can do");

    runner.then(&[RemoveKey, Until(0, Asks), Wait(400)]);
    assert_eq!(runner.result(0, Code), None);
}

#[test]
fn move_during_a_first_start_is_no_failure_while_its_content_is_on_its_way() {
    let mut runner = run(&[ByHand], &[Until(0, Drains), Sicken(0, 10_000), Until(0, Reloads)]);
    runner.then(&[Push(Code, Good, Direct), Wait(200), Withhold(0, Code, 5000), Move(Code, 1), Move(Settings, 1)]);
    assert_eq!(runner.count(0, GivesUp, 15_000), 0);
}

/// The service has yet to be started, so its check fails.
#[test]
fn failed_check_does_not_count_against_a_release_that_was_only_linked() {
    let mut runner = run(&[After], &[Until(0, Drains), Kill(0, 1000), Until(0, Drains), Retry(Settings, Staged)]);
    assert!(!runner.ever(10_000, |it| it.result(0, Settings) == Some(false)));
}

#[test]
fn candidate_may_follow_a_first_release_that_has_yet_to_pass() {
    let mut runner =
        run(&[Tables], &[Sicken(0, 5000), Until(0, Reloads), Wait(1000), Push(Code, Good, Staged), Until(0, Undrains)]);
    assert!(runner.ever(10_000, |it| !it.promoted.is_empty()));
    assert_eq!(runner.machine(0).reloads, 3);
}

#[test]
fn late_check_that_fails_keeps_the_release_before_the_linked_one() {
    run(
        &[
            Machines(4),
            Limits(Rules { parallel: 4, failures: 2, pauses: false, by_zone: false }),
            Tables,
            After,
            SlowStop(8000),
        ],
        &[
            PushSet(Good, NeedsPartner, Direct),
            Push(Code, FailsCheck, Staged),
            Wait(30000),
            Wait(10000),
            Push(Code, Good, Staged),
            Until(0, Checks),
            PushOld(Code, 1, Now),
            Push(Code, Good, Staged),
            Wait(5000),
            Until(0, Reloads),
            Until(0, Swaps),
            Retry(Code, Direct),
            Wait(1000),
        ],
    );
}

#[test]
fn late_check_that_fails_is_not_repeated_in_a_started_service() {
    let mut runner =
        run(&[Tables, After], &[Withhold(0, Code, 20_000), Wait(10_000), FailCheck(0, FOR_EVER), Wait(70_000)]);
    runner.apply(PushSet(FailsCheck, Good, Now));
    assert!(runner.count(0, Checks, 20_000) <= 4);
}
