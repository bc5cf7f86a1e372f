//! Asks for the service's slot, takes it and returns it.

use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::rollout::gate::UNDO_SOAK_MS;
use grapevine_control::rollout::participant::Pacing;
use grapevine_control::wire::deploy_state::{HeldSlot, ServiceState};
use grapevine_control::wire::slot::{Change, Proof};
use grapevine_control::wire::turn::ENDLESS_MS;
use shared::gossip::runtime::millis;
use tracing::{info, warn};

use crate::deploy::sequence::health::{Check, CheckId};
use crate::deploy::sequence::host::{Host, Wanted};
use crate::deploy::sequence::planner::{Answer, Duty, Found, Move, Permit, Standing, Wait};
use crate::deploy::sequence::{Id, Member, Sequence};

/// How long a machine that no server counts waits for a turn, before its own delay begins.
pub(super) const PATIENCE_MS: u64 = 60_000;
/// How long a new machine does.
const NEW_PATIENCE_MS: u64 = 5000;
/// How long a restarted peer waits to hear whether it still has its slot.
const RECALL: Duration = Duration::from_secs(10);
/// A server repeats its answer every 10 seconds.
const SILENCE_MS: u64 = 25_000;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) changes: Vec<(Move, Change)>,
    /// The ties that were known. A server that knew fewer may have granted half of a set.
    ties: Vec<Vec<Id>>,
    asked_ms: u64,
    is_unanswered: bool,
}

impl<H: Host> Sequence<H> {
    /// Returns whether the machine has been held or forgotten, and has yet to act on that.
    fn has_new_mark(&self) -> bool {
        let usable = || self.members.iter().filter(|member| member.is_usable());
        usable().map(|it| it.seen.orders.hold).max() > usable().map(|it| it.state.hold).max()
    }

    fn has_heard(&self) -> bool {
        !self.is_counted() || self.members.iter().any(|it| it.seen.orders.latest.is_some())
    }

    /// Returns whether the servers may have given the service's slot to another machine.
    pub(super) fn is_slot_in_doubt(&self) -> bool {
        self.state.slot.is_some() && self.is_paced() && (!self.has_heard() || self.has_new_mark())
    }

    /// Returns whether a state file has been lost, and no server has yet repeated the policy and the hold that it had.
    fn lacks_orders(&self) -> bool {
        let lacks = |Member { state, seen: Wanted { orders, .. }, .. }: &Member<H>| {
            state.is_adopted && state.name.is_none() && orders.latest.is_none() && orders.pacing != Pacing::None
        };
        !self.is_one_run && !self.is_paced() && self.members.iter().any(lacks)
    }

    /// Gives the servers time to say that a slot from before the peer's start has ended, or that a change needs one.
    ///
    /// Suppose that web-1 dies in its turn, and is held so that web-2 gets the slot. When web-1 returns, its service may be
    /// in use, and it must not continue its change beside web-2.
    pub(super) async fn recall_slot(&mut self) {
        let until_ms = self.now_ms() + millis(scaled(RECALL));
        // The end of a drain arrives after the mark that revokes its slot.
        let is_settled = |it: &Self| it.has_new_mark() && (it.has_heard() || !it.state.maintenance.is_active());
        while (self.lacks_orders() || (self.is_slot_in_doubt() && !is_settled(self)))
            && self.now_ms() < until_ms
            && !self[Id(0)].seen.is_stopping
        {
            self.changed(until_ms).await;
            self.members.iter_mut().for_each(|member| member.seen = member.wanted());
        }
        if self.has_new_mark() {
            self.lose_slot();
        }
    }

    /// The service still comes back, but must ask again for any other step.
    fn lose_slot(&mut self) {
        if self.state.slot.is_some() {
            info!(
                "[Deploy] {} has lost its turn, because the machine was held or forgotten",
                self[Id(0)].target.name()
            );
        }
        self.state =
            ServiceState { phase: self.state.phase, maintenance: self.state.maintenance, ..ServiceState::default() };
        self.request = None;
        self.well_since_ms = None;
    }

    /// Keeps what the servers have said, so that it applies without them. A hold begins once the running change has ended.
    pub(super) fn remember_orders(&mut self) {
        let must_revert = self.state.slot.is_some() && self.ids().any(|id| self.duty(id) == Some(Duty::Revert));
        let is_busy = self.is_starting || must_revert;
        // Even a hold that has ended meanwhile has given the slot to the next machine.
        if !is_busy && (self.has_new_mark() || self.is_held()) {
            self.lose_slot();
        }

        // Once it has answered, a server counts the machine. A check that fails later must not make it look new.
        let is_serving =
            self.is_counted() && self.may_be_new() && self.state.names.is_empty() && self.first_look() == Some(true);
        let is_paced = self.is_paced();

        for member in self.members.iter_mut().filter(|member| member.is_usable()) {
            let has_run = member.has_run();
            let Member { state, seen: Wanted { orders, policy, is_unpublished, .. }, target, pursuit, .. } = member;
            if orders.hold > state.hold && !is_busy {
                if orders.hold.is_held != state.hold.is_held {
                    let change = if orders.hold.is_held { "is held, and stays as it is" } else { "is no longer held" };
                    info!("[Deploy] {} {change}", target.name());
                }
                state.hold = orders.hold;
            }

            state.policy = state.policy.take().max(policy.clone());
            state.turn_delay_ms = orders.latest.map_or(state.turn_delay_ms, |order| order.delay_ms);
            if state.policy.is_some() {
                state.name.get_or_insert_with(|| target.name().to_string());
            }
            if let Some(made) = state.made.as_mut().filter(|made| orders.settled.contains(&made.change)) {
                made.proof = Proof::Settled;
            }
            pursuit.was_unpublished |= *is_unpublished;
            state.is_adopted = !has_run && (state.is_adopted || is_serving || (is_paced && pursuit.was_unpublished));
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.members.iter().map(|member| member.state.hold).max().is_some_and(|hold| hold.is_held)
    }

    /// Returns how long the machine waits without a server, if any has told it of a policy.
    fn delay_ms(&self) -> Option<u64> {
        self.members.iter().filter_map(|member| member.state.turn_delay_ms).max()
    }

    /// Returns whether a server relies on the machine to wait for its slot.
    pub(super) fn is_counted(&self) -> bool {
        self.delay_ms() == Some(ENDLESS_MS)
    }

    /// Returns whether any name of the service has a policy, which a server can enforce.
    pub(super) fn is_paced(&self) -> bool {
        let is_declared =
            self.members.iter().any(|it| it.target.service.as_ref().is_some_and(|it| it.policy.is_some()));
        let is_enforced = match self[Id(0)].seen.orders.pacing {
            Pacing::None => false,
            Pacing::Names => self.delay_ms().is_some(),
            Pacing::Services | Pacing::Sets => self.delay_ms().is_some() || is_declared,
        };
        is_enforced && !self.is_one_run
    }

    /// Returns whether the machine has never started the service, and has found every name already published.
    pub(super) fn may_be_new(&self) -> bool {
        !self.members.iter().any(|it| it.has_run() || it.state.is_adopted || it.pursuit.was_unpublished)
    }

    /// Returns whether a service that may be new passes `health` or `ready`, once that is known.
    fn first_look(&self) -> Option<bool> {
        let checked = self
            .running_checks()
            .filter(|(_, runner)| self[*runner].target.health.is_some() || self[*runner].target.ready.is_some());
        let found = |check: CheckId, runner: Id| {
            let Check { record, found, .. } = &self[check];
            let lacks_evidence = self[runner].target.health.is_none() && *found == Found::Healthy;
            if record.proven.is_some() {
                Found::Ready
            } else if lacks_evidence {
                Found::Failure
            } else {
                *found
            }
        };
        let best = checked.map(|(check, runner)| found(check, runner)).max().unwrap_or(Found::Failure);
        (best != Found::Nothing).then_some(best >= Found::Healthy)
    }

    pub(super) fn standing(&self) -> Standing {
        if !self.is_paced() {
            return Standing::Exempt(Permit::NoPolicy);
        }
        // A removed service whose names were never published has nothing to stop, and no server would answer for it.
        if self.members.iter().all(|it| it.target.removal.is_some() && it.workplace().is_none()) {
            return Standing::Exempt(Permit::New);
        }
        if !self.may_be_new() {
            return if self.is_down() { Standing::Exempt(Permit::Down) } else { Standing::NeedsSlot };
        }
        match self.first_look() {
            Some(true) => Standing::NeedsSlot,
            Some(false) => Standing::Exempt(Permit::New),
            None => Standing::Unknown,
        }
    }

    /// Keeps a request open for as long as the planner waits for it. Other changes get another number.
    pub(super) fn ask(&mut self, wait: &Wait) {
        let (Wait::Slot(moves) | Wait::Server(moves)) = wait else { return self.request = None };
        let changes: Vec<_> = moves.iter().map(|it| (*it, self.describe(*it))).collect();
        if self.request.as_ref().is_none_or(|request| request.changes != changes || request.ties != self.ties()) {
            self.number = self[Id(0)].host.next_claim();
            self.request = Some(Request { changes, ties: self.ties(), asked_ms: self.now_ms(), is_unanswered: false });
        }

        let is_unanswered = matches!(wait, Wait::Server(_));
        let was_unanswered =
            self.request.as_mut().is_some_and(|it| std::mem::replace(&mut it.is_unanswered, is_unanswered));
        if is_unanswered
            && !was_unanswered
            && let Some(first) = moves.first()
        {
            warn!(
                "[Deploy] {} waits for its turn, and no server responds; the service stays as it is",
                self[first.id].target.name()
            );
        }
    }

    fn ties(&self) -> Vec<Vec<Id>> {
        self.ids().map(|id| self.needs(id, false)).collect()
    }

    /// Returns when the servers count as silent, and when the machine proceeds without them.
    pub(super) fn request_timers(&self) -> [u64; 2] {
        let Some(request) = &self.request else { return [u64::MAX; 2] };
        let heard_ms = self.members.iter().map(|member| member.seen.orders.heard_ms).fold(request.asked_ms, u64::max);
        let after = |pause_ms| heard_ms.saturating_add(millis(scaled(Duration::from_millis(pause_ms))));
        let fallback_ms = match self.delay_ms() {
            Some(ENDLESS_MS) => u64::MAX,
            None if self.may_be_new() => heard_ms + NEW_PATIENCE_MS,
            delay_ms => after(PATIENCE_MS.saturating_add(delay_ms.unwrap_or(self.default_delay_ms))),
        };
        [after(SILENCE_MS), fallback_ms]
    }

    pub(super) fn answer(&self) -> Answer {
        let is_current = |it: &&Request| {
            it.ties == self.ties() && it.changes.iter().all(|(part, change)| self.describe(*part) == *change)
        };
        let Some(request) = self.request.as_ref().filter(is_current) else { return Answer::Pending };
        let asked = || request.changes.iter().map(|(part, _)| *part);
        let orders = || asked().map(|part| &self[part.id].seen.orders);
        let grant = |permit, covers: &dyn Fn(&Member<H>) -> bool| Answer::Granted {
            asked: asked().collect(),
            names: asked().map(|it| it.id).filter(|id| covers(&self[*id])).collect(),
            permit,
        };
        if let Some(granted) = orders().flat_map(|orders| &orders.grants).rfind(|it| it.request == self.number) {
            return grant(Permit::Turn { soak_ms: granted.soak_ms }, &|member| granted.names.contains(&member.key));
        }

        // Up to Grapevine 0.5.0, a server answers for one name, and marks a halted one with the endless delay. Grapevine
        // 0.4.0 has no turn for a name without its own policy. Their own peers remove a service without a turn, so this one
        // does too.
        let is_removal = asked().any(|part| part.duty == Some(Duty::Stop));
        let is_granted = |Member { seen: Wanted { orders, .. }, state, .. }: &Member<H>| {
            let is_waived = (is_removal || state.turn_delay_ms.is_none())
                && orders.heard_ms > request.asked_ms
                && !self.is_counted();
            is_waived || orders.granted >= self.number
        };
        let has_turn = orders().any(|orders| orders.granted >= self.number);
        if asked().any(|part| is_granted(&self[part.id])) {
            return grant(Permit::Turn { soak_ms: None }, &|it| {
                is_granted(it) || (has_turn && it.state.turn_delay_ms != Some(ENDLESS_MS))
            });
        }

        match self.request_timers().map(|at_ms| self.round_ms >= at_ms) {
            [_, true] => grant(Permit::Fallback, &|_| true),
            [true, false] => Answer::Silence,
            [false, false] => Answer::Pending,
        }
    }

    /// Records the slot that comes with `permit`, if any. Returns the soak of the change.
    pub(super) fn take_slot(&mut self, permit: Permit, moves: &[Move]) -> u64 {
        self.request = None;
        let new = || moves.iter().filter(|it| it.duty.is_none());
        let has_version = new().any(|it| !self.is_granted(it.id));
        let soak_ms = match permit {
            Permit::Turn { soak_ms } => Some(soak_ms.unwrap_or(0)),
            Permit::Fallback => {
                warn!("[Deploy] no server responds, so {} changes without a turn", self[Id(0)].target.name());
                Some(0)
            }
            Permit::Trial => {
                self.number = self[Id(0)].host.next_claim();
                Some(new().filter_map(|it| self.grant(it.id)).map(|grant| grant.soak_ms).max().unwrap_or(0))
            }
            Permit::Unfinished | Permit::NoPolicy | Permit::Down | Permit::New | Permit::Incomplete => None,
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
        let has_soaked = self.state.is_first && self.has_soaked(self.state.soak_ms);
        let is_counted = self.is_counted();
        let ServiceState { names, .. } = std::mem::take(&mut self.state);
        for Member { state, .. } in
            self.members.iter_mut().filter(|it| names.contains(&it.key) && it.state.trial.is_none())
        {
            // An older server would never declare it settled.
            if !is_counted {
                state.made = None;
            } else if has_soaked && let Some(made) = &mut state.made {
                made.proof = made.proof.max(Proof::Soaked);
            }
        }
    }

    /// Returns the longest time that a change may take, including a second revision.
    pub(super) fn budget_ms(&self) -> u64 {
        let longest_ms = self.members.iter().map(|member| member.target.budget_ms()).max().unwrap_or_default();
        longest_ms.saturating_mul(self.members.len().min(2) as u64)
    }
}
