//! Decides which releases a failed check or reload counts against.

use grapevine_control::wire::trial::RolloutId;

use crate::deploy::sequence::planner::Id;

#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// Whether a failure can count against any release now.
    pub(crate) counts: bool,
    /// Whether a change awaits its result, so that a revert needs no further turn.
    pub(crate) is_starting: bool,
    /// Whether the current change depends on the check that has failed.
    pub(crate) decides: bool,
    /// Every deployment of the group, in the order of their IDs.
    pub(crate) names: Vec<Name>,
}

#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Name {
    pub(crate) must_revert: bool,
    /// Whether it has a version that it would revert if that failed.
    pub(crate) is_on_probation: bool,
    /// The rollout of the candidate that it runs.
    pub(crate) rollout: Option<RolloutId>,
    /// Whether it has changed since the service was last back.
    pub(crate) is_changing: bool,
    /// Whether the check is its own, and not that of another service.
    pub(crate) owns_check: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Blame {
    /// There is no release to go back from.
    Nobody,
    /// A release has already been blamed, and its revert is about to begin.
    PendingRevert,
    Releases(Vec<Id>),
}

/// How likely a release is to be the cause. The fields are compared in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Suspicion {
    /// A release of the current change comes before a candidate that has already passed.
    is_new: bool,
    /// A candidate comes before versions, which have usually passed elsewhere, and get their chance after its revert.
    is_checked_candidate: bool,
    /// The newest rollout comes first. Versions have none, and so fail together.
    rollout: Option<RolloutId>,
}

pub(crate) fn blame(facts: &Facts) -> Blame {
    if !facts.counts {
        return Blame::Nobody;
    }
    if facts.names.iter().any(|name| name.must_revert) {
        return if facts.is_starting { Blame::PendingRevert } else { Blame::Nobody };
    }

    let suspicion = |name: &Name| {
        let is_suspect = name.is_on_probation || (name.rollout.is_some() && (name.owns_check || facts.decides));
        is_suspect.then_some(Suspicion {
            is_new: name.is_on_probation || name.is_changing,
            is_checked_candidate: name.rollout.is_some() && name.owns_check,
            rollout: name.rollout,
        })
    };
    let Some(worst) = facts.names.iter().filter_map(suspicion).max() else { return Blame::Nobody };

    let blamed = facts.names.iter().enumerate().filter(|(_, name)| suspicion(name) == Some(worst));
    Blame::Releases(blamed.map(|(index, _)| Id(index)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVE: Name =
        Name { must_revert: false, is_on_probation: false, rollout: None, is_changing: false, owns_check: true };
    const VERSION: Name = Name { is_on_probation: true, ..LIVE };
    const PASSED: Name = Name { rollout: Some(1), ..LIVE };
    const TRIAL: Name = Name { is_changing: true, ..PASSED };

    fn during_change(names: &[Name]) -> Facts {
        Facts { counts: true, is_starting: true, decides: true, names: names.to_vec() }
    }

    fn releases(blamed: &[usize]) -> Blame {
        Blame::Releases(blamed.iter().copied().map(Id).collect())
    }

    #[test]
    fn failure_counts_against_the_newest_and_least_proven_releases() {
        for (names, expected) in [
            ([Name { is_changing: true, ..LIVE }, LIVE], Blame::Nobody),
            ([VERSION, Name { must_revert: true, ..TRIAL }], Blame::PendingRevert),
            ([LIVE, PASSED], releases(&[1])),
            ([VERSION, VERSION], releases(&[0, 1])),
            ([VERSION, PASSED], releases(&[0])),
            ([VERSION, TRIAL], releases(&[1])),
            ([TRIAL, TRIAL], releases(&[0, 1])),
            ([TRIAL, Name { rollout: Some(2), ..TRIAL }], releases(&[1])),
            ([TRIAL, Name { rollout: Some(2), ..PASSED }], releases(&[0])),
            ([TRIAL, Name { rollout: Some(2), owns_check: false, ..TRIAL }], releases(&[0])),
        ] {
            assert_eq!(blame(&during_change(&names)), expected, "{names:?}");
        }
    }

    #[test]
    fn failure_is_reported_if_it_does_not_count_or_the_revert_must_wait_for_a_turn() {
        assert_eq!(blame(&Facts { counts: false, ..during_change(&[VERSION]) }), Blame::Nobody);
        let failed = Name { must_revert: true, ..TRIAL };
        assert_eq!(blame(&Facts { is_starting: false, ..during_change(&[failed]) }), Blame::Nobody);
    }

    #[test]
    fn service_that_was_already_failing_counts_only_against_its_own_candidate() {
        for (owns_check, decides, expected) in
            [(false, false, Blame::Nobody), (false, true, releases(&[0])), (true, false, releases(&[0]))]
        {
            assert_eq!(blame(&Facts { decides, ..during_change(&[Name { owns_check, ..TRIAL }]) }), expected);
        }
    }
}
