//! Decides which new release a name wants, and which other names that depends on.

use crate::deploy::sequence::planner::{Id, Origin, Standing, Unpacking, Want};

#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// The digest that identifies the new release.
    pub(crate) identity: u64,
    pub(crate) unpacking: Unpacking,
    /// Whether the release has failed on this machine.
    pub(crate) has_failed: bool,
    pub(crate) source: Source,
    pub(crate) set: Set,
}

/// Where the new release comes from.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Trial(Trial),
    Version(Version),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Trial {
    pub(crate) has_slot: bool,
    /// The other names of its rollout.
    pub(crate) others: Vec<Id>,
    /// Whether each of those has a grant for the same attempt.
    pub(crate) is_granted_to_all: bool,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Version {
    /// Whether the pause after a failed attempt has yet to end.
    pub(crate) is_backing_off: bool,
    /// Whether the name's former path must restart first. A slot covers a name at all its paths, so the restart's
    /// turn would also let a halted move through.
    pub(crate) awaits_restart: bool,
    /// Whether the service lacks other names for its first start.
    pub(crate) lacks_names: bool,
    /// Whether new content of any name of the service is on its way.
    pub(crate) is_any_downloading: bool,
    /// For each name in `after` that is not live, its deployments in this service.
    pub(crate) awaited: Vec<Vec<Awaited>>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Awaited {
    pub(crate) id: Id,
    /// Whether its name has a rollout that is open, or aborted and not yet discarded.
    pub(crate) is_unsettled: bool,
    /// Whether either name's latest version needs the other's.
    pub(crate) is_tied: bool,
}

/// What the machine knows about the set that the name's latest version may belong to.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Set {
    /// Whether no server has yet named the ties of this version, or of one that it is tied to.
    pub(crate) is_unknown: bool,
    /// Whether the machine has waited some seconds for that answer.
    pub(crate) has_waited: bool,
    pub(crate) has_slot: bool,
    pub(crate) standing: Standing,
    /// Whether another name's latest version needs a later version of this name.
    pub(crate) is_overtaken: bool,
    /// The tied names whose live release is too old.
    pub(crate) unmet: Vec<UnmetTie>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnmetTie {
    pub(crate) id: Id,
    /// Whether it has a release that is new enough, and has not been accepted yet.
    pub(crate) is_linked: bool,
    pub(crate) must_revert: bool,
    /// Whether such a release is on the machine, and it has yet to change to that.
    pub(crate) can_change: bool,
}

impl Default for Source {
    fn default() -> Self {
        Self::Version(Version::default())
    }
}

/// Returns `None` until everything that the release needs is on the machine.
pub(crate) fn want(Facts { identity, unpacking, has_failed, source, set }: Facts) -> Option<Want> {
    // A fleet that is down must not depend on a server for its fix.
    let may_guess = set.has_waited && !set.has_slot && matches!(set.standing, Standing::Exempt(_));
    let awaits_ties = set.is_unknown && !may_guess;
    if set.is_overtaken {
        return None;
    }

    let (origin, after) = match source {
        Source::Trial(trial) if awaits_ties || !trial.is_granted_to_all => return None,
        Source::Trial(trial) => (if trial.has_slot { Origin::Trial } else { Origin::Admission }, trial.others),
        Source::Version(version) => {
            (if version.lacks_names { Origin::Early } else { Origin::Version }, version.after()?)
        }
    };
    let mut want = Want { identity, origin, has_failed, after, beside: Vec::new(), awaits_ties, unpacking };

    for tie in set.unmet {
        if tie.is_linked && !tie.must_revert {
            want.beside.push(tie.id);
        } else if tie.can_change {
            want.after.push(tie.id);
        } else {
            return None;
        }
    }
    Some(want)
}

impl Version {
    /// Returns the deployments that must change with it, or `None` if it must wait.
    fn after(&self) -> Option<Vec<Id>> {
        // The versions of a service may work only together.
        if self.is_backing_off || self.awaits_restart || (self.is_any_downloading && !self.lacks_names) {
            return None;
        }
        let may_join = |it: &&Awaited| !it.is_unsettled || it.is_tied;
        self.awaited.iter().map(|deployments| Some(deployments.iter().find(may_join)?.id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::sequence::planner::Permit;

    const ENV: Id = Id(1);
    const TIE: UnmetTie = UnmetTie { id: ENV, is_linked: false, must_revert: false, can_change: false };

    fn of_version(version: Version) -> Option<Want> {
        want(Facts { source: Source::Version(version), ..Facts::default() })
    }

    #[test]
    fn version_waits_for_its_pause_and_for_downloads_unless_the_service_cannot_start_yet() {
        for (is_backing_off, is_any_downloading, lacks_names, origin) in [
            (false, false, false, Some(Origin::Version)),
            (true, false, false, None),
            (false, true, false, None),
            (false, true, true, Some(Origin::Early)),
            (true, false, true, None),
        ] {
            let version = Version { is_backing_off, lacks_names, is_any_downloading, ..Version::default() };
            assert_eq!(of_version(version.clone()).map(|it| it.origin), origin, "{version:?}");
        }
        assert!(of_version(Version { awaits_restart: true, ..Version::default() }).is_none());
    }

    #[test]
    fn version_takes_along_the_name_that_it_comes_after_unless_that_has_a_rollout_and_no_tie() {
        let awaited = |is_unsettled, is_tied| vec![Awaited { id: ENV, is_unsettled, is_tied }];
        for (deployments, after) in [
            (awaited(false, false), Some(vec![ENV])),
            (awaited(true, false), None),
            (awaited(true, true), Some(vec![ENV])),
            // The name belongs to another service.
            (Vec::new(), None),
        ] {
            let version = Version { awaited: vec![deployments], ..Version::default() };
            assert_eq!(of_version(version.clone()).map(|it| it.after), after, "{version:?}");
        }
    }

    #[test]
    fn trial_needs_the_grants_and_the_ties_of_its_whole_set() {
        for (has_slot, is_granted_to_all, is_unknown, origin) in [
            (true, true, false, Some(Origin::Trial)),
            (false, true, false, Some(Origin::Admission)),
            (true, false, false, None),
            (true, true, true, None),
        ] {
            let source = Source::Trial(Trial { has_slot, others: vec![ENV], is_granted_to_all });
            let facts = Facts { source, set: Set { is_unknown, ..Set::default() }, ..Facts::default() };
            assert_eq!(want(facts.clone()).map(|it| (it.origin, it.after)), origin.zip(Some(vec![ENV])), "{facts:?}");
        }
    }

    #[test]
    fn only_a_service_that_needs_and_has_no_slot_stops_waiting_for_its_ties() {
        let down = Standing::Exempt(Permit::Down);
        for (standing, has_waited, has_slot, awaits_ties) in [
            (down, true, false, false),
            (down, false, false, true),
            (down, true, true, true),
            (Standing::NeedsSlot, true, false, true),
        ] {
            let set = Set { is_unknown: true, has_waited, has_slot, standing, ..Set::default() };
            let facts = Facts { set, ..Facts::default() };
            assert_eq!(want(facts.clone()).unwrap().awaits_ties, awaits_ties, "{facts:?}");
        }
    }

    #[test]
    fn tied_name_stays_as_it_is_or_changes_too() {
        for (tie, after_and_beside) in [
            (UnmetTie { is_linked: true, can_change: true, ..TIE }, Some((vec![], vec![ENV]))),
            (UnmetTie { can_change: true, ..TIE }, Some((vec![ENV], vec![]))),
            (UnmetTie { is_linked: true, must_revert: true, ..TIE }, None),
            (TIE, None),
        ] {
            let facts = Facts { set: Set { unmet: vec![tie], ..Set::default() }, ..Facts::default() };
            assert_eq!(want(facts).map(|it| (it.after, it.beside)), after_and_beside, "{tie:?}");
        }
    }

    #[test]
    fn first_version_waits_for_its_whole_set() {
        let source = Source::Version(Version { lacks_names: true, ..Version::default() });
        assert!(want(Facts { source, set: Set { unmet: vec![TIE], ..Set::default() }, ..Facts::default() }).is_none());
    }

    #[test]
    fn version_waits_if_its_partner_needs_a_later_one() {
        assert!(want(Facts { set: Set { is_overtaken: true, ..Set::default() }, ..Facts::default() }).is_none());
    }
}
