//! The outcomes of operations, and the content that rollbacks withdraw.

use grapevine_control::wire::facts::ActivityState;
use grapevine_control::wire::halt::HaltRemedy;
use grapevine_control::wire::operation::OperationOutcome::{self, Aborted, Failed, Open, Succeeded, Superseded};
use grapevine_control::wire::operation::OperationState;

use super::super::definition::{CODE, KEY};
use super::*;

impl Runner {
    /// Leaves out the first pushes of the code and the settings.
    fn outcomes(&self) -> Vec<OperationOutcome> {
        self.world.database.journal.records.iter().skip(2).map(|it| it.operation.outcome).collect()
    }

    fn latest_version(&self) -> u64 {
        self.world.database.names[CODE].latest().version.0
    }
}

#[test]
fn finished_restart_stays_finished_through_a_drain_and_a_server_restart() {
    let mut runner = run(&[Machines(3)], &[Deployed, Restart, Settle, Drain(0), Wait(10_000), Kill(1, FOR_EVER)]);
    runner.then(&[StopHosts(Both, 2000), Wait(30_000)]);
    assert_eq!(runner.outcomes(), [Succeeded; 2]);
    assert_eq!(runner.service_status().facts.operation.unwrap().state, OperationState::Finished);
}

#[test]
fn machine_that_has_finished_stays_finished_while_the_operation_awaits_another() {
    let mut runner = run(&[Machines(2), Limits(Rules { parallel: 2, ..STRICT })], &[Deployed, Kill(1, 90_000)]);
    runner.then(&[Wait(15_000), Restart, Wait(30_000), Kill(0, FOR_EVER), StopHosts(Both, 2000), Wait(15_000)]);
    assert_eq!(runner.outcomes(), [Open]);

    runner.apply(Wait(90_000));
    assert_eq!(runner.outcomes(), [Succeeded]);
}

#[test]
fn each_ending_has_its_outcome_and_a_later_illness_changes_none() {
    let mut runner = run(&[Machines(2)], &[Deployed, Push(Code, FailsReload, Staged), Settle]);
    runner.then(&[Push(Code, Crashes, Direct), Settle, Push(Code, Good, Staged), Push(Code, Good, Staged), Settle]);
    runner.then(&[Hang(0, FOR_EVER), Wait(60_000)]);
    assert_eq!(runner.outcomes(), [Aborted, Failed, Superseded, Succeeded]);
}

#[test]
fn drain_of_the_last_serving_machine_stays_open_until_it_is_drained() {
    let runner = run(&[Machines(2)], &[Deployed, Drain(0), Wait(10_000), Drain(1), Wait(60_000)]);
    assert_eq!(runner.outcomes(), [Succeeded, Open]);
}

#[test]
fn neither_a_second_rollback_nor_the_job_of_the_bad_release_brings_it_back() {
    let mut runner = run(&[Machines(2)], &[Deployed, Push(Code, Good, Staged), Settle, RollBack(Code, Direct), Settle]);
    runner.then(&[RollBack(Code, Direct), RollBack(Code, Now), Rerun(Code, 0), Settle]);
    assert_eq!((runner.latest_version(), runner.outcomes()), (3, vec![Succeeded; 2]));

    // Its version has lost its hash by now.
    runner.then(&[Push(Code, Good, Direct), Push(Code, Good, Direct), Push(Code, Good, Direct), Rerun(Code, 3)]);
    assert_eq!((runner.latest_version(), runner.withdrawals.refusals), (6, 2));
}

#[test]
fn failed_rollback_withdraws_nothing_until_its_retry() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Staged), Settle, FailStarts(FOR_EVER)]);
    runner.then(&[RollBack(Code, Direct), Wait(90_000), RollBack(Code, Direct), Rerun(Code, 0)]);
    assert_eq!((runner.outcomes(), runner.withdrawals.refusals), (vec![Succeeded, Failed, Open], 1));

    runner.then(&[Wait(90_000), Rerun(Code, 0)]);
    assert_eq!(runner.outcomes(), [Succeeded, Failed, Failed, Open]);
}

/// The machine has the latest version as soon as it has left the candidate.
#[test]
fn discard_stays_open_while_its_last_machine_soaks() {
    let mut runner = run(&[Limits(PAUSING)], &[Deployed, Push(Code, Good, Staged), Until(0, ReturnsSlot)]);
    runner.apply(RollBack(Code, Direct));
    let is_soaking =
        |runner: &mut Runner| runner.service_status().machines[0].facts.activity.state == ActivityState::Soaking;

    let mut soaking_ticks = 0;
    while runner.outcomes()[1] == Open {
        runner.tick();
        soaking_ticks += usize::from(is_soaking(&mut runner));
    }
    assert!(soaking_ticks > 0 && !is_soaking(&mut runner), "{soaking_ticks}");
    assert_eq!(runner.outcomes(), [Superseded, Succeeded]);
}

/// The discard is of a second rollout, in which the machine has no trial.
#[test]
fn discard_waits_for_a_machine_whose_report_of_a_candidate_is_late() {
    let before = [Deployed, Wait(5000), Push(Settings, Good, Staged), Wait(2000)];
    let mut runner = run(&[Fleet, Ready, Jitter(365)], &before);
    runner.then(&[Rerun(Settings, 0), RollBack(Settings, Direct), Settle]);
    assert_eq!(runner.outcomes().last(), Some(&Succeeded));
}

/// One server has the report of the first rollout's candidate, and takes back the trial's slot. The other judges the discard.
#[test]
fn discard_waits_for_a_machine_that_drains_for_an_earlier_candidate() {
    let before = [Deployed, Wait(55_000), Push(Settings, Good, Staged), Wait(2000), RollBack(Settings, Now), Wait(400)];
    let mut runner = run(&[Machines(3), Fleet, FleetPolicy(STRICT), Ready, Jitter(365)], &before);
    runner.then(&[Rerun(Settings, 0), Wait(400), RollBack(Settings, Direct), Settle]);
    assert_eq!(runner.outcomes().last(), Some(&Succeeded));
}

#[test]
fn operation_without_a_machine_fails_and_is_watched_no_longer() {
    let runner = run(&[], &[Deployed, Hold(0), Wait(2000), Restart, Wait(10_000)]);
    assert_eq!(runner.outcomes(), [Failed]);
    assert!(runner.world.database.journal.records.iter().all(|it| !it.is_watched));
}

#[test]
fn restart_fails_if_the_service_has_never_started() {
    let runner = run(&[], &[Push(Settings, FailsReload, Staged), Wait(FAILURE_MS), Restart, Wait(FAILURE_MS)]);
    assert_eq!(runner.outcomes(), [Failed; 2]);
}

#[test]
fn restart_fails_if_it_leaves_the_service_unhealthy_with_only_one_name_counted() {
    let mut runner = run(&[ByHand], &[Push(Settings, Crashes, Staged), Wait(30_000), Push(Code, Good, Staged)]);
    runner.then(&[Restart, Wait(150_000)]);
    assert_eq!(runner.outcomes().last(), Some(&Failed));
}

#[test]
fn restart_does_not_wait_for_a_name_whose_first_release_was_unlinked() {
    let mut runner = run(&[], &[Deployed, AddKey, Push(Key, NeverStarts, Direct), Wait(2 * FAILURE_MS), Restart]);
    assert_eq!(runner.count(0, Reloads, 10_000), 1);
    assert_eq!(runner.outcomes(), [Failed, Succeeded]);
}

#[test]
fn restart_reaches_a_service_whose_moves_have_all_failed() {
    let mut runner = run(&[], &[Deployed, FailStarts(5000), Move(Code, 1), Move(Settings, 1), Wait(2 * FAILURE_MS)]);
    runner.apply(Restart);
    assert_eq!(runner.count(0, Reloads, 10_000), 1);
    assert_eq!(runner.outcomes(), [Succeeded]);
}

#[test]
fn failed_first_version_advises_no_rollback_and_does_not_seem_to_block_a_restart() {
    let mut runner = run(&[Machines(2)], &[Deployed, AddKey, Push(Key, NeverStarts, Direct), Wait(2 * FAILURE_MS)]);
    let halt = runner.world.hosts[0].roster.halt(&runner.world.database.names[KEY].file).unwrap();
    let remedy = halt.remedy;

    runner.apply(Restart);
    let is_blocked = |it: &Runner| it.world.describe(it.world.database.journal.records.last().unwrap()).wait.is_some();
    let seems_blocked = is_blocked(&runner) || runner.ever(20_000, is_blocked);
    assert_eq!((remedy, seems_blocked), (HaltRemedy::PushOrHold, false));
    assert_eq!(runner.outcomes(), [Failed, Succeeded]);
}
