//! A name whose path changes.

use grapevine_control::wire::deploy_report::Health;

use super::*;
use crate::rollout_driver::tests::simulation::definition::CODE;

#[test]
fn name_that_moves_after_a_failed_trial_does_not_reuse_its_grant() {
    let mut runner = run(&[], &[Deployed, Push(Code, Crashes, Staged), Until(0, Swaps), Cut(0, Both, FOR_EVER)]);
    runner.then(&[Until(0, ReturnsSlot), Move(Code, 1)]);
    assert_eq!(runner.count(0, Drains, 5000), 0);
}

#[test]
fn new_definition_does_not_reuse_the_grant_of_a_withdrawn_candidate() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Staged), Until(0, Swaps), Cut(0, Both, FOR_EVER)]);
    runner.then(&[Move(Code, 1), Until(0, Swaps), Until(0, Undrains), Move(Code, 0)]);
    assert!(!runner.ever(20_000, |it| it.runs_candidate(0, Code)));
}

#[test]
fn moving_name_passes_its_check_while_it_waits() {
    let runner =
        run(&[Machines(2)], &[Deployed, Drain(0), Until(0, Drains), Move(Code, 1), Until(1, Asks), Wait(1000)]);
    assert_eq!(runner.world.peer(1).status[&CODE].record.as_ref().unwrap().health, Health::Passed);
}

/// The former path is still a table, which has its own `reload`.
#[test]
fn leaving_a_candidate_at_a_former_path_does_not_reload_the_service_there() {
    let mut runner = run(&[Machines(2), Tables, Limits(PAUSING)], &[Deployed, Push(Code, Good, Staged)]);
    let canary = runner.first_to(ReturnsSlot);
    runner.then(&[Declare(STRICT), Move(Code, 1)]);
    assert_eq!(runner.count(canary, Reloads, 20_000), 1);
}

#[test]
fn return_to_the_path_of_an_unaccepted_release_reloads_the_service() {
    let mut runner = run(&[ByHand, Tables], &[Wait(5000), Move(Code, 1), Wait(FAILURE_MS), Move(Code, 0)]);
    assert_eq!(runner.count(0, Reloads, 10_000), 1);
}

#[test]
fn move_lifts_no_rejection() {
    let mut runner = run(&[], &[Deployed, Push(Settings, Crashes, Direct), Until(0, ReturnsSlot), Move(Code, 1)]);
    assert_eq!(runner.count(0, Asks, 20_000), 1);
}

#[test]
fn shared_data_follows_its_name() {
    run(&[Shares], &[Deployed, Write(0), Move(Code, 1), Deployed]);
}

#[test]
fn machine_gets_no_further_trial_while_its_former_path_has_left_the_rollout() {
    let mut runner = run(&[], &[Wait(5000), Join, Push(Settings, Crashes, Staged), Wait(5000)]);
    runner.then(&[PushOld(Settings, 0, Now), Until(1, Checks), Move(Code, 1), Push(Settings, Good, Staged)]);
    runner.then(&[Until(0, Undrains), Move(Settings, 2), Settle]);
}

#[test]
fn symlink_from_an_earlier_use_of_a_path_is_not_shown_as_running() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Direct), Move(Code, 1), Until(0, ReturnsSlot), Wait(5000)]);
    runner.then(&[Move(Code, 0), Push(Code, FailsCheck, Direct), Settle]);

    let machine = runner.service_status().machines.remove(0);
    for runs in [machine.facts.runs, machine.runs] {
        assert_eq!(runs.iter().find(|it| it.name == "ci/site").unwrap().version, 2);
    }
}

/// It would otherwise stay in a service that the definition no longer has.
#[test]
fn former_path_without_a_release_ends_at_once() {
    let runner = run(&[], &[Deployed, AddKey, Wait(1000), Move(Key, 1), Undeclare, Settle]);
    assert_eq!(runner.world.hosts[0].roster.service_names().len(), 0);
}

#[test]
fn restart_takes_no_halted_move_along() {
    for restart in [&[Restart][..], &[Restart, HurryRestart]] {
        let mut runner = run(&[Machines(2)], &[Deployed, FailStarts(5000), Move(Code, 1), Wait(2 * FAILURE_MS)]);
        runner.then(restart);
        assert!(!runner.ever(20_000, |it| it.report(1, Code).runs.is_some()));
        assert_eq!(runner.machine(1).reloads, 2);
    }
}

#[test]
fn name_that_is_added_again_owes_no_restart_from_its_absence() {
    let mut runner = run(&[], &[Deployed, AddKey, Push(Key, Good, Direct), Deployed, RemoveKey, Wait(5000)]);
    runner.then(&[Restart, Wait(10_000), AddKey]);
    assert_eq!(runner.count(0, Reloads, 20_000), 0);
}

/// The former path stays for its shared data, so the name is linked at both when the service starts.
#[test]
fn name_that_moves_before_the_first_start_needs_no_second_reload() {
    let runner = run(&[Shares], &[Until(0, Swaps), HoldDead(0, 20_000), Move(Code, 2), Settle]);
    assert_eq!(runner.machine(0).reloads, 1);
}
