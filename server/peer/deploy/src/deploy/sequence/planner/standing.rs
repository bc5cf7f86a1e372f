//! Decides whether a service needs a slot at all.

use crate::deploy::sequence::planner::{Found, Permit, Standing};

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Facts {
    /// Whether any of its names has a policy, which a server can enforce.
    pub(crate) is_paced: bool,
    /// Whether all its deployments are removed, and none has a release.
    pub(crate) has_nothing_to_stop: bool,
    /// Whether the machine has never started it, and has found every name already published.
    pub(crate) may_be_new: bool,
    /// Whether its checks have shown for `timeout` that it has no users.
    pub(crate) is_down: bool,
    /// Its running checks that have `health` or `ready`.
    pub(crate) checks: Vec<Check>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Check {
    pub(crate) has_health: bool,
    pub(crate) has_ever_passed: bool,
    pub(crate) found: Found,
}

pub(crate) fn standing(facts: &Facts) -> Standing {
    if !facts.is_paced {
        return Standing::Exempt(Permit::NoPolicy);
    }
    // No server would answer for a removed service whose names were never published.
    if facts.has_nothing_to_stop {
        return Standing::Exempt(Permit::New);
    }
    if !facts.may_be_new {
        return if facts.is_down { Standing::Exempt(Permit::Down) } else { Standing::NeedsSlot };
    }

    match was_running(&facts.checks) {
        Some(true) => Standing::NeedsSlot,
        Some(false) => Standing::Exempt(Permit::New),
        None => Standing::Unknown,
    }
}

/// Returns whether a service that may be new ran before Grapevine, once its checks show that.
pub(crate) fn was_running(checks: &[Check]) -> Option<bool> {
    let result = |check: &Check| match check.found {
        _ if check.has_ever_passed => Some(true),
        Found::Ready => Some(true),
        // Without `health`, this only says that `ready` has failed.
        Found::Healthy => Some(check.has_health),
        Found::Failure => Some(false),
        Found::Nothing => None,
    };

    let results: Vec<_> = checks.iter().map(result).collect();
    if results.contains(&Some(true)) { Some(true) } else { (!results.contains(&None)).then_some(false) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Standing = Standing::Exempt(Permit::New);

    fn health(found: Found) -> Check {
        Check { has_health: true, has_ever_passed: false, found }
    }

    #[test]
    fn service_under_a_policy_needs_a_slot_unless_it_has_no_users() {
        let paced = Facts { is_paced: true, ..Facts::default() };
        for (facts, expected) in [
            (Facts::default(), Standing::Exempt(Permit::NoPolicy)),
            (Facts { checks: vec![health(Found::Failure)], ..paced.clone() }, Standing::NeedsSlot),
            (Facts { is_down: true, ..paced.clone() }, Standing::Exempt(Permit::Down)),
            (Facts { has_nothing_to_stop: true, ..paced }, NEW),
        ] {
            assert_eq!(standing(&facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn first_checks_show_whether_a_service_is_new() {
        let only_ready = |found| Check { has_health: false, ..health(found) };
        for (checks, expected) in [
            (vec![], NEW),
            (vec![health(Found::Failure)], NEW),
            (vec![only_ready(Found::Healthy)], NEW),
            (vec![health(Found::Failure), health(Found::Nothing)], Standing::Unknown),
            (vec![health(Found::Nothing), health(Found::Healthy)], Standing::NeedsSlot),
            (vec![only_ready(Found::Ready)], Standing::NeedsSlot),
            (vec![Check { has_ever_passed: true, ..health(Found::Failure) }], Standing::NeedsSlot),
        ] {
            let facts = Facts { is_paced: true, may_be_new: true, checks, ..Facts::default() };
            assert_eq!(standing(&facts), expected, "{facts:?}");
        }
    }
}
