//! Tells people how each name is doing, and where the service is in a change. Nothing here decides anything.

use grapevine_control::wire::deploy_report::Activity;
use grapevine_control::wire::deploy_state::Phase;
use grapevine_control::wire::slot::{Cause, Maintenance};
use grapevine_control::wire::vitals::{Check, MAX_ERROR_BYTES, Step, Vitals, Work};
use shared::format::truncated;

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::planner::{Action, Found, Id, Move};

impl<H: Host> Facts<'_, H> {
    pub(super) fn vitals(&self, id: Id) -> Vitals {
        let member = &self[id];
        let check = &self[member.check];
        let now_ms = self.now_ms();
        let is_overdue = check.is_overdue(now_ms);
        let step = self.step(id);
        let is_own = member.activity != Activity::Idle || (self.is_changing(id) && member.is_in_use());

        // A start that goes well needs no report every second. A fleet configuration has no `timeout` of its own.
        let awaits_pass =
            matches!(step, Some(Step::Starting | Step::Returning)) && !member.service().is_configuration();
        let error = if awaits_pass { check.error.as_deref() } else { None };
        let is_late = awaits_pass && (error.is_some() || is_overdue);

        Vitals {
            check: Check::from(&self.health(id)),
            has_check: member.service().has_probe() || (member.service().has_units() && !member.seen.lacks_process),
            is_silent: is_overdue || check.is_hung,
            version: member.in_use().map(|release| release.version),
            is_candidate: member.linked_rollout().is_some(),
            has_drifted: member.attempts.drift.is_some(),
            step,
            work: (is_own && step.is_some()).then_some(member.work),
            error: error.map(|error| truncated(error, MAX_ERROR_BYTES).to_owned()),
            seconds_left: is_late.then(|| check.patience_ms.saturating_sub(now_ms).div_ceil(1000)),
            restart_error: member.restart_error().map(|error| truncated(error, MAX_ERROR_BYTES).to_owned()),
        }
    }

    pub(super) fn work_of(&self, part: Move) -> Work {
        match part.action {
            Action::Revert | Action::Withdraw => Work::Revert,
            _ if matches!(self.describe(part).cause, Cause::Order(_)) => Work::Restart,
            _ => Work::Update,
        }
    }

    fn step(&self, id: Id) -> Option<Step> {
        let check = &self[self[id].check];
        let is_patient = check.found != Found::Ready && self.now_ms() < check.patience_ms;

        Some(match self.state.phase {
            _ if self.state.maintenance == Maintenance::Drained => return None,
            Phase::Draining if self.is_busy() || self.state.maintenance == Maintenance::Draining => Step::Draining,
            _ if self.is_reloading(id) => Step::Reloading,
            _ if self.is_starting && check.found >= Found::Healthy && self.is_drained() => Step::Returning,
            _ if is_patient && check.found == Found::Healthy => Step::Returning,
            _ if is_patient || (self.is_starting && check.decides) => Step::Starting,
            _ if self[id].activity != Activity::Idle => Step::Checking,
            _ if self.is_changing(id) && self.is_back() => Step::Soaking,
            _ => return None,
        })
    }
}
