//! The health and the operation in a service's summary.

use grapevine_control::wire::facts::HealthState;
use grapevine_control::wire::operation::OperationState;

use super::super::definition::NAMES;
use super::*;
use crate::{ServiceDetail, ServicePart};

impl Runner {
    fn operation_state(&mut self) -> OperationState {
        self.service_status().facts.operation.unwrap().state
    }
}

#[test]
fn error_of_an_artifact_is_hidden_from_a_caller_who_may_not_see_it() {
    let mut runner = run(&[], &[Deployed, Sicken(0, FOR_EVER), Wait(30_000)]);
    for is_visible in [true, false] {
        let parts = [ServicePart { name: NAMES[Code as usize].clone(), release: None, is_visible }];
        let status = runner.world.hosts[0].roster.service_status("shop", &parts, &[], ServiceDetail::Machines);
        let facts = &status.machines[0].facts;
        assert_eq!((facts.health, facts.reason.is_some()), (HealthState::Unhealthy, is_visible));
    }
}

#[test]
fn restart_is_incomplete_if_the_last_machine_dies_before_it_is_back() {
    let mut runner = run(&[], &[Deployed, Restart, Until(0, Reloads), FailChecks(FOR_EVER), Wait(2000)]);
    runner.then(&[Kill(0, FOR_EVER), Wait(15_000)]);
    assert_eq!(runner.operation_state(), OperationState::Incomplete);
}

#[test]
fn update_is_incomplete_while_a_machine_that_lacks_it_may_be_reconnecting() {
    let mut runner = run(&[Machines(2)], &[Deployed, Kill(1, FOR_EVER), Wait(15_000), Push(Code, Good, Direct)]);
    runner.then(&[Wait(30_000), StopHosts(Both, 1000), Wait(6000)]);
    assert_eq!(runner.service_status().facts.count(HealthState::Unknown), 1);
    assert_eq!(runner.operation_state(), OperationState::Incomplete);
}

#[test]
fn restart_that_awaits_a_dead_machine_does_not_hide_an_abort() {
    let mut runner = run(&[Machines(2)], &[Deployed, Push(Code, FailsReload, Staged), Wait(FAILURE_MS)]);
    assert_eq!(runner.operation_state(), OperationState::Aborted);

    runner.then(&[Kill(1, FOR_EVER), Wait(15_000), Restart, Wait(30_000)]);
    assert_eq!(runner.operation_state(), OperationState::Aborted);
}

#[test]
fn failure_elsewhere_does_not_block_a_service_that_awaits_no_machine() {
    run(&[Machines(2), Tables], &[Wait(5000), Push(Settings, CrashesOnFirstMachine, Staged), Settle]);
}

#[test]
fn path_that_never_had_a_release_does_not_make_the_health_unknown() {
    let mut runner = run(&[After], &[Wait(5000), Move(Code, 1), Until(0, Checks), Move(Code, 2)]);
    runner.then(&[Push(Settings, TooLarge, Staged), Push(Code, Good, Now), Settle]);
}

#[test]
fn held_machine_is_no_part_of_a_drain() {
    run(&[], &[Wait(1600), Drain(0), Wait(5000), HoldDead(0, 20_000), Wait(50_000)]);
}

#[test]
fn shop_that_cannot_start_leaves_the_health_of_the_worker_alone() {
    let mut runner = run(&[Workers(1)], &[Until(0, Checks), KillIn(0, 2, 1000), Wait(400), Exclude(0), Wait(40_000)]);
    let parts = [ServicePart { name: NAMES[Code as usize].clone(), release: None, is_visible: true }];
    let health = |service| {
        runner.world.hosts[0].roster.service_status(service, &parts, &[], ServiceDetail::Machines).machines[0]
            .facts
            .health
    };
    assert_eq!(["shop", "worker"].map(health), [HealthState::NotStarted, HealthState::Healthy]);
}
