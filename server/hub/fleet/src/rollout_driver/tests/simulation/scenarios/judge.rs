//! Tests the simulation's own checks, some with a rule of Grapevine 0.5.0.

use super::*;
use crate::rollout_driver::tests::simulation::machine::OldRule;
use crate::rollout_driver::tests::simulation::script::Op;

/// Rolls three serving machines back twice, with a fault on all. Returns how many still serve.
fn roll_back_with(fault: Op, old_rule: Option<OldRule>) -> usize {
    let mut runner = run(&[Machines(3)], &[Deployed, fault]);
    runner.world.peers.iter().for_each(|peer| peer.machine().old_rule = old_rule);

    for _ in 0..2 {
        // Longer than a failed change and its failed revert.
        runner.then(&[Push(Code, Good, Direct), Wait(60_000)]);
        // The machine that has failed is no longer first in line.
        for machine in 0..3 {
            if !runner.world.peer(machine).machine().is_serving() {
                runner.apply(Stop(machine, FOR_EVER));
            }
        }
    }
    runner.world.peers.iter().filter(|peer| peer.machine().is_serving()).count()
}

#[test]
fn current_rules_lose_only_the_first_machine() {
    assert_eq!([FailChecks(FOR_EVER), FailStarts(FOR_EVER)].map(|fault| roll_back_with(fault, None)), [2, 2]);
}

#[test]
#[should_panic(expected = "out of service")]
fn limit_breaks_if_a_failed_check_needs_no_slot() {
    roll_back_with(FailChecks(FOR_EVER), Some(OldRule::FailedCheckNeedsNoSlot));
}

#[test]
#[should_panic(expected = "out of service")]
fn limit_breaks_if_a_failure_returns_the_slot() {
    roll_back_with(FailStarts(FOR_EVER), Some(OldRule::FailureReturnsTheSlot));
}
