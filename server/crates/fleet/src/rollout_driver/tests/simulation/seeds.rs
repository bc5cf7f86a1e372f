//! The seeds that have found a fault, each named for the right behaviour.

use super::replay;

mod slow {
    use super::*;

    #[test]
    fn wait_names_the_failed_holder_before_the_unhealthy_machines() {
        replay(150);
    }

    #[test]
    fn name_that_is_added_during_a_first_start_does_not_strand_its_slot() {
        replay(151);
    }

    #[test]
    fn moving_name_does_not_stay_unhealthy_while_it_waits() {
        replay(311);
    }

    #[test]
    fn table_that_another_keeps_drained_gets_a_result() {
        replay(374);
    }

    #[test]
    fn release_survives_a_crash_just_after_it_was_unlinked() {
        replay(492);
    }

    #[test]
    fn leaving_a_candidate_at_a_former_path_does_not_reload_the_service_there() {
        replay(99);
    }

    #[test]
    fn configuration_may_move_a_name_that_has_never_been_published() {
        replay(140);
    }

    #[test]
    fn configuration_that_is_pushed_again_retries_its_failed_move() {
        replay(72);
    }

    #[test]
    fn reverted_configuration_unlinks_the_bad_name_that_it_has_added() {
        replay(440);
    }

    #[test]
    fn table_that_becomes_a_service_during_its_first_start_is_still_checked() {
        replay(1129);
    }

    #[test]
    fn unhealthy_machine_whose_moving_name_waits_for_another_does_not_go_first() {
        replay(1165);
    }

    #[test]
    fn restart_with_a_release_that_awaits_its_turn_invents_no_slot() {
        replay(2635);
    }

    #[test]
    fn halt_of_one_name_does_not_repeat_the_failure_of_another() {
        replay(2879);
    }

    #[test]
    fn machine_that_blocks_the_trial_of_a_configuration_gets_it_too() {
        replay(2548);
    }

    #[test]
    fn service_that_has_never_started_takes_a_fix_under_a_policy() {
        replay(2791);
    }

    #[test]
    fn return_to_the_path_of_an_unaccepted_release_reloads_the_service() {
        replay(2194);
    }

    #[test]
    fn interrupted_change_does_not_halt_its_own_completion() {
        replay(3648);
    }

    #[test]
    fn name_that_moves_after_a_failed_trial_does_not_reuse_its_grant() {
        replay(4344);
        replay(8681);
    }

    #[test]
    fn recovered_holder_does_not_drain_beside_its_successor() {
        replay(5127);
    }

    #[test]
    fn end_of_a_move_lifts_no_rejection() {
        replay(11117);
    }

    #[test]
    fn service_that_is_removed_while_it_fails_to_start_returns_its_slot() {
        replay(8479);
    }

    #[test]
    fn soak_whose_new_check_fails_gets_a_result() {
        replay(8949);
    }

    #[test]
    fn wait_for_an_unhealthy_machine_names_what_blocks_that_one() {
        replay(4150);
    }

    #[test]
    fn name_that_moves_before_the_first_start_takes_a_fix() {
        replay(6527);
    }

    #[test]
    fn name_that_returns_to_a_failing_service_does_not_fail_its_configuration() {
        replay(8640);
    }

    #[test]
    fn failed_check_does_not_count_against_a_release_that_was_only_linked() {
        replay(6726);
    }

    #[test]
    fn version_that_awaits_its_first_start_is_not_recorded_as_live() {
        replay(4050);
    }

    #[test]
    fn service_whose_first_releases_were_unlinked_is_stopped_before_its_removal() {
        replay(1059);
    }

    #[test]
    fn interrupted_move_does_not_keep_other_machines_from_reverting() {
        replay(1918);
    }

    #[test]
    fn first_release_that_has_failed_is_retried_when_it_is_pushed_again() {
        replay(5480);
    }

    #[test]
    fn machine_that_was_down_needs_a_slot_to_revert_once_it_serves() {
        replay(8642);
    }

    #[test]
    fn machine_that_blocks_the_revert_of_a_configuration_gets_its_fix() {
        replay(8856);
    }

    #[test]
    fn first_start_waits_for_the_whole_set() {
        replay(100_007);
    }

    #[test]
    fn name_is_not_done_while_a_later_member_is_checked() {
        replay(100_009);
    }

    #[test]
    fn failed_trial_does_not_return_to_half_of_a_set() {
        replay(100_015);
    }

    #[test]
    fn grant_from_before_the_ties_were_known_is_not_used() {
        replay(100_018);
    }

    #[test]
    fn machine_that_was_undrained_while_off_does_not_drain_again() {
        replay(100_021);
    }

    #[test]
    fn version_that_waits_for_a_candidate_is_not_shown_as_starting() {
        replay(100_032);
    }

    #[test]
    fn service_that_cannot_start_yet_is_not_left_drained() {
        replay(100_035);
    }

    #[test]
    fn first_release_that_awaits_a_reload_is_drained() {
        replay(100_049);
    }

    #[test]
    fn failed_late_check_keeps_the_candidate_that_the_live_release_replaced() {
        replay(100_073);
    }

    #[test]
    fn holder_that_is_down_waits_for_the_whole_set() {
        replay(100_191);
    }

    #[test]
    fn holder_keeps_sets_whole_after_its_policy_has_gone() {
        replay(100_277);
    }

    #[test]
    fn version_is_not_granted_while_its_partner_would_go_back() {
        replay(100_112);
    }

    #[test]
    fn trial_does_not_return_to_a_first_release_without_its_partner() {
        replay(100_240);
    }

    #[test]
    fn new_definition_does_not_reuse_the_grant_of_a_withdrawn_candidate() {
        replay(100_042);
    }

    #[test]
    fn third_name_does_not_start_the_service_with_half_of_a_set() {
        replay(100_474);
    }

    #[test]
    fn set_with_after_can_start_a_service() {
        replay(100_682);
    }

    #[test]
    fn first_start_does_not_fail_because_its_definition_changes() {
        replay(100_000);
    }

    #[test]
    fn fix_brings_the_tied_name_that_comes_after_it() {
        replay(100_723);
    }

    #[test]
    fn machine_that_was_forgotten_while_drained_does_not_drain_again() {
        replay(100_767);
    }

    #[test]
    fn promoted_member_names_the_partner_that_it_waits_for() {
        replay(100_877);
    }

    #[test]
    fn member_that_is_about_to_be_unlinked_is_not_done() {
        replay(100_893);
    }

    #[test]
    fn earlier_candidate_is_not_reported_as_a_version_during_a_late_check() {
        replay(100_984);
    }

    #[test]
    fn trial_fails_if_its_tied_version_cannot_be_prepared() {
        replay(101_044);
    }

    #[test]
    fn service_that_serves_before_it_has_all_names_is_drained() {
        replay(101_134);
    }

    #[test]
    fn name_that_has_failed_beside_a_wrong_mode_does_not_fail_its_correction() {
        replay(6132);
    }

    #[test]
    fn machine_that_was_down_takes_no_second_release_before_ready_has_answered() {
        replay(3350);
    }

    #[test]
    fn table_that_was_undrained_by_hand_gets_a_result_while_another_fails() {
        replay(3039);
    }

    #[test]
    fn move_that_has_failed_earlier_does_not_fail_a_later_configuration() {
        replay(4972);
    }

    #[test]
    fn live_release_stays_usable_after_a_crash_in_a_trial() {
        replay(6186);
    }

    #[test]
    fn move_during_a_first_start_is_no_failure() {
        replay(7011);
    }

    #[test]
    fn failed_version_gets_no_turn_without_the_withdrawal_that_it_needs() {
        replay(7243);
        replay(9074);
    }
}
