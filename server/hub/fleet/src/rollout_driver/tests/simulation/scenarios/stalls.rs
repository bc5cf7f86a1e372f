//! Changes that must end, or wait with a remedy that ends them.

use grapevine_control::wire::wait::WaitReason;

use super::super::definition::{CODE, KEYS};
use super::*;

#[test]
fn fix_that_waits_for_its_partner_is_pushed_with_it() {
    let fixes = [Push(Settings, Good, Staged), Push(Code, Good, Staged), Settle];
    run(&[Tables, After], &[PushSet(NeedsPartner, NeedsPartner, Now), Wait(30_000)]).then(&fixes);
}

#[test]
fn rollout_without_a_reader_says_so() {
    run(&[], &[Deployed, Exclude(0), Push(Code, Good, Staged), Settle]);
}

#[test]
fn rollout_of_a_removed_service_says_so() {
    run(&[], &[Deployed, Push(Settings, Good, Staged), RemoveService, Settle]);
}

#[test]
fn set_is_tried_again_after_one_of_its_names_has_moved() {
    run(&[SlowStop(8000)], &[Wait(5000), PushSet(Good, Good, Staged), Wait(1400), Move(Code, 1), Settle]);
}

#[test]
fn configuration_shows_the_halt_that_keeps_its_services_waiting() {
    run(
        &[Machines(2), Fleet, FleetPolicy(STRICT)],
        &[
            Until(0, Undrains),
            PushSet(Good, Good, Direct),
            Push(Settings, FailsReload, Direct),
            Move(Settings, 2),
            Settle,
        ],
    );
}

#[test]
fn rollout_says_so_when_every_machine_is_stuck_in_a_move() {
    run(
        &[Machines(3)],
        &[
            Wait(10000),
            Push(Settings, NeedsPartner, Direct),
            Push(Settings, Good, Staged),
            Until(0, ReturnsSlot),
            Wait(5000),
            Move(Settings, 1),
            Settle,
        ],
    );
}

#[test]
fn trial_first_withdraws_the_tied_candidate_of_a_replaced_set() {
    run(
        &[Machines(2), Limits(Rules { parallel: 4, failures: 2, pauses: false, by_zone: false })],
        &[
            Wait(5000),
            PushSet(Good, CrashesOnFirstMachine, Staged),
            Wait(30000),
            PushSet(Good, Good, Staged),
            Until(1, Drains),
            Push(Settings, Good, Staged),
            Settle,
        ],
    );
}

#[test]
fn correction_frees_a_machine_that_applies_a_failed_configuration() {
    run(
        &[Machines(2), Limits(Rules { parallel: 40, failures: 2, pauses: true, by_zone: false }), Fleet, After],
        &[
            Push(Key, CrashesOnFirstMachine, Staged),
            Wait(30000),
            AddKey,
            Push(Code, Good, Now),
            Push(Settings, TooLarge, Staged),
            Push(Code, Good, Staged),
            Until(1, ReturnsSlot),
            Move(Settings, 0),
            Until(0, Swaps),
            Push(Settings, Good, Now),
            Wait(2000),
            Move(Settings, 2),
            Push(Key, Good, Direct),
            Settle,
        ],
    );
}

/// web-0 cannot undrain, and gets neither name. web-1 needs a turn for the settings before it can try the code.
#[test]
fn rollout_names_the_failed_holder_that_blocks_the_name_which_its_candidate_awaits() {
    let mut runner = run(&[Machines(2), After], &[Deployed, FailUndrains(FOR_EVER), Push(Settings, Good, Direct)]);
    runner.then(&[Until(0, GivesUp), Withhold(0, Settings, FOR_EVER), Push(Settings, Good, Direct)]);
    runner.then(&[Exclude(0), Push(Code, Good, Staged), Wait(10_000)]);

    let wait = runner.world.hosts[0].roster.blockage(KEYS[CODE], true).unwrap();
    assert_eq!((wait.reason, wait.machines), (WaitReason::Failed, vec!["web-0".to_owned()]));
}
