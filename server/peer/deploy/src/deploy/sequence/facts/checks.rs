//! What the health checks have shown.

use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{Phase, ServiceState};
use shared::gossip::runtime::millis;
use shared::wire::deployment::Release;

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::check::{Check, CheckId};
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Found, Id};
use crate::hook::Step;

impl<H: Host> Sequence<H> {
    /// Returns the deployment in whose release the service's command of `step` runs for `id`. That is its first name, at the
    /// path that the service uses, unless that has another command.
    pub(crate) fn runner(&self, id: Id, step: Step) -> Id {
        let own = &self[id].target;
        let is_same = |it: &Id| {
            self[*it].target.program(step) == own.program(step) && self[*it].target.probe(step) == own.probe(step)
        };
        let used = self.sharing_check(id).filter(|it| self[*it].is_in_use() && !self.is_superseded(*it));
        let first = self.sharing_check(id).next().map(|first| self[first].key);
        let lead = used.clone().filter(is_same).find(|it| Some(self[*it].key) == first);
        lead.or_else(|| used.clone().find(|it| *it == id))
            .or_else(|| used.clone().find(|it| self[*it].has_run()))
            .or_else(|| used.clone().find(|it| self[*it].is_active()))
            .unwrap_or(id)
    }

    /// Returns the checks that can run, each with the deployment that runs it. Before its first reload, a service is checked
    /// only to learn whether it is new, or to undo a drain.
    pub(crate) fn running_checks(&self) -> impl Iterator<Item = (CheckId, Id)> + use<'_, H> {
        let is_early = !self.members.iter().any(Member::is_active)
            && (self.state != ServiceState::default() || (self.may_be_new() && self.is_paced()));
        self.checks.iter().enumerate().filter_map(move |(index, Check { members, .. })| {
            let can_run = if self.state.maintenance.is_active() {
                false
            } else if is_early {
                members.iter().all(|id| self[*id].workplace().is_some())
            } else {
                members.iter().any(|id| self[*id].is_active())
            };
            let runner = self.runner(*members.first()?, Step::Health);
            (can_run && self[runner].workplace().is_some()).then_some((CheckId(index), runner))
        })
    }

    /// Returns the running checks that the current change depends on, or else all.
    pub(crate) fn deciding_checks(&self) -> Vec<(CheckId, Id)> {
        let (deciding, others): (Vec<_>, _) = self.running_checks().partition(|(check, _)| self[*check].decides);
        if deciding.is_empty() { others } else { deciding }
    }

    pub(crate) fn found(&self) -> Found {
        self.deciding_checks().into_iter().map(|(check, _)| self[check].found).min().unwrap_or_default()
    }

    /// Returns whether the check is new, and has yet to pass where its predecessor did.
    pub(crate) fn is_unproven(&self, check: CheckId) -> bool {
        let runner = self[check].members.first().map(|first| &self[self.runner(*first, Step::Health)]);
        self[check].record.passed.as_ref().zip(runner).is_some_and(|(passed, it)| *passed != it.health_fingerprint)
    }

    pub(crate) fn was_passing(&self, check: CheckId) -> bool {
        self[check].record.passed.is_some() && !self.is_unproven(check) && !self[check].is_overdue(self.now_ms())
    }

    /// Returns whether every check that has passed before has shown for `timeout` that the service has no users.
    pub(crate) fn is_down(&self) -> bool {
        let is_down = |(check, runner): (CheckId, Id)| {
            self[check]
                .down_ms
                .is_some_and(|(first, latest)| latest - first >= millis(self[runner].target.deployment.timeout))
        };
        self.running_checks().filter(|(_, runner)| self[*runner].target.has_health()).map(is_down).min() == Some(true)
    }

    /// Returns whether the service is undrained, passes its checks, and runs what has been linked for it.
    pub(crate) fn is_back(&self) -> bool {
        let is_unread = |id: Id| self.is_changing(id) && self[id].reload_failure.is_some();
        self.state.phase == Phase::Serving && self.found() == Found::Ready && !self.ids().any(is_unread)
    }

    /// Returns whether a check has passed that began `soak_ms` after the service was back.
    pub(crate) fn has_soaked(&self, soak_ms: u64) -> bool {
        let Some(since_ms) = self.well_since_ms else { return false };
        let is_late =
            |(check, _): (CheckId, Id)| self[check].latest_ms.is_some_and(|(at_ms, _)| at_ms >= since_ms + soak_ms);
        self.is_back() && (soak_ms == 0 || self.deciding_checks().into_iter().all(is_late))
    }

    /// A clean stop or a hold cuts a soak short, because the machine may not return for long.
    pub(crate) fn is_interrupted(&self) -> bool {
        (self[Id(0)].seen.is_stopping || self.is_held()) && self.is_back()
    }

    /// Returns the linked release if it is a candidate that has been promoted, or a version that has passed its soak.
    pub(crate) fn passed(&self, id: Id) -> Option<Release> {
        let member = &self[id];
        let release = member.current().filter(|it| member.link.leads_to(it))?;
        if let Some(goal) = member.promotion() {
            let is_starting = self.is_starting && member.activity == Activity::Activating;
            let may_accept = !is_starting && !self.is_held() && member.is_usable() && !member.must_revert();
            return may_accept.then(|| goal.label(release.clone()));
        }

        let is_working =
            member.leaving().is_none() && !member.state.must_reload && self[member.check].health == Health::Passed;
        // A table that has no way back need not wait for another that is failing.
        let has_passed = || {
            self.has_soaked(self.state.soak_ms)
                || self.is_interrupted()
                || (!member.is_on_probation() && !self.is_starting && self.found() == Found::Failure)
        };
        (member.unproven().is_some() && is_working && has_passed()).then(|| release.clone())
    }
}
