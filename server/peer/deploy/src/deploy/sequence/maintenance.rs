//! Obeys an operator's drain: takes the slot, drains, and leaves the service alone until the drain ends.
//!
//! No check runs meanwhile, because the operator may stop the service. Its way back is that of any change.

use grapevine_control::wire::deploy_state::Phase;
use grapevine_control::wire::slot::Maintenance;
use grapevine_control::wire::turn::HoldMark;
use tracing::{info, warn};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::attempts::Retry;
use crate::deploy::sequence::check::Check;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::planner::{Id, Permit};
use crate::deploy::sequence::version::OUTAGE_BACKOFF;

impl<H: Host> Sequence<H> {
    /// Stores the operator's latest order, so that it applies without a server. Maintenance is over once the service is back.
    ///
    /// A drain that follows a missed undrain is stored only once the earlier drain has ended, so that a crash cannot join them.
    pub(super) fn remember_drain(&mut self) {
        let mark = if self.facts().has_missed_undrain() {
            self.facts().drain_mark()
        } else {
            self.facts().latest_drain_mark()
        };
        for member in self.members.iter_mut().filter(|member| member.is_usable()) {
            member.state.drain = (mark != HoldMark::default()).then_some(mark);
        }

        if self.state.maintenance == Maintenance::Ending && self.state.phase == Phase::Serving {
            self.state.maintenance = Maintenance::None;
        }
    }

    pub(super) async fn begin_maintenance(&mut self, permit: Permit) {
        if permit == Permit::Down && !self.is_still_down().await {
            return;
        }

        if permit == Permit::Unused {
            self.state.maintenance = Maintenance::Drained;
        } else {
            self.take_slot(permit, &[]);
            self.choose_checks();
            self.state.phase = Phase::Draining;
            self.state.maintenance = Maintenance::Draining;
        }
        self.well_since_ms = None;
        self.checks.iter_mut().for_each(Check::forget);
    }

    pub(super) fn end_maintenance(&mut self) {
        self.state.maintenance = Maintenance::Ending;
        self.draining = Retry::default();
        self.checks.iter_mut().for_each(|check| check.is_hung = false);
        self.begin_start();
    }

    /// Runs again whenever the peer starts, because a reboot may have undone it.
    pub(super) async fn keep_drained(&mut self) {
        let mut result = self.save().await;
        self.publish();
        if result.is_ok() {
            result = self.drain_for(&[]).await.map_err(|fault| fault.headline);
        }

        let name = self[Id(0)].name();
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
