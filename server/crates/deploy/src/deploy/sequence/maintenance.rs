//! Obeys an operator's drain: takes the slot, drains, and leaves the service alone until the drain ends.
//!
//! No check runs meanwhile, because the operator may stop the service. Its way back is that of any change.

use grapevine_control::wire::deploy_state::Phase;
use grapevine_control::wire::slot::Maintenance;
use grapevine_control::wire::turn::HoldMark;
use tracing::{info, warn};

use crate::deploy::sequence::health::Check;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::planner::{Found, Permit};
use crate::deploy::sequence::version::{OUTAGE_BACKOFF, Retry};
use crate::deploy::sequence::{Id, Member, Sequence};
use crate::deploy::target::Source;
use crate::hook::Step;

impl<H: Host> Sequence<H> {
    pub(super) fn drain_mark(&self) -> HoldMark {
        self.members.iter().filter_map(|member| member.state.drain).max().unwrap_or_default()
    }

    /// Returns whether an operator keeps the service from changing.
    pub(super) fn is_paused(&self) -> bool {
        self.is_held() || self.state.maintenance.is_active()
    }

    /// A granted trial goes first, because the server waits for its result.
    fn is_maintenance_due(&self) -> bool {
        self.drain_mark().is_held
            && !self.state.maintenance.is_active()
            && self.is_between_changes()
            && self.members.iter().all(Member::is_usable)
            && !self.ids().any(|id| self.is_granted(id))
    }

    /// Returns the deployment that asks for the slot, if a drain is due and the service may have users.
    pub(super) fn drain_bearer(&self) -> Option<Id> {
        let may_have_users = |id: &Id| {
            let member = &self[*id];
            let check = &self[member.check];
            let has_served =
                check.record.proven.is_some() || (member.target.has_health() && check.found >= Found::Healthy);
            member.target.source != Source::ConfigFrom
                && (member.has_run() || (member.is_in_use() && (has_served || self.missing(*id).is_empty())))
        };
        if self.is_maintenance_due() { self.ids().find(may_have_users) } else { None }
    }

    pub(super) fn review_maintenance(&mut self) {
        let mark = self[Id(0)].seen.orders.drain.max(self.drain_mark());
        for member in self.members.iter_mut().filter(|member| member.is_usable()) {
            member.state.drain = (mark != HoldMark::default()).then_some(mark);
        }

        // A service that ran before Grapevine has users, but no release for `drain` to run in. So its first change goes first.
        let awaits_release = |it: &Member<H>| it.state.is_adopted && !it.is_in_use() && it.seen.latest.is_some();
        if self.is_maintenance_due() && self.drain_bearer().is_none() && !self.members.iter().any(awaits_release) {
            self.pause(Maintenance::Drained);
        } else if self.state.maintenance.is_active() && !mark.is_held {
            self.state.maintenance = Maintenance::Ending;
            self.draining = Retry::default();
            self.begin_start();
        }

        if self.state.maintenance == Maintenance::Ending && self.state.phase == Phase::Serving {
            self.state.maintenance = Maintenance::None;
        }
    }

    pub(super) async fn begin_maintenance(&mut self, permit: Permit) {
        if permit == Permit::Down && !self.is_still_down().await {
            return;
        }
        self.take_slot(permit, &[]);
        self.choose_checks();
        self.state.phase = Phase::Draining;
        self.pause(Maintenance::Draining);
    }

    fn pause(&mut self, maintenance: Maintenance) {
        self.state.maintenance = maintenance;
        self.well_since_ms = None;
        self.checks.iter_mut().for_each(Check::forget);
    }

    /// Runs again whenever the peer starts, because a reboot may have undone it.
    pub(super) async fn keep_drained(&mut self) {
        let mut result = self.save().await;
        self.publish();
        if result.is_ok() {
            result = self.run_all(Step::Drain).await.map_err(|fault| fault.headline);
        }

        let name = self[Id(0)].target.name();
        if let Err(message) = result {
            warn!("[Deploy] failed to drain {name}: {message}");
            self.draining = self.draining.next(message, &OUTAGE_BACKOFF, self.now_ms(), &mut self.rng);
            return;
        }

        if self.state.maintenance.is_active() {
            info!("[Deploy] {name} is drained until an operator undrains the machine");
            self.state.maintenance = Maintenance::Drained;
        }
        self.draining = Retry::default();
        self.state.phase = Phase::Drained;
    }
}
