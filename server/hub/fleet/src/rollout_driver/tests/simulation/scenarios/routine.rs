//! Everyday changes of a service that works.

use grapevine_control::wire::deploy_report::Health;

use super::*;

#[test]
fn restart_reloads_each_machine_once() {
    let mut runner = run(&[], &[Deployed, Restart]);
    assert_eq!(runner.count(0, Reloads, 15_000), 1);
}

#[test]
fn names_that_change_together_share_a_reload() {
    let mut runner = run(&[], &[Deployed, PushSet(Good, Good, Direct)]);
    assert_eq!(runner.count(0, Reloads, 15_000), 1);
}

#[test]
fn rollback_takes_up_the_previous_release() {
    let mut runner = run(&[], &[Deployed, Push(Code, Good, Direct), Deployed, PushOld(Code, 1, Direct)]);
    assert_eq!(runner.count(0, Unpacks, 15_000), 0);
    assert!(runner.world.is_deployed());
}

#[test]
fn name_without_a_release_has_no_health() {
    let runner = run(&[], &[Deployed, AddKey, Wait(5000)]);
    assert_eq!([Code, Key].map(|it| runner.report(0, it).health), [Health::Passed, Health::Unknown]);
}
