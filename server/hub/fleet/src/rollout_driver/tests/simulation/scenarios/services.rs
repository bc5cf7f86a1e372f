//! Two services that deploy the same code.

use grapevine_control::wire::verdict::VerdictState;

use super::*;

/// The first machine starts the worker, and the second the shop. Each then asks for its other service.
#[test]
fn first_version_starts_both_services_whichever_each_machine_starts_first() {
    for late_ms in [600, 1400, 3000] {
        run(&[Machines(2), ByHand, After, Workers(2)], &[Withhold(0, Settings, late_ms), Deployed]);
    }
}

#[test]
fn service_that_is_behind_is_not_live_while_the_other_is_unhealthy() {
    run(
        &[Machines(2), Workers(1)],
        &[Wait(5000), Drain(1), RemoveService, Push(Code, Crashes, Staged), PushOld(Code, 0, Now), Wait(30000)],
    );
}

#[test]
fn unhealthy_worker_leaves_the_shop_live() {
    let mut runner = run(&[Workers(1)], &[Deployed]);
    runner.world.peer(0).services().nth(1).unwrap().illness.0 = FOR_EVER;
    runner.apply(Wait(30_000));

    let status = runner.service_status();
    assert_eq!(status.names[Code as usize].state, Some(VerdictState::Unhealthy));
    assert_eq!((status.machines[0].state, status.machines[0].healthy), (VerdictState::Live, Some(true)));

    runner.then(&[Hold(0), Wait(2000), Push(Code, Good, Direct), Wait(5000)]);
    assert_eq!(runner.service_status().machines[0].state, VerdictState::Held);
}

#[test]
fn rollout_can_be_aborted_if_another_service_of_the_name_has_never_started() {
    run(&[Workers(1)], &[AddKey, Wait(30_000), Push(Code, Good, Staged), Settle]);
}

#[test]
fn worker_does_not_pass_a_trial_that_the_shop_has_left() {
    let mut runner =
        run(&[Machines(3), ByHand, PortDrain, WebSockets, Workers(1)], &[Until(1, ReturnsSlot), Wait(1000)]);
    runner.then(&[PushSet(Good, Good, Direct), Push(Code, Good, Staged), Push(Settings, Crashes, Staged), Settle]);
}

#[test]
fn illness_of_the_worker_counts_against_its_own_version_while_the_shop_cannot_start() {
    let mut runner = run(&[Machines(2), Workers(2)], &[Exclude(0), Push(Code, Crashes, Staged)]);
    runner.then(&[Push(Settings, FailsReload, Staged), Repair]);
}
