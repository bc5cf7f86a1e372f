//! The timeline of a trace. The server renders it too.

pub use grapevine_control::trace::timeline::Timeline;

#[cfg(test)]
mod tests {
    use shared::ids::{PeerId, Version};
    use shared::wire::event::Event;
    use shared::wire::fleet::RolloutState;

    use super::*;

    #[test]
    fn chart_is_not_full_while_a_machine_is_missing() {
        let mut fleet = crate::model::testing::Fleet::of(14);
        fleet.upload("f");
        fleet.set_rollout(&[RolloutState::Pending; 14]);
        (1..=13).for_each(|n| fleet.deliver(n));
        let timeline = Timeline::of(&fleet.overview().files[&fleet.file], &fleet.overview().peers).unwrap();
        assert_eq!((timeline.knows.len(), timeline.holds.len(), timeline.members), (13, 13, 14));
        assert!(timeline.text().contains('▇') && !timeline.text().contains('█'));
    }

    #[test]
    fn chart_omits_skipped_machines() {
        let mut fleet = crate::model::testing::Fleet::of(3);
        fleet.upload("f");
        fleet.set_rollout(&[RolloutState::Done, RolloutState::Pending, RolloutState::Skipped]);
        fleet.emit(Event::UpdateApplied {
            peer: PeerId([3; 32]),
            file: fleet.file.clone(),
            version: Version(1),
            deleted: false,
            files: 1,
            owner: None,
        });
        fleet.deliver(1);
        let timeline = Timeline::of(&fleet.overview().files[&fleet.file], &fleet.overview().peers).unwrap();
        assert_eq!((timeline.knows, timeline.holds, timeline.members), (vec![4], vec![5], 2));
    }
}
