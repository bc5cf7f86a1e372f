//! One scenario for each decision of the planner. The service has the names [`CODE`] and [`ENV`].

use grapevine_control::wire::deploy_state::HeldSlot;

use super::*;

const CODE: Id = Id(0);
const ENV: Id = Id(1);
const TURN: Permit = Permit::Turn { soak_ms: None };
/// The identities of the live and the wanted release of each name.
const OLD: [u64; 2] = [1, 10];
const NEW: [u64; 2] = [2, 20];

fn duty(id: Id, action: Action) -> Move {
    Move { id, action }
}

fn asks(moves: &[Move]) -> Next {
    Next::Wait(Wait::Slot(Request::Change(moves.to_vec())))
}

fn changes(permit: Permit, moves: &[Move]) -> Next {
    Next::Change(permit, moves.to_vec())
}

/// Returns a healthy service under a policy.
fn serving() -> Situation {
    let names = [CODE, ENV].map(|id| Name { id, current: OLD[id.0], base: OLD[id.0], ..Name::default() }).into();
    Situation { names, found: Found::Ready, is_over: true, ..Situation::default() }
}

impl Situation {
    fn with(mut self, id: Id, change: impl FnOnce(&mut Name)) -> Self {
        change(&mut self.names[id.0]);
        self
    }

    fn wanting(self, id: Id, want: Want) -> Self {
        self.with(id, |name| name.want = Some(Want { identity: NEW[id.0], ..want }))
    }

    fn pushed(self, id: Id) -> Self {
        self.wanting(id, Want::default())
    }

    fn offered(self, id: Id, origin: Origin) -> Self {
        self.wanting(id, Want { origin, ..Want::default() })
    }

    fn rejected(self, id: Id, revision: [u64; 2]) -> Self {
        let want = Want { has_failed: true, ..Want::default() };
        self.wanting(id, want).with(id, |name| name.rejected.push(revision.iter().sum()))
    }

    fn granting(self, asked: &[Move], names: &[Id]) -> Self {
        Self {
            answer: Answer::Granted { asked: Request::Change(asked.to_vec()), names: names.to_vec(), permit: TURN },
            ..self
        }
    }

    /// The service has its slot, and has been reloaded with the new release of `id`.
    fn changing(mut self, id: Id, phase: Phase, found: Found) -> Self {
        self.state.slot = Some(HeldSlot { number: 1, soak_ms: 0, has_failed: false });
        self.state.phase = phase;
        self.names[id.0].current = NEW[id.0];
        self.names[id.0].is_changing = true;
        Self { found, is_starting: phase != Phase::Serving, is_over: false, ..self }
    }

    fn owing(self, id: Id, duty: Action) -> Self {
        self.with(id, |name| name.duty = Some(duty))
    }
}

fn failed_holder() -> Situation {
    let slot = Some(HeldSlot { number: 1, soak_ms: 0, has_failed: true });
    let state = GroupState { phase: Phase::Drained, slot, ..GroupState::default() };
    Situation { state, found: Found::Failure, is_over: false, ..serving() }
}

#[test]
fn release_is_unpacked_before_its_slot_is_requested() {
    assert_eq!(
        plan(&serving().wanting(CODE, Want { unpacking: Unpacking::Due, ..Want::default() })),
        Next::Unpack(CODE)
    );
    assert_eq!(plan(&serving().pushed(CODE)), asks(&[Move::deploy(CODE)]));
}

#[test]
fn every_duty_needs_a_slot() {
    for due in [Action::Revert, Action::Withdraw, Action::Reload, Action::Stop] {
        assert_eq!(plan(&serving().owing(CODE, due)), asks(&[duty(CODE, due)]));
    }
}

#[test]
fn failing_check_is_no_reason_to_go_ahead() {
    assert_eq!(plan(&Situation { found: Found::Failure, ..serving().pushed(CODE) }), asks(&[Move::deploy(CODE)]));
}

#[test]
fn machine_waits_without_a_server() {
    let cut_off = Situation { answer: Answer::Silence, ..serving().pushed(CODE) };
    assert_eq!(plan(&cut_off), Next::Wait(Wait::Server(Request::Change(vec![Move::deploy(CODE)]))));
}

#[test]
fn service_that_is_down_new_or_without_a_policy_needs_no_slot() {
    for permit in [Permit::Down, Permit::New, Permit::NoPolicy] {
        let exempt = Situation { standing: Standing::Exempt(permit), ..serving().pushed(CODE) };
        assert_eq!(plan(&exempt), changes(permit, &[Move::deploy(CODE)]));
    }
}

#[test]
fn first_start_waits_to_learn_whether_the_service_already_runs() {
    assert_eq!(plan(&Situation { standing: Standing::Unknown, ..serving().pushed(CODE) }), Next::Wait(Wait::Health));
}

#[test]
fn held_machine_ignores_a_grant() {
    let granted = serving().pushed(CODE).granting(&[Move::deploy(CODE)], &[CODE]);
    assert_eq!(plan(&Situation { mode: Mode::Held, ..granted }), Next::Wait(Wait::Held));
}

#[test]
fn machine_that_has_missed_settings_and_code_takes_both_in_one_change() {
    let behind = serving().wanting(CODE, Want { after: vec![ENV], ..Want::default() });
    assert_eq!(plan(&behind), Next::Wait(Wait::Idle));

    let both = [Move::deploy(CODE), Move::deploy(ENV)];
    assert_eq!(plan(&behind.pushed(ENV).granting(&both, &[CODE, ENV])), changes(TURN, &both));
}

#[test]
fn grant_covers_only_its_request_and_its_names() {
    let both = [Move::deploy(CODE), Move::deploy(ENV)];
    let behind = serving().pushed(CODE).pushed(ENV);
    assert_eq!(plan(&behind.clone().granting(&[Move::deploy(CODE)], &[CODE])), asks(&both));
    assert_eq!(plan(&behind.granting(&both, &[ENV])), changes(TURN, &[Move::deploy(ENV)]));
}

#[test]
fn undrain_repeats_until_ready_passes() {
    for (phase, found, next) in [
        (Phase::Drained, Found::Failure, Next::Wait(Wait::Health)),
        (Phase::Drained, Found::Healthy, Next::Undrain),
        (Phase::Undrained, Found::Healthy, Next::Undrain),
        (Phase::Undrained, Found::Ready, Next::Resume),
    ] {
        assert_eq!(plan(&serving().changing(CODE, phase, found)), next);
    }
}

#[test]
fn slot_is_returned_only_after_the_soak() {
    let soaking = serving().changing(CODE, Phase::Serving, Found::Ready);
    assert_eq!(plan(&soaking), Next::Wait(Wait::Idle));
    assert_eq!(plan(&Situation { is_over: true, ..soaking }), Next::Finish);
}

#[test]
fn crash_in_the_soak_and_an_expired_trial_revert_in_the_same_slot() {
    for due in [Action::Revert, Action::Withdraw] {
        let soaking = serving().changing(CODE, Phase::Serving, Found::Failure).owing(CODE, due);
        assert_eq!(plan(&soaking), changes(Permit::Unfinished, &[duty(CODE, due)]));
    }
}

#[test]
fn urgent_key_can_be_granted_during_the_soak_of_another_name() {
    let soaking = serving().changing(CODE, Phase::Serving, Found::Ready).pushed(ENV);
    assert_eq!(plan(&soaking), asks(&[Move::deploy(ENV)]));
    assert_eq!(plan(&soaking.granting(&[Move::deploy(ENV)], &[ENV])), changes(TURN, &[Move::deploy(ENV)]));
}

#[test]
fn failed_holder_keeps_its_slot_and_takes_the_fix_of_any_name() {
    assert_eq!(plan(&failed_holder()), Next::Wait(Wait::Idle));
    for origin in [Origin::Version, Origin::Admission] {
        assert_eq!(plan(&failed_holder().offered(ENV, origin)), changes(Permit::Unfinished, &[Move::deploy(ENV)]));
    }
}

#[test]
fn failed_holder_can_be_removed_or_redefined() {
    assert_eq!(
        plan(&failed_holder().owing(CODE, Action::Stop)),
        changes(Permit::Unfinished, &[duty(CODE, Action::Stop)])
    );
    assert_eq!(plan(&Situation { mode: Mode::Ending, ..failed_holder() }), Next::End);
}

#[test]
fn machine_that_has_recovered_declines_a_trial_without_a_slot() {
    assert_eq!(plan(&serving().offered(CODE, Origin::Admission)), Next::Decline(CODE));
    let soaking = serving().changing(CODE, Phase::Serving, Found::Ready);
    assert_eq!(plan(&soaking.offered(CODE, Origin::Admission)), Next::Decline(CODE));
}

#[test]
fn trial_does_not_take_along_a_version_that_may_be_halted() {
    assert_eq!(
        plan(&serving().offered(CODE, Origin::Trial).pushed(ENV)),
        changes(Permit::Trial, &[Move::deploy(CODE)])
    );
}

#[test]
fn waiting_rollback_is_not_judged_together_with_a_bad_trial() {
    let restarted = serving().changing(CODE, Phase::Draining, Found::Failure).pushed(ENV);
    assert_eq!(plan(&restarted), Next::Wait(Wait::Health));
    assert_eq!(
        plan(&restarted.owing(CODE, Action::Revert)),
        changes(Permit::Unfinished, &[duty(CODE, Action::Revert)])
    );
}

#[test]
fn good_push_leaves_out_a_bad_latest_version() {
    let rejected = serving().rejected(CODE, [NEW[0], OLD[1]]);
    assert_eq!(plan(&rejected), Next::Wait(Wait::Idle));
    assert_eq!(plan(&rejected.pushed(ENV)), asks(&[Move::deploy(ENV)]));
}

#[test]
fn versions_that_have_each_failed_alone_are_tried_together_once() {
    let failing = serving().changing(ENV, Phase::Drained, Found::Failure).owing(ENV, Action::Revert);
    let each_alone = failing.rejected(CODE, [NEW[0], OLD[1]]).rejected(ENV, [OLD[0], NEW[1]]);
    assert_eq!(plan(&each_alone), changes(Permit::Unfinished, &[Move::deploy(CODE), Move::deploy(ENV)]));
    assert_eq!(plan(&each_alone.rejected(CODE, NEW)), changes(Permit::Unfinished, &[duty(ENV, Action::Revert)]));
}

#[test]
fn service_that_has_failed_beside_another_gets_one_attempt_alone() {
    let together = serving().rejected(CODE, NEW).rejected(ENV, NEW);
    assert_eq!(plan(&together), Next::Wait(Wait::Idle));

    let apart = together.with(ENV, |name| name.service = ENV);
    assert_eq!(plan(&apart), asks(&[Move::deploy(CODE)]));

    let apart = apart.rejected(CODE, [NEW[0], OLD[1]]);
    assert_eq!(plan(&apart), asks(&[Move::deploy(ENV)]));
    assert_eq!(plan(&apart.rejected(ENV, [OLD[0], NEW[1]])), Next::Wait(Wait::Idle));
}

#[test]
fn stopping_peer_finishes_a_revert_but_begins_nothing() {
    let stopping = Situation { mode: Mode::Ending, ..serving() };
    assert_eq!(plan(&stopping.clone().owing(CODE, Action::Revert)), Next::End);

    let failing = stopping.changing(CODE, Phase::Drained, Found::Failure).owing(CODE, Action::Revert);
    assert_eq!(plan(&failing), changes(Permit::Unfinished, &[duty(CODE, Action::Revert)]));
}

#[test]
fn slot_that_may_have_been_revoked_covers_a_revert_but_no_new_release() {
    let restarted = Situation { mode: Mode::InDoubt, ..serving().changing(CODE, Phase::Draining, Found::Healthy) };
    assert_eq!(plan(&restarted.clone().pushed(CODE)), Next::Undrain);

    let failing = restarted.pushed(CODE).owing(CODE, Action::Revert);
    assert_eq!(plan(&failing), changes(Permit::Unfinished, &[duty(CODE, Action::Revert)]));
    assert_eq!(plan(&Situation { mode: Mode::InDoubt, ..failed_holder().pushed(ENV) }), asks(&[Move::deploy(ENV)]));
}

/// Returns a service that runs both names of a set, and may still go back from it.
fn on_set(is_exact: bool) -> Situation {
    serving()
        .with(CODE, |it| it.partners = vec![Partner { id: ENV, is_exact }])
        .with(ENV, |it| it.partners = vec![Partner { id: CODE, is_exact }])
}

#[test]
fn version_that_may_be_part_of_a_set_asks_but_does_not_use_its_turn() {
    let unsure = serving().wanting(CODE, Want { awaits_ties: true, ..Want::default() });
    assert_eq!(plan(&unsure.granting(&[Move::deploy(CODE)], &[CODE])), asks(&[Move::deploy(CODE)]));
}

#[test]
fn turn_for_one_member_withdraws_the_whole_set() {
    let both = [duty(CODE, Action::Withdraw), duty(ENV, Action::Withdraw)];
    let aborted = on_set(true).with(ENV, |it| it.duty = Some(Action::Withdraw));
    assert_eq!(plan(&aborted), asks(&both));
    assert_eq!(plan(&aborted.granting(&both, &[ENV])), changes(TURN, &both));
}

#[test]
fn candidate_that_replaces_one_member_withdraws_the_other() {
    let replaced = on_set(true).offered(CODE, Origin::Trial);
    assert_eq!(plan(&replaced), changes(Permit::Trial, &[Move::deploy(CODE), duty(ENV, Action::Withdraw)]));
    assert_eq!(plan(&on_set(false).pushed(CODE)), asks(&[Move::deploy(CODE)]));
}

#[test]
fn trial_brings_the_rejected_version_that_its_base_is_tied_to() {
    let fix = Want { origin: Origin::Trial, after: vec![ENV], ..Want::default() };
    let behind = serving().wanting(CODE, fix).rejected(ENV, [3, NEW[1]]);
    assert_eq!(plan(&behind), changes(Permit::Trial, &[Move::deploy(CODE), Move::deploy(ENV)]));
}

#[test]
fn version_does_not_repeat_the_revision_in_which_its_tie_has_failed() {
    let tied = Want { after: vec![ENV], ..Want::default() };
    assert_eq!(plan(&serving().wanting(CODE, tied).rejected(ENV, NEW)), Next::Wait(Wait::Idle));
}

#[test]
fn retried_trial_repeats_the_revision_in_which_it_has_failed() {
    let retry = Want { origin: Origin::Trial, after: vec![ENV], ..Want::default() };
    let behind = serving().wanting(CODE, retry).rejected(ENV, NEW);
    assert_eq!(plan(&behind), changes(Permit::Trial, &[Move::deploy(CODE), Move::deploy(ENV)]));
}

#[test]
fn members_of_a_set_are_linked_together_before_a_first_start() {
    let early = |other| Want { origin: Origin::Early, after: vec![other], ..Want::default() };
    let set = serving().wanting(CODE, early(ENV)).wanting(ENV, early(CODE));
    assert_eq!(plan(&set), changes(Permit::Incomplete, &[Move::deploy(CODE), Move::deploy(ENV)]));
}

#[test]
fn name_that_starts_the_service_brings_the_rest_of_its_set() {
    let last = Want { after: vec![ENV], ..Want::default() };
    let early = Want { origin: Origin::Early, after: vec![CODE], ..Want::default() };
    assert_eq!(
        plan(&serving().wanting(CODE, last).wanting(ENV, early)),
        asks(&[Move::deploy(CODE), Move::deploy(ENV)])
    );
}

#[test]
fn service_that_was_down_and_is_undrained_takes_a_release_only_if_it_fails_again() {
    let mut returning = serving().changing(CODE, Phase::Undrained, Found::Nothing).offered(CODE, Origin::Admission);
    returning.state.slot = None;
    returning.standing = Standing::Exempt(Permit::Down);
    assert_eq!(plan(&returning), Next::Wait(Wait::Health));

    returning.found = Found::Failure;
    assert_eq!(plan(&returning), changes(Permit::Unfinished, &[Move::deploy(CODE)]));
}

#[test]
fn drain_goes_before_a_version_and_then_keeps_the_service_as_it_is() {
    let mut ordered = Situation { drain: Drain::Due(CODE), ..serving().pushed(ENV) };
    assert_eq!(plan(&ordered), Next::Wait(Wait::Slot(Request::Drain(CODE))));

    ordered.answer = Answer::Granted { asked: Request::Drain(CODE), names: vec![CODE], permit: TURN };
    assert_eq!(plan(&ordered), Next::BeginMaintenance(TURN));

    ordered.drain = Drain::Nothing;
    ordered.standing = Standing::Exempt(Permit::NoPolicy);
    for (maintenance, may_drain, next) in [
        (Maintenance::Draining, true, Next::Drain),
        (Maintenance::Draining, false, Next::Wait(Wait::Held)),
        (Maintenance::Drained, true, Next::Wait(Wait::Held)),
    ] {
        ordered.state.maintenance = maintenance;
        assert_eq!(plan(&Situation { may_drain, ..ordered.clone() }), next);
    }

    ordered.mode = Mode::Ending;
    assert_eq!(plan(&ordered), Next::End);
    assert_eq!(plan(&Situation { drain: Drain::Lifted, ..ordered }), Next::EndMaintenance);
}

#[test]
fn grant_for_a_change_begins_no_maintenance() {
    let granted = serving().pushed(CODE).granting(&[Move::deploy(CODE)], &[CODE]);
    assert_eq!(plan(&Situation { drain: Drain::Due(CODE), ..granted }), Next::Wait(Wait::Slot(Request::Drain(CODE))));
}

#[test]
fn drain_needs_no_grant_if_the_service_has_a_slot_or_no_users() {
    for (situation, drain, permit) in [
        (failed_holder(), Drain::Due(CODE), Permit::Unfinished),
        (Situation { standing: Standing::Exempt(Permit::Down), ..serving() }, Drain::Due(CODE), Permit::Down),
        (serving(), Drain::Unused, Permit::Unused),
    ] {
        assert_eq!(plan(&Situation { drain, ..situation }), Next::BeginMaintenance(permit));
    }
}

#[test]
fn drain_that_cannot_begin_hides_no_revert() {
    for mode in [Mode::InDoubt, Mode::Ending] {
        let ordered = Situation { mode, drain: Drain::Due(CODE), ..failed_holder().owing(CODE, Action::Revert) };
        assert_eq!(plan(&ordered), changes(Permit::Unfinished, &[duty(CODE, Action::Revert)]));
    }
}

#[test]
fn change_that_no_check_can_judge_fails_only_once_no_step_is_left() {
    let unchecked = Situation { lacks_check: true, ..serving().changing(CODE, Phase::Drained, Found::Nothing) };
    assert_eq!(plan(&unchecked), Next::GiveUp);

    let moved = unchecked.wanting(CODE, Want { unpacking: Unpacking::Due, ..Want::default() });
    assert_eq!(plan(&moved), Next::Unpack(CODE));
}

#[test]
fn failure_is_dealt_with_before_any_other_step() {
    let busy = serving().pushed(CODE).with(ENV, |it| (it.has_passed, it.needs_inspection) = (true, true));
    for (failure, expected) in [
        (Some(Blame::Releases(vec![CODE])), Next::Reject(vec![CODE])),
        (Some(Blame::PendingRevert), Next::AwaitRevert),
        (Some(Blame::Nobody), Next::ReportFailure),
        (None, Next::GiveUp),
    ] {
        assert_eq!(plan(&Situation { failure, is_hopeless: true, ..busy.clone() }), expected);
    }
}

#[test]
fn releases_are_recovered_accepted_and_repaired_before_the_next_change() {
    let repairing = serving().pushed(CODE).with(CODE, |it| it.needs_inspection = true);
    assert_eq!(plan(&repairing.clone().with(ENV, |it| it.needs_inspection = true)), Next::Repair(vec![CODE, ENV]));

    let crowded = repairing.with(ENV, |it| it.needs_room = true);
    assert_eq!(plan(&crowded), Next::MakeRoom(ENV));

    let passed = crowded.with(ENV, |it| it.has_passed = true);
    assert_eq!(plan(&passed), Next::Accept(vec![ENV]));
    assert_eq!(plan(&passed.with(CODE, |it| it.is_unrecovered = true)), Next::Recover(vec![CODE]));
}

#[test]
fn removed_deployment_ends_only_when_the_group_would_wait() {
    let ended = serving().with(ENV, |it| it.has_ended = true);
    assert_eq!(plan(&ended), Next::Retire(vec![ENV]));
    assert_eq!(plan(&ended.wanting(CODE, Want { unpacking: Unpacking::Due, ..Want::default() })), Next::Unpack(CODE));
}
