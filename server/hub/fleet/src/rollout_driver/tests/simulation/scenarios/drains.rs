//! An operator's `machines drain`.

use grapevine_control::wire::deploy_report::Health;

use super::*;

/// Its first start has passed a check, but no release has been accepted: the soak was cut short, and the check now fails.
#[test]
fn service_that_serves_before_it_has_all_names_is_drained() {
    let mut runner = run(&[ByHand], &[Until(0, Undrains), Wait(1000), Kill(0, 3000), Hold(0), AddKey, Wait(1000)]);
    runner.then(&[FailCheck(0, FOR_EVER), Unhold, Wait(10_000), Drain(0), Wait(10_000)]);
    assert!(runner.machine(0).is_drained);
}

#[test]
fn service_that_cannot_start_yet_is_not_left_drained() {
    let runner = run(&[], &[Withhold(0, Settings, FOR_EVER), Wait(5000), Drain(0), Wait(5000), Undrain, Wait(5000)]);
    assert!(!runner.machine(0).is_drained);
}

/// The service runs from before Grapevine, and has just lost the name that it was waiting for.
#[test]
fn first_release_that_awaits_a_reload_is_drained() {
    let runner = run(&[ByHand], &[AddKey, Wait(5000), RemoveKey, Until(0, Redefines), Drain(0), Wait(10_000)]);
    assert!(runner.machine(0).is_drained);
}

#[test]
fn service_that_ran_before_grapevine_gets_its_first_release_and_is_then_drained() {
    let runner = run(&[Machines(2), ByHand], &[Wait(200), Drain(1), Wait(20_000)]);
    assert_eq!([0, 1].map(|it| runner.machine(it).is_serving()), [true, false]);
}

#[test]
fn machine_that_was_undrained_while_off_does_not_drain_again() {
    let mut runner = run(&[], &[Deployed, Drain(0), Until(0, Drains), Wait(1000), Kill(0, 3000), Undrain]);
    assert_eq!(runner.count(0, Drains, 10_000), 0);
    assert!(runner.machine(0).is_serving());
}

/// The mark that revokes its slot arrives before the end of its drain.
#[test]
fn machine_that_was_forgotten_while_drained_does_not_drain_again() {
    let mut runner = run(&[Trickle], &[Deployed, Drain(0), Until(0, Drains), Wait(1000), ForgetDead(0, 3000)]);
    assert_eq!(runner.count(0, Drains, 10_000), 0);
    assert!(runner.machine(0).is_serving());
}

#[test]
fn held_machine_that_was_undrained_while_off_does_not_drain_again() {
    let mut runner =
        run(&[], &[Deployed, Drain(0), Until(0, Drains), Wait(1000), Hold(0), Wait(5000), HoldDead(0, 3000)]);
    assert_eq!(runner.count(0, Drains, 10_000), 0);
}

/// The other machine has had its slot since. It is back only long enough for the servers to list it again.
#[test]
fn machine_that_has_lost_its_slot_and_missed_an_undrain_asks_before_its_next_drain() {
    let mut runner = run(&[Machines(2)], &[Deployed, Drain(0), Drain(1), Wait(30_000), ForgetDead(0, 10_000)]);
    runner.then(&[Wait(10_000), Stop(0, 40_000), Wait(30_000), Drain(0), Wait(30_000)]);
    assert_eq!([0, 1].map(|it| runner.machine(it).is_serving()), [true, false]);

    runner.change(|world| world.database.set_drain(world.peer(1).id, false));
    runner.apply(Wait(10_000));
    assert_eq!([0, 1].map(|it| runner.machine(it).is_serving()), [false, true]);
}

#[test]
fn machine_that_has_missed_an_undrain_stays_drained_in_its_slot() {
    let mut runner = run(&[], &[Deployed, Drain(0), Wait(5000), Kill(0, 3000), Undrain, Wait(1000), Drain(0)]);
    assert_eq!(runner.count(0, Undrains, 20_000), 0);
}

#[test]
fn port_is_closed_again_after_a_reboot() {
    let runner = run(&[PortDrain], &[Deployed, Drain(0), Until(0, Drains), Wait(5000), Reboot(0, 1000), Wait(10_000)]);
    assert!(runner.machine(0).is_drained);
}

#[test]
fn unhealthy_machine_is_drained_before_a_healthy_one() {
    let runner =
        run(&[Machines(2)], &[Deployed, Sicken(1, FOR_EVER), Wait(15_000), Drain(0), Wait(5000), Drain(1), Wait(5000)]);
    assert_eq!([0, 1].map(|it| runner.machine(it).is_drained), [false, true]);
}

#[test]
fn health_is_unknown_while_a_drain_waits_for_connections() {
    let change = [Deployed, Push(Settings, Good, Direct), Until(0, Drains), Wait(5000)];
    let runner = run(&[PortDrain, WebSockets], &change);
    assert_eq!(runner.report(0, Code).health, Health::Unknown);
}
