//! Takes a group's state out of the files of Grapevine 0.7.0 and earlier, which kept it with the deployments.

use grapevine_control::wire::deploy_state::{Format, GroupRecord, GroupState, HeldSlot, Phase, State, TrialStep};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::Id;

impl<H: Host> Sequence<H> {
    /// Returns the copies of the group's state that these deployments have, and gives their states the current format.
    pub(super) fn migrate(&mut self, ids: &[Id]) -> Vec<GroupRecord> {
        // A crash may have come after the migration of the only file with a copy.
        let is_migrated = |state: &State| state.format == Format::Releases && *state != State::default();
        let has_copies = self.members.iter().any(|member| member.saved.service.is_some() || is_migrated(&member.saved));
        let slot = self.facts().is_paced().then_some(HeldSlot { number: self.number, soak_ms: 0, has_failed: false });

        let mut records = Vec::new();
        for &id in ids {
            let member = &mut self[id];
            if std::mem::take(&mut member.state.format) == Format::WithGroup {
                let state = if has_copies { member.state.service.take() } else { from_flags(member, slot) };
                records.extend(state.map(|state| GroupRecord {
                    hold: member.state.hold,
                    state,
                    ..GroupRecord::default()
                }));
                member.state.must_undrain = false;
            }
        }
        records
    }
}

/// Derives the group's state from the flags that Grapevine 0.5.0 stored for each name.
fn from_flags<H: Host>(member: &Member<H>, slot: Option<HeldSlot>) -> Option<GroupState> {
    let State { releases, trial, must_undrain, is_undraining, .. } = &member.state;
    let is_swapping = trial
        .as_ref()
        .map_or(releases.pending.is_some() && member.has_run(), |it| it.step == TrialStep::Trying && it.soak.is_none());
    let phase = match (must_undrain, is_undraining) {
        (true, true) => Phase::Undraining,
        (true, false) => Phase::Draining,
        (false, _) => Phase::Undrained,
    };
    (*must_undrain || is_swapping).then(|| GroupState {
        phase,
        slot,
        names: [member.key].into(),
        ..GroupState::default()
    })
}
