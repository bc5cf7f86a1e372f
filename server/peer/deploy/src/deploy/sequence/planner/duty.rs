//! Decides which step a name needs if it gets no new release.

use crate::deploy::sequence::planner::Action;
use crate::deploy::service::Removal;

#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Facts {
    /// Whether the pause after a failed attempt has yet to end.
    pub(crate) is_backing_off: bool,
    pub(crate) removal: Option<Removal>,
    /// Whether it is the first name of its service.
    pub(crate) is_first: bool,
    /// Whether its current release must be reverted or withdrawn.
    pub(crate) leaving: Option<Action>,
    /// Whether a change awaits its result.
    pub(crate) is_starting: bool,
    /// Whether its program may have worked with any release.
    pub(crate) has_started: bool,
    /// Whether the service lacks other names for its first start.
    pub(crate) lacks_names: bool,
    pub(crate) current: Option<Current>,
}

/// The release that the symlink should lead to.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Current {
    /// Whether it is a version that has yet to pass.
    pub(crate) is_unproven: bool,
    /// Whether the name could return from such a version.
    pub(crate) can_revert: bool,
    /// Whether the latest version has other content, and needs no new release, as after a rollback to the live one.
    pub(crate) is_rolled_back: bool,
    /// Whether it is a candidate whose rollout has ended, and the latest version cannot replace it directly.
    pub(crate) is_in_the_way: bool,
    pub(crate) is_unlinked: bool,
    /// Whether the service has yet to read it.
    pub(crate) must_reload: bool,
    /// Whether it is live, and has a modified file that is not restored yet.
    pub(crate) awaits_repair: bool,
    /// Whether the service may have worked with a release at this path.
    pub(crate) has_run: bool,
    pub(crate) has_reload_failed: bool,
    /// Whether an attempt to start it has failed, and its check still does.
    pub(crate) fails_to_start: bool,
    /// Whether an operator has ordered a restart, and no change awaits its result or is soaking.
    pub(crate) must_restart: bool,
}

pub(crate) fn duty(facts: Facts) -> Option<Action> {
    if facts.is_backing_off {
        return None;
    }
    // A start ends only with a pass or a revert, and a removal waits for that end.
    let has_failed_to_start = facts.is_starting && facts.leaving == Some(Action::Revert);
    if facts.removal == Some(Removal::Stopped) && !has_failed_to_start {
        return facts.is_first.then_some(Action::Stop);
    }

    let current = facts.current?;
    let withdrawal = must_withdraw(facts, current).then_some(Action::Withdraw);
    facts.leaving.or(withdrawal).or(must_reload(facts, current).then_some(Action::Reload))
}

fn must_withdraw(facts: Facts, current: Current) -> bool {
    let is_unwanted = current.can_revert && (facts.removal.is_some() || current.is_rolled_back);
    // No push could replace an omitted release that has never worked, and the service would keep reading it.
    let is_left_behind = facts.removal == Some(Removal::Omitted) && facts.has_started;
    current.is_in_the_way || (current.is_unproven && (is_unwanted || is_left_behind))
}

fn must_reload(facts: Facts, current: Current) -> bool {
    let is_unread = current.must_reload && !current.awaits_repair;
    let must_retry = current.is_unproven && current.fails_to_start;
    let is_due = match facts.removal {
        Some(_) => current.must_restart || (is_unread && current.has_run && !current.has_reload_failed),
        None => is_unread || must_retry || current.must_restart || current.is_unlinked,
    };
    is_due && !facts.lacks_names
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHDRAW: Option<Action> = Some(Action::Withdraw);
    const RELOAD: Option<Action> = Some(Action::Reload);
    const REVERT: Option<Action> = Some(Action::Revert);
    const OMITTED: Option<Removal> = Some(Removal::Omitted);
    const MOVED: Option<Removal> = Some(Removal::Moved);

    fn live() -> Current {
        Current { has_run: true, ..Current::default() }
    }

    fn serving(current: Current) -> Facts {
        Facts { is_first: true, has_started: true, current: Some(current), ..Facts::default() }
    }

    fn check<const N: usize>(table: [(Facts, Option<Action>); N]) {
        for (facts, expected) in table {
            assert_eq!(duty(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn marked_release_is_left_before_anything_else_once_its_pause_is_over() {
        let failed = Facts { leaving: REVERT, ..serving(Current { must_reload: true, is_in_the_way: true, ..live() }) };
        check([
            (failed, REVERT),
            (Facts { is_backing_off: true, ..failed }, None),
            (Facts { current: None, ..failed }, None),
            (serving(live()), None),
        ]);
    }

    #[test]
    fn first_name_stops_a_removed_service_after_the_revert_of_a_failed_start() {
        let removed = Facts { removal: Some(Removal::Stopped), ..serving(live()) };
        check([
            (removed, Some(Action::Stop)),
            (Facts { current: None, ..removed }, Some(Action::Stop)),
            (Facts { is_first: false, ..removed }, None),
            (Facts { leaving: REVERT, ..removed }, Some(Action::Stop)),
            (Facts { is_starting: true, ..removed }, Some(Action::Stop)),
            (Facts { leaving: REVERT, is_starting: true, ..removed }, REVERT),
        ]);
    }

    #[test]
    fn release_that_has_yet_to_pass_is_withdrawn_once_it_is_unwanted() {
        let first = Current { is_unproven: true, ..Current::default() };
        let second = Current { can_revert: true, has_run: true, ..first };
        check([
            (serving(second), None),
            (serving(Current { is_rolled_back: true, ..second }), WITHDRAW),
            (serving(Current { is_rolled_back: true, ..first }), None),
            (serving(Current { is_in_the_way: true, ..live() }), WITHDRAW),
            (Facts { removal: MOVED, ..serving(second) }, WITHDRAW),
            (Facts { removal: MOVED, ..serving(first) }, None),
            (Facts { removal: OMITTED, ..serving(first) }, WITHDRAW),
            (Facts { removal: OMITTED, has_started: false, ..serving(first) }, None),
            (Facts { removal: OMITTED, ..serving(live()) }, None),
        ]);
    }

    #[test]
    fn service_is_reloaded_until_it_runs_the_linked_release() {
        let unread = Current { must_reload: true, ..live() };
        check([
            (serving(unread), RELOAD),
            (serving(Current { has_reload_failed: true, ..unread }), RELOAD),
            (serving(Current { awaits_repair: true, ..unread }), None),
            (Facts { lacks_names: true, ..serving(unread) }, None),
            (serving(Current { is_unlinked: true, ..live() }), RELOAD),
            (serving(Current { must_restart: true, ..live() }), RELOAD),
            (serving(Current { fails_to_start: true, is_unproven: true, ..Current::default() }), RELOAD),
            (serving(Current { fails_to_start: true, ..live() }), None),
        ]);
    }

    #[test]
    fn removed_deployment_is_reloaded_only_to_finish_its_change_or_for_a_restart() {
        let unread = Current { must_reload: true, ..live() };
        let removed = |current| Facts { removal: MOVED, ..serving(current) };
        check([
            (removed(unread), RELOAD),
            (removed(Current { has_reload_failed: true, ..unread }), None),
            (removed(Current { has_run: false, ..unread }), None),
            (removed(Current { is_unlinked: true, ..live() }), None),
            (removed(Current { must_restart: true, ..live() }), RELOAD),
        ]);
    }
}
