//! Fleet configurations, which pass or fail with the services that they change.

use super::*;
use crate::rollout_driver::tests::simulation::definition::FLEET;

#[test]
fn configuration_may_move_a_name_that_has_never_been_published() {
    run(&[Fleet], &[Deployed, AddKey, Deployed, Move(Key, 1), Deployed]);
}

#[test]
fn configuration_that_is_pushed_again_retries_its_failed_move() {
    run(&[Fleet], &[Deployed, Move(Code, 1), Until(0, Reloads), Crash(0), Wait(40_000), Move(Code, 1), Deployed]);
}

#[test]
fn name_that_returns_to_a_failing_service_does_not_fail_its_configuration() {
    let mut runner = run(&[Fleet], &[AddKey, Push(Key, Good, Direct), Deployed, RemoveKey, Deployed]);
    runner.then(&[EditCommands, Deployed, Sicken(0, FOR_EVER), Wait(15_000), AddKey]);
    assert!(runner.ever(60_000, |it| it.world.is_defined()));
}

#[test]
fn move_that_has_failed_earlier_does_not_fail_a_later_configuration() {
    // A configuration passes on a held machine, which makes the move later.
    let mut runner = run(&[Fleet], &[Deployed, Move(Code, 1), Until(0, Redefines), Hold(0), Wait(10_000), Unhold]);
    runner.then(&[Until(0, Reloads), Crash(0), Until(0, ReturnsSlot), Wait(5000), Declare(PAUSING), Wait(30_000)]);
    assert!(runner.world.is_defined());
}

#[test]
fn machine_that_blocks_the_revert_of_a_configuration_gets_its_fix() {
    let mut runner = run(&[Machines(2), Fleet, FleetPolicy(PAUSING)], &[Deployed, Chmod(Settings, Private)]);
    let canary = runner.first_to(ReturnsSlot);
    runner.then(&[Withhold(canary, Settings, 15_000), Push(Settings, Crashes, Direct), Wait(20_000)]);

    // To restore the mode, the canary needs the version that the other machine has rejected.
    runner.change(|world| world.abort(FLEET, false));
    runner.apply(Wait(10_000));

    // The next configuration reaches only that other machine, so the canary is still reverting.
    runner.world.peers[usize::from(canary)].withheld_ms[FLEET] = FOR_EVER;
    runner.then(&[Chmod(Settings, Unset), EditCommands]);
    assert!(runner.ever(10_000, |it| it.machine(1 - canary).events.contains(&Redefines)));
}
