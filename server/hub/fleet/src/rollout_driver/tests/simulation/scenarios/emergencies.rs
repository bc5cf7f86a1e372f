//! `--now`, hung services, and the drains that an incident finds in place.

use super::*;

#[test]
fn only_a_hurried_change_cuts_the_wait_for_connections_short() {
    for (how, reloads) in [(Direct, 0), (Now, 1)] {
        let mut runner = run(&[PortDrain, WebSockets], &[Deployed, Push(Code, Good, how), Until(0, Drains)]);
        assert_eq!(runner.count(0, Reloads, 3000), reloads, "{how:?}");
    }
}

#[test]
fn hurry_ends_the_wait_of_an_earlier_change() {
    let mut runner = run(&[PortDrain, WebSockets], &[Deployed, Push(Code, Good, Staged), Until(0, Drains), Wait(3000)]);
    runner.apply(Push(Code, Good, Now));
    assert!(runner.ever(8000, |it| it.world.is_deployed()));
}

#[test]
fn hung_service_is_not_given_time_for_its_connections() {
    let mut runner = run(&[PortDrain, WebSockets], &[Deployed, Hang(0, FOR_EVER), Until(0, Fails)]);
    runner.then(&[Push(Code, Good, Direct), Until(0, Drains)]);
    assert_eq!(runner.count(0, Reloads, 3000), 1);
}

#[test]
fn operator_drains_a_hung_service_without_waiting_for_its_connections() {
    let mut runner = run(&[PortDrain, WebSockets], &[Deployed, Hang(0, FOR_EVER), Until(0, Fails)]);
    runner.then(&[Drain(0), Until(0, Drains), Wait(3000), Undrain]);
    assert!(runner.ever(2000, |it| !it.report(0, Code).is_in_maintenance));
}

#[test]
fn hurried_restart_reaches_all_machines_at_once() {
    let mut runner = run(&[Machines(3), PortDrain, WebSockets], &[Deployed, Restart, Wait(5000), HurryRestart]);
    runner.apply(Wait(4000));
    assert_eq!([0, 1, 2].map(|it| runner.machine(it).reloads), [2; 3]);
}

#[test]
fn waiting_drain_yields_only_to_a_hurried_change() {
    for (how, swaps) in [(Direct, 0), (Now, 1)] {
        let mut runner = run(&[Machines(2)], &[Deployed, Drain(0), Until(0, Drains), Drain(1), Until(1, Asks)]);
        runner.apply(Push(Code, Good, how));
        assert_eq!(runner.count(1, Swaps, 10_000), swaps, "{how:?}");

        runner.then(&[Undrain, Drain(1), Until(1, Drains)]);
    }
}

#[test]
fn drained_canary_leaves_an_aborted_candidate_before_it_is_undrained() {
    let mut runner = run(&[Machines(2), Limits(PAUSING)], &[Deployed, Push(Code, Good, Staged)]);
    let canary = runner.first_to(ReturnsSlot);
    runner.then(&[Drain(canary), Until(canary, Drains), Abort(Code, Staged), Wait(3000), Undrain]);
    runner.apply(Until(canary, Undrains));
    assert!(!runner.runs_candidate(canary, Code));
}

#[test]
fn drained_machine_takes_the_versions_that_it_has_missed_before_it_is_undrained() {
    let mut runner = run(&[], &[Deployed, Drain(0), Until(0, Drains), Push(Code, Good, Direct), Wait(5000)]);
    runner.then(&[Undrain, Until(0, Undrains)]);
    assert_eq!(runner.machine(0).runs(0), runner.world.database.names[0].latest().content);
}

#[test]
fn drained_machine_returns_without_a_version_that_is_halted() {
    let limits = Limits(Rules { parallel: 2, ..STRICT });
    let mut runner = run(&[Machines(2), limits], &[Deployed, Drain(0), Until(0, Drains), Push(Code, Crashes, Direct)]);
    runner.then(&[Until(1, ReturnsSlot), Undrain]);
    assert_eq!(runner.count(0, Swaps, 12_000), 0);
    assert!(runner.machine(0).is_serving());
}
