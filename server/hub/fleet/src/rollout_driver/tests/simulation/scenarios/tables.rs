//! `[[peer.deploy]]` tables that share their commands, but have a check each.

use grapevine_control::wire::deploy_report::Health;

use super::*;

#[test]
fn table_that_another_keeps_drained_gets_a_result() {
    let mut runner = run(&[Tables, Ready], &[Deployed, Push(Code, Good, Direct), Until(0, Drains)]);
    runner.then(&[FailTable(0, Settings, FOR_EVER), Until(0, GivesUp), Wait(5000)]);
    assert!(matches!(runner.report(0, Code).health, Health::Unhealthy(reason) if reason.starts_with("ready: ")));

    // An operator undrains it by hand.
    runner.machine(0).is_drained = false;
    assert!(runner.ever(5000, |it| it.report(0, Code).health == Health::Passed));
}

#[test]
fn table_without_a_way_back_goes_live_while_another_fails() {
    let mut runner = run(&[Tables], &[FailTable(0, Settings, FOR_EVER)]);
    assert!(runner.ever(60_000, |it| it.result(0, Code) == Some(true)));
}

#[test]
fn table_that_becomes_a_service_during_its_first_start_is_still_checked() {
    let mut runner = run(&[Tables], &[Withhold(0, Code, FOR_EVER), Sicken(0, 10_000), Until(0, Reloads)]);
    runner.apply(Declare(STRICT));
    assert!(runner.ever(30_000, |it| it.machine(0).is_serving()));
}

#[test]
fn service_whose_only_release_was_unlinked_is_stopped_before_its_removal() {
    let mut runner =
        run(&[Tables], &[Push(Code, FailsCheck, Direct), Push(Settings, FailsCheck, Direct), Wait(10_000)]);
    runner.then(&[Push(Code, Good, Staged), Until(0, Undrains), Abort(Code, Staged), Wait(40_000)]);
    runner.then(&[Declare(STRICT), RemoveService, Wait(10_000)]);
    assert!(!runner.machine(0).is_loaded());
}
