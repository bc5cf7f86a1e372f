//! Asks for the service's slot, takes it and returns it.

use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::rollout::gate::UNDO_SOAK_MS;
use grapevine_control::wire::deploy_state::{GroupState, HeldSlot};
use grapevine_control::wire::slot::Proof;
use shared::gossip::runtime::millis;
use tracing::{info, warn};

use crate::deploy::sequence::Sequence;
use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::facts::request::OpenRequest;
use crate::deploy::sequence::host::{GroupHost as _, Host, Wanted};
use crate::deploy::sequence::member::{Member, changed};
use crate::deploy::sequence::planner::{Action, Id, Move, Permit, Wait};

/// How long a restarted peer waits to hear whether it still has its slot.
const RECALL: Duration = Duration::from_secs(10);

impl<H: Host> Sequence<H> {
    /// Gives the servers time to say that a slot from before the peer's start has ended, or that a change needs one.
    ///
    /// Suppose that web-1 dies in its turn, and is held so that web-2 gets the slot. When web-1 returns, its service may be
    /// in use, and it must not continue its change beside web-2.
    pub(super) async fn recall_slot(&mut self) {
        let until_ms = self.now_ms() + millis(scaled(RECALL));
        // The end of a drain arrives after the mark that revokes its slot.
        let is_settled = |it: &Facts<'_, H>| it.has_new_mark() && (it.has_heard() || !it.state.maintenance.is_active());
        // A hold has ended the slot of a drained machine, but not its drain, which may have been lifted meanwhile.
        let doubts_drain = |it: &Facts<'_, H>| it.state.maintenance.is_active() && it.is_paced() && !it.has_heard();
        let must_wait =
            |it: &Facts<'_, H>| it.lacks_orders() || doubts_drain(it) || (it.is_slot_in_doubt() && !is_settled(it));

        while must_wait(&self.facts()) && self.now_ms() < until_ms && !self[Id(0)].seen.is_stopping {
            changed(&self.members, until_ms).await;
            self.members.iter_mut().for_each(|member| member.seen = member.wanted());
        }
        if self.facts().has_new_mark() {
            self.lose_slot();
        }
    }

    /// The service still comes back, but must ask again for any other step.
    fn lose_slot(&mut self) {
        if self.state.slot.is_some() {
            info!("[Deploy] {} has lost its turn, because the machine was held or forgotten", self[Id(0)].name());
        }
        self.state =
            GroupState { phase: self.state.phase, maintenance: self.state.maintenance, ..GroupState::default() };
        self.request = None;
        self.well_since_ms = None;
    }

    /// Keeps what the servers have said, so that it applies without them. A hold begins once the running change has ended.
    pub(super) fn remember_orders(&mut self) {
        let facts = self.facts();
        let must_revert = self.state.slot.is_some() && self.ids().any(|id| facts.duty(id) == Some(Action::Revert));
        let is_busy = self.is_starting || must_revert;
        // Even a hold that has ended meanwhile has given the slot to the next machine.
        if !is_busy && (facts.has_new_mark() || facts.is_held()) {
            self.lose_slot();
        }

        // Once it has answered, a server counts the machine. A check that fails later must not make it look new.
        let facts = self.facts();
        let is_serving = facts.is_counted()
            && facts.may_be_new()
            && self.state.names.is_empty()
            && facts.was_running() == Some(true);
        let is_paced = facts.is_paced();

        for member in self.members.iter_mut().filter(|member| member.is_usable()) {
            let has_run = member.has_run();
            let Member { state, seen: Wanted { orders, policy, is_unpublished, .. }, deployment, attempts, .. } =
                member;
            if orders.hold > state.hold && !is_busy {
                if orders.hold.is_held != state.hold.is_held {
                    let change = if orders.hold.is_held { "is held, and stays as it is" } else { "is no longer held" };
                    info!("[Deploy] {} {change}", deployment.name());
                }
                state.hold = orders.hold;
            }

            state.policy = state.policy.take().max(policy.clone());
            state.turn_delay_ms = orders.latest.map_or(state.turn_delay_ms, |order| order.delay_ms);
            if state.policy.is_some() {
                state.name.get_or_insert_with(|| deployment.name().to_string());
            }
            if let Some(made) = state.made.as_mut().filter(|made| orders.settled.contains(&made.change)) {
                made.proof = Proof::Settled;
            }
            attempts.was_unpublished |= *is_unpublished;
            state.is_adopted = !has_run && (state.is_adopted || is_serving || (is_paced && attempts.was_unpublished));
        }
    }

    /// Keeps a request open for as long as the planner waits for it. Any other request gets another number.
    pub(super) fn ask(&mut self, wait: &Wait) {
        let (Wait::Slot(wanted) | Wait::Server(wanted)) = wait else { return self.request = None };
        if self.facts().current_request().is_none_or(|open| open.request != *wanted) {
            self.number = self.host.next_claim();
            self.request = Some(OpenRequest {
                request: wanted.clone(),
                changes: self.facts().describe_request(wanted),
                ties: self.facts().ties(),
                asked_ms: self.now_ms(),
                is_unanswered: false,
            });
        }

        let is_unanswered = matches!(wait, Wait::Server(_));
        let was_unanswered =
            self.request.as_mut().is_some_and(|it| std::mem::replace(&mut it.is_unanswered, is_unanswered));
        if is_unanswered
            && !was_unanswered
            && let Some(first) = wanted.names().first()
        {
            warn!(
                "[Deploy] {} waits for its turn, and no server responds; the service stays as it is",
                self[*first].name()
            );
        }
    }

    /// Records the slot that comes with `permit`, if any. Returns the soak of the change.
    pub(super) fn take_slot(&mut self, permit: Permit, moves: &[Move]) -> u64 {
        self.request = None;
        let new = || moves.iter().filter(|it| it.is_deploy());
        let has_version = new().any(|it| !self.facts().is_granted(it.id));
        let soak_ms = match permit {
            Permit::Turn { soak_ms } => Some(soak_ms.unwrap_or(0)),
            Permit::Fallback => {
                warn!("[Deploy] no server responds, so {} changes without a turn", self[Id(0)].name());
                Some(0)
            }
            Permit::Trial => {
                self.number = self.host.next_claim();
                Some(new().filter_map(|it| self.facts().grant(it.id)).map(|grant| grant.soak_ms).max().unwrap_or(0))
            }
            Permit::Unfinished
            | Permit::NoPolicy
            | Permit::Down
            | Permit::New
            | Permit::Incomplete
            | Permit::Unused => None,
        };
        if let Some(soak_ms) = soak_ms {
            self.state.slot = Some(HeldSlot { number: self.number, soak_ms, has_failed: false });
        }

        // A version that the machine takes without asking may be new to the fleet.
        let soak_ms = self.state.slot.map_or(0, |slot| slot.soak_ms);
        let own_ms = if has_version { soak_ms.min(UNDO_SOAK_MS) } else { 0 };
        if matches!(permit, Permit::Turn { .. }) { soak_ms } else { own_ms }
    }

    /// Ends the change. The report shows that only once it is saved.
    pub(super) fn finish(&mut self) {
        let has_soaked = self.state.is_first && self.facts().has_soaked(self.state.soak_ms);
        let is_counted = self.facts().is_counted();
        let GroupState { names, .. } = std::mem::take(&mut self.state);
        for Member { state, .. } in
            self.members.iter_mut().filter(|it| names.contains(&it.key) && it.state.trial.is_none())
        {
            // No server would ever declare it settled.
            if !is_counted {
                state.made = None;
            } else if has_soaked && let Some(made) = &mut state.made {
                made.proof = made.proof.max(Proof::Soaked);
            }
        }
    }
}
