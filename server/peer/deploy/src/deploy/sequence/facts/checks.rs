//! What the health checks have shown.

use grapevine_control::wire::deploy_report::{Activity, Health};
use grapevine_control::wire::deploy_state::{GroupState, Phase};
use shared::gossip::runtime::millis;
use shared::wire::deployment::Release;

use crate::deploy::sequence::check::CheckId;
use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Found, Id};
use crate::hook::Step;

#[derive(Debug)]
pub(super) struct Overview {
    /// The checks that can run, each with the deployment that runs it.
    running: Vec<(CheckId, Id)>,
    /// Those that the current change depends on, or else all.
    deciding: Vec<(CheckId, Id)>,
    found: Found,
    /// When the latest run of each of those began, at the earliest.
    checked_ms: Option<u64>,
    /// Whether the reload of a changing name has failed.
    is_unread: bool,
    /// For each check, whether it is new, and has yet to pass where its predecessor did.
    unproven: Vec<bool>,
}

impl<H: Host> Facts<'_, H> {
    fn checks(&self) -> &Overview {
        self.known.checks.get_or_init(|| {
            let runners =
                self.checks.iter().map(|it| self.runner(it.members.first().copied().unwrap_or_default(), Step::Health));
            let runners: Vec<_> = runners.enumerate().map(|(index, runner)| (CheckId(index), runner)).collect();
            let is_unproven = |&(check, runner): &(CheckId, Id)| {
                self[check].record.passed.as_ref().is_some_and(|passed| *passed != self[runner].health_fingerprint)
            };

            let running = self.find_running(&runners);
            let (deciding, others): (Vec<_>, _) = running.iter().copied().partition(|(check, _)| self[*check].decides);
            let deciding = if deciding.is_empty() { others } else { deciding };
            let results = || deciding.iter().map(|(check, _)| &self[*check]);

            Overview {
                found: results().map(|check| check.found).min().unwrap_or_default(),
                checked_ms: results().map(|check| Some(check.latest_ms?.0)).min().flatten(),
                is_unread: self.ids().any(|id| self.is_changing(id) && self[id].reload_failure.is_some()),
                unproven: runners.iter().map(is_unproven).collect(),
                running,
                deciding,
            }
        })
    }

    /// Returns the deployment in whose release the service's command of `step` runs for `id`. That is its first name, at the
    /// path that the service uses, unless that has another command.
    pub(crate) fn runner(&self, id: Id, step: Step) -> Id {
        let own = &self[id].deployment;
        let is_same = |it: &Id| {
            self[*it].deployment.program(step) == own.program(step)
                && self[*it].service().probe(step) == own.service.probe(step)
        };
        let used = self.sharing_check(id).filter(|it| self[*it].is_in_use() && !self.is_superseded(*it));
        let first = self.sharing_check(id).next().map(|first| self[first].key);
        let lead = used.clone().filter(is_same).find(|it| Some(self[*it].key) == first);
        lead.or_else(|| used.clone().find(|it| *it == id))
            .or_else(|| used.clone().find(|it| self[*it].has_run()))
            .or_else(|| used.clone().find(|it| self[*it].is_active()))
            .unwrap_or(id)
    }

    /// Before its first reload, a service is checked only to learn whether it is new, or to undo a drain.
    fn find_running(&self, runners: &[(CheckId, Id)]) -> Vec<(CheckId, Id)> {
        if self.state.maintenance.is_active() {
            return Vec::new();
        }

        let is_early = !self.members.iter().any(Member::is_active)
            && (self.state != GroupState::default() || (self.may_be_new() && self.is_paced()));
        let can_run = |&(check, runner): &(CheckId, Id)| {
            let mut members = self[check].members.iter().map(|id| &self[*id]);
            let is_ready =
                if is_early { members.all(|it| it.workplace().is_some()) } else { members.any(Member::is_active) };
            is_ready && self[runner].workplace().is_some()
        };
        runners.iter().copied().filter(can_run).collect()
    }

    /// Returns the checks that can run, each with the deployment that runs it.
    pub(crate) fn running_checks(&self) -> &[(CheckId, Id)] {
        &self.checks().running
    }

    /// Returns the running checks that the current change depends on, or else all.
    pub(crate) fn deciding_checks(&self) -> &[(CheckId, Id)] {
        &self.checks().deciding
    }

    pub(crate) fn is_deciding(&self, check: CheckId) -> bool {
        self.deciding_checks().iter().any(|(deciding, _)| *deciding == check)
    }

    pub(crate) fn found(&self) -> Found {
        self.checks().found
    }

    /// Returns whether the check is new, and has yet to pass where its predecessor did.
    pub(crate) fn is_unproven(&self, check: CheckId) -> bool {
        self.checks().unproven.get(check.0) == Some(&true)
    }

    pub(crate) fn was_passing(&self, check: CheckId) -> bool {
        self[check].record.passed.is_some() && !self.is_unproven(check) && !self[check].is_overdue(self.now_ms())
    }

    /// Returns whether every check that has passed before has shown for `timeout` that the service has no users.
    pub(crate) fn is_down(&self) -> bool {
        let is_down = |&(check, runner): &(CheckId, Id)| {
            self[check]
                .down_ms
                .is_some_and(|(first, latest)| latest - first >= millis(self[runner].service().timeout()))
        };
        self.running_checks().iter().filter(|(_, runner)| self[*runner].service().has_health()).map(is_down).min()
            == Some(true)
    }

    /// Returns whether the service is undrained, passes its checks, and runs what has been linked for it.
    pub(crate) fn is_back(&self) -> bool {
        self.state.phase == Phase::Serving && self.found() == Found::Ready && !self.checks().is_unread
    }

    /// Returns whether a check has passed that began `soak_ms` after the service was back.
    pub(crate) fn has_soaked(&self, soak_ms: u64) -> bool {
        let Some(since_ms) = self.well_since_ms else { return false };
        self.is_back() && (soak_ms == 0 || self.checks().checked_ms >= Some(since_ms + soak_ms))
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
        // A service that has no way back need not wait for another that is failing.
        let has_passed = || {
            self.has_soaked(self.state.soak_ms)
                || self.is_interrupted()
                || (!member.is_on_probation() && !self.is_starting && self.found() == Found::Failure)
        };
        (member.unproven().is_some() && is_working && has_passed()).then(|| release.clone())
    }
}
