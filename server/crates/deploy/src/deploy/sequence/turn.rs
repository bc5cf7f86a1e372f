//! Decides when the service may be disturbed: in a turn if the name has a policy, and never while the machine is held.

use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::rollout::turns::PATIENCE_MS;
use grapevine_control::wire::deploy_report::Health;
use grapevine_control::wire::deploy_state::State;
use grapevine_control::wire::turn::{Claim, Need};
use shared::gossip::runtime::millis;
use tracing::{info, warn};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::host::{Host, Link, Task, Wanted};

#[derive(Debug, Default)]
pub(super) struct Turn {
    pub(super) claim: Claim,
    asked_ms: u64,
    /// Whether the current round still wants the turn that the claim asks for.
    pub(super) is_asking: bool,
}

impl<H: Host> Sequence<H> {
    /// Saves what the servers have said about the policy and the hold, so that it applies without them.
    pub(super) async fn remember_orders(&mut self) {
        let Wanted { orders, policy, .. } = self.host.wanted();
        let policy = policy.max(self.state.policy.clone());
        let turn_delay_ms = orders.latest.map_or(self.state.turn_delay_ms, |order| order.delay_ms);
        let hold = self.state.hold.max(orders.hold);
        if hold.is_held != self.is_held() {
            let change = if hold.is_held { "is held, and stays as it is" } else { "is no longer held" };
            info!("[Deploy] {} {change}", self.target.deployment.name);
        }
        if (turn_delay_ms, hold, &policy) != (self.state.turn_delay_ms, self.state.hold, &self.state.policy) {
            let name = Some(self.target.name().to_string());
            self.insist(State { turn_delay_ms, hold, policy, name, ..self.state.clone() }).await;
        }
    }

    /// Forgets the policy of another name that had this path.
    pub(super) async fn forget_other_name(&mut self) {
        if self.state.name.as_ref().is_some_and(|name| *name != self.target.name().to_string()) {
            self.insist(State {
                turn_delay_ms: None,
                failed_turn: None,
                policy: None,
                name: None,
                ..self.state.clone()
            })
            .await;
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.state.hold.is_held
    }

    /// Returns whether a change could interrupt a service that works, on a name with a policy.
    fn is_protected(&self) -> bool {
        let has_release =
            self.state.releases.live.is_some() || self.state.trial.is_some() || self.state.replaced.is_some();
        self.state.turn_delay_ms.is_some()
            && !self.is_one_run
            && has_release
            && self.link != Link::Missing
            && self.health <= Health::Unknown
    }

    /// Returns whether a change may begin now. Otherwise asks for a turn, for as long as each round repeats the call.
    pub(super) async fn take_turn(&mut self) -> bool {
        self.remember_orders().await;
        if self.is_held() {
            return false;
        }
        if !self.is_protected() || self.turn.claim.need == Need::Taken {
            if self.turn.claim.need == Need::Wanted {
                self.turn.claim.need = Need::None;
            }
            return true;
        }
        if self.turn.claim.need != Need::Wanted {
            self.claim(Need::Wanted);
            self.turn.asked_ms = self.host.now_ms();
        }
        let is_granted = self.host.wanted().orders.granted >= self.turn.claim.number;
        if !is_granted && self.host.now_ms() < self.turn_due_ms() {
            self.turn.is_asking = true;
            return false;
        }
        if !is_granted {
            warn!("[Deploy] no server responds, so {} changes without a turn", self.target.deployment.name);
        }
        self.turn.claim.need = Need::Taken;
        true
    }

    /// Tells the servers about a change that cannot wait, so that it counts against the policy's limit.
    pub(super) fn seize_turn(&mut self) {
        // The trial of a fix has its own lease, and must not let other machines change to the failed version.
        let is_halting = self.host.wanted().latest.is_some_and(|it| self.turn.claim.need == Need::Failed(it.version));
        if self.is_protected() && !is_halting {
            self.claim(Need::Taken);
        }
    }

    pub(super) fn claim(&mut self, need: Need) {
        self.turn.claim = Claim { number: self.host.next_claim(), need, budget_ms: self.budget_ms() };
    }

    /// Returns the longest time that a change may take, including those of the service's other deployments.
    pub(super) fn budget_ms(&self) -> u64 {
        self.target.budget_ms().saturating_mul(self.host.service().deployments)
    }

    /// Returns when a machine that waits proceeds without a server.
    pub(super) fn turn_due_ms(&self) -> u64 {
        let (Need::Wanted, Some(delay_ms)) = (self.turn.claim.need, self.state.turn_delay_ms) else { return u64::MAX };
        let patience = scaled(Duration::from_millis(PATIENCE_MS.saturating_add(delay_ms)));
        self.turn.asked_ms.max(self.host.wanted().orders.heard_ms).saturating_add(millis(patience))
    }

    /// Ends a turn once its result is known, and withdraws a claim that is no longer needed.
    pub(super) async fn review_turn(&mut self) {
        drop(self.host.perform(Task::UnlockService).await);
        // Another deployment of the service may now undrain it.
        self.is_drained &= self.host.service().deployments == 1;
        let is_undecided = self.health == Health::Unknown || (self.health == Health::Passed && self.state.must_undrain);
        let need = self.turn.claim.need;
        let continues = match need {
            Need::Taken => is_undecided && self.linked().is_some() && !self.is_held(),
            Need::Wanted => self.turn.is_asking,
            Need::None | Need::Failed(_) => false,
        };
        if !continues {
            let is_rejected = self.state.rejected.as_ref().map(|it| it.version) == self.state.failed_turn;
            let failed_turn = match &self.host.wanted().latest {
                Some(latest) if need == Need::Taken && self.health > Health::Unknown => Some(latest.version),
                _ if self.health == Health::Passed && !is_rejected && self.begun_trial().is_none() => None,
                _ => self.state.failed_turn,
            };
            if failed_turn != self.state.failed_turn {
                self.insist(State { failed_turn, ..self.state.clone() }).await;
            }
            self.turn.claim.need = failed_turn.map_or(Need::None, Need::Failed);
        }
        self.publish();
    }
}
