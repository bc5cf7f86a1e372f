//! Decides when the service may be disturbed: in a turn if it has a policy, and never while the machine is held.
//!
//! The service has one turn, which it claims under the name that it wants to change.

use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::rollout::turns::PATIENCE_MS;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::State;
use grapevine_control::wire::turn::{Claim, Need};
use shared::gossip::runtime::millis;
use tracing::{info, warn};

use crate::deploy::sequence::host::{Host, Wanted};
use crate::deploy::sequence::{Id, Member, Sequence};

#[derive(Debug, Default)]
pub(super) struct Turn {
    pub(super) claim: Claim,
    asked_ms: u64,
    /// Whether the current round still wants the turn that the claim asks for.
    pub(super) is_asking: bool,
}

impl<H: Host> Member<H> {
    /// Saves what the servers have said about the policy and the hold, so that it applies without them.
    pub(super) async fn remember_orders(&mut self) {
        let Wanted { orders, policy, .. } = self.host.wanted();
        let policy = policy.max(self.state.policy.clone());
        let turn_delay_ms = orders.latest.map_or(self.state.turn_delay_ms, |order| order.delay_ms);
        let hold = self.state.hold.max(orders.hold);
        if hold.is_held != self.state.hold.is_held {
            let change = if hold.is_held { "is held, and stays as it is" } else { "is no longer held" };
            info!("[Deploy] {} {change}", self.target.deployment.name);
        }
        if hold != self.state.hold {
            self.participation.interrupt_soak();
        }
        if (turn_delay_ms, hold, &policy) != (self.state.turn_delay_ms, self.state.hold, &self.state.policy) {
            let name = self.state.name.clone().or_else(|| Some(self.target.name().to_string()));
            self.insist(State { turn_delay_ms, hold, policy, name, ..self.state.clone() }).await;
        }
    }
}

impl<H: Host> Sequence<H> {
    pub(super) fn is_held(&self) -> bool {
        self.members.iter().map(|member| member.state.hold).max().is_some_and(|hold| hold.is_held)
    }

    /// Returns whether any name of the service has a policy, which a server can enforce.
    pub(super) fn is_paced(&self) -> bool {
        let has_policy = |member: &Member<H>| {
            member.state.turn_delay_ms.is_some() || member.target.service.as_ref().is_some_and(|it| it.policy.is_some())
        };
        !self.is_one_run && self.members.iter().any(has_policy) && !self[Id(0)].seen.orders.are_servers_old
    }

    /// Returns whether the service may have users. A check that has never passed is no evidence to the contrary,
    /// unless a reload has failed too.
    pub(super) fn is_up(&self) -> bool {
        let running = || self.ids().filter(|id| self[*id].has_run() && self[*id].linked().is_some());
        let has_checks = running().any(|id| self[id].target.has_health());
        let witnesses = || running().filter(|id| self[*id].target.has_health() || !has_checks);
        // A former path is no longer checked, so it must not outvote the others.
        let is_silent = |id: &Id| self.is_superseded(*id) && self[*id].health == Health::Unknown;
        let has_failed_reload = running().any(|id| matches!(self[id].health, Health::ReloadFailed(_)));
        let has_others = witnesses().any(|id| !is_silent(&id));
        witnesses().filter(|id| !(has_others && is_silent(id))).any(|id| match self[id].health {
            Health::Unhealthy(_) => self.is_unproven(id) && !has_failed_reload,
            ref health => *health <= Health::Unknown,
        })
    }

    /// Returns whether a change of `id` may begin now. Otherwise asks for a turn, for as long as each round repeats the call.
    pub(super) async fn take_turn(&mut self, id: Id) -> bool {
        self[id].remember_orders().await;
        if self.is_held() || self.is_ending() {
            return false;
        }
        let need = self[id].turn.claim.need;
        if need == Need::Taken {
            return true;
        }
        // A turn whose change has worked covers no other, because it may have been granted for `--now`.
        let is_drained = self.members.iter().any(|member| member.state.must_undrain);
        let is_open = |member: &Member<H>| {
            member.turn.claim.need == Need::Taken && (is_drained || member.health != Health::Passed)
        };
        if self.members.iter().any(is_open) {
            self.claim(id, Need::Taken);
            return true;
        }
        let orders = self[id].host.wanted().orders;
        // Grapevine 0.4.0 grants turns by name, so it has none for a name without a policy.
        let is_waived = need == Need::Wanted
            && orders.latest.is_some_and(|order| order.delay_ms.is_none())
            && orders.heard_ms > self[id].turn.asked_ms;
        if !(self.is_paced() && self.is_up()) {
            if need == Need::Wanted {
                self[id].turn.claim.need = Need::None;
            }
            return true;
        }
        if need != Need::Wanted {
            self.claim(id, Need::Wanted);
            self[id].turn.asked_ms = self.now_ms();
        }
        let is_granted = is_waived || orders.granted >= self[id].turn.claim.number;
        if !is_granted && self.now_ms() < self.turn_due_ms(id) {
            self[id].turn.is_asking = true;
            return false;
        }
        if !is_granted {
            warn!("[Deploy] no server responds, so {} changes without a turn", self[id].target.name());
        }
        self[id].turn.claim.need = Need::Taken;
        self.withdraw_twins(id);
        true
    }

    /// Tells the servers about a change that cannot wait, so that it counts against the policy's limit.
    pub(super) fn seize_turn(&mut self, id: Id) {
        // The trial of a fix has its own lease, and must not let other machines change to the failed version.
        let latest = self[id].host.wanted().latest;
        let is_halting = latest.is_some_and(|it| self[id].turn.claim.need == Need::Failed(it.version));
        if self.is_paced() && self.is_up() && !is_halting {
            self.claim(id, Need::Taken);
        }
    }

    pub(super) fn claim(&mut self, id: Id, need: Need) {
        self[id].turn.claim = Claim { number: self[id].host.next_claim(), need, budget_ms: self.budget_ms() };
        if need == Need::Taken {
            self.withdraw_twins(id);
        }
    }

    /// Servers see one claim for each name, and would take the request of its other path for the end of its turn.
    fn withdraw_twins(&mut self, id: Id) {
        for twin in self.twins(id) {
            if self[twin].turn.claim.need == Need::Wanted {
                self[twin].turn.claim.need = Need::None;
                self.publish_one(twin);
            }
        }
    }

    /// Returns the longest time that a change may take, including a running one of another name.
    pub(super) fn budget_ms(&self) -> u64 {
        let longest_ms = self.members.iter().map(|member| member.target.budget_ms()).max().unwrap_or_default();
        longest_ms.saturating_mul(self.members.len().min(2) as u64)
    }

    /// Returns when a machine that waits proceeds without a server.
    pub(super) fn turn_due_ms(&self, id: Id) -> u64 {
        let member = &self[id];
        if member.turn.claim.need != Need::Wanted {
            return u64::MAX;
        }
        let delay_ms = member.state.turn_delay_ms.unwrap_or(self.default_delay_ms);
        let patience = scaled(Duration::from_millis(PATIENCE_MS.saturating_add(delay_ms)));
        member.turn.asked_ms.max(member.host.wanted().orders.heard_ms).saturating_add(millis(patience))
    }

    /// Returns whether the service has yet to show the result of a change.
    fn is_undecided(&self) -> bool {
        let has_passed = self.ids().any(|id| self.is_checked(id) && self[id].health == Health::Passed);
        let is_open = |id: Id| {
            let member = &self[id];
            // Once one table has passed, a check that was failing before must not prolong the turn.
            let counts = self.is_checked(id) && (!has_passed || member.was_passing());
            let is_starting = counts || (member.has_run() && member.state.releases.pending.is_some());
            member.linked().is_some() && is_starting && member.health == Health::Unknown
        };
        self.awaits_undrain() || (!self.is_held() && self.ids().any(is_open))
    }

    /// Reviews the claim of `id` after its change. A turn that another name has seized must not outlast that either.
    pub(super) async fn review_turns(&mut self, id: Id) {
        for other in self.ids() {
            if other == id || self[other].turn.claim.need == Need::Taken {
                self.review_turn(other).await;
            }
        }
    }

    /// Ends a turn once its result is known, and withdraws a claim that is no longer needed.
    pub(super) async fn review_turn(&mut self, id: Id) {
        let need = self[id].turn.claim.need;
        let continues = match need {
            Need::Taken => self.is_undecided() && self.is_up(),
            Need::Wanted => self[id].turn.is_asking,
            Need::None | Need::Failed(_) => false,
        };
        if !continues {
            let is_unwell = self.members.iter().any(|it| it.state.must_undrain && it.health > Health::Unknown);
            let member = &mut self[id];
            let State { rejected, failed_turn, trial, .. } = &member.state;
            let is_rejected = rejected.as_ref().map(|it| it.version) == *failed_turn;
            let failed_turn = match &member.host.wanted().latest {
                Some(latest) if need == Need::Taken && (is_unwell || member.health > Health::Unknown) => {
                    Some(latest.version)
                }
                _ if member.health == Health::Passed && !is_unwell && !is_rejected && trial.is_none() => None,
                _ => *failed_turn,
            };
            member.amend(|state| state.failed_turn = failed_turn).await;
            member.turn.claim.need = failed_turn.map_or(Need::None, Need::Failed);
        }
        self.publish_one(id);
    }
}
