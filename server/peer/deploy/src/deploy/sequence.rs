//! Runs one service. Does no I/O: each deployment's [`Host`] supplies the time and the inputs, and runs the commands.
//!
//! Each round observes the machine, passes the `facts` to the `planner`, takes the step that it returns, and reports.
//! The loop is an `async fn` that awaits only its hosts, so it needs no runtime, and dropping it is a crash. A sequence has
//! one definition. With another one, a new sequence continues from the saved state. `docs/internals/gate.md` explains the design.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use grapevine_control::wire::deploy_state::ServiceState;
use shared::rng::Rng;

use crate::deploy::sequence::attempts::Retry;
use crate::deploy::sequence::check::{Check, CheckId};
use crate::deploy::sequence::facts::request::{OpenRequest, PATIENCE_MS};
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::planner::{Drain, Id, Next, plan};
use crate::deploy::target::Target;

pub use crate::deploy::sequence::member::Member;

mod attempts;
mod candidate;
mod change;
mod check;
mod digest;
mod drain;
mod facts;
mod health;
pub mod host;
mod maintenance;
mod member;
mod participation;
mod planner;
mod removal;
mod report;
mod restart;
mod set;
mod slot;
mod startup;
mod storage;
mod trial;
mod verdict;
mod version;
mod vitals;

#[derive(Debug)]
pub struct Sequence<H: Host> {
    /// Never empty.
    members: Vec<Member<H>>,
    /// One for each declared service, and one for each table.
    checks: Vec<Check>,
    state: ServiceState,
    request: Option<OpenRequest>,
    /// The number of the latest request or slot.
    number: u64,
    /// Whether the service has been drained or reloaded, and is neither back nor out of time.
    is_starting: bool,
    /// Whether the live releases have been compared with this definition, which a fleet configuration waits for.
    has_looked: bool,
    /// When the current soak began.
    well_since_ms: Option<u64>,
    /// When the current round began. Whatever was due by then has been considered.
    round_ms: u64,
    /// Why the latest attempt to save the state has failed, which is logged once.
    save_failure: Option<String>,
    /// The attempts to run `drain` outside a change.
    draining: Retry,
    rng: Rng,
    is_one_run: bool,
    /// How much longer to wait for a turn, if no server has ever been reached.
    default_delay_ms: u64,
}

#[expect(clippy::indexing_slicing, reason = "an ID is an index of the members, which never change")]
impl<H: Host> Index<Id> for Sequence<H> {
    type Output = Member<H>;

    fn index(&self, id: Id) -> &Member<H> {
        &self.members[id.0]
    }
}

#[expect(clippy::indexing_slicing, reason = "an ID is an index of the members, which never change")]
impl<H: Host> IndexMut<Id> for Sequence<H> {
    fn index_mut(&mut self, id: Id) -> &mut Member<H> {
        &mut self.members[id.0]
    }
}

impl<H: Host> Sequence<H> {
    /// With `is_one_run`, it takes no slot, and tries a version again that was rejected before the start.
    pub fn new(mut members: Vec<Member<H>>, is_one_run: bool, mut rng: Rng) -> Self {
        Self {
            checks: assign_checks(&mut members),
            number: members.first().map_or(0, |member| member.host.next_claim()),
            members,
            state: ServiceState::default(),
            request: None,
            is_starting: false,
            has_looked: false,
            well_since_ms: None,
            round_ms: 0,
            save_failure: None,
            draining: Retry::default(),
            default_delay_ms: rng.below(PATIENCE_MS),
            rng,
            is_one_run,
        }
    }

    /// Runs until the peer stops, the definition changes, or removed deployments have ended. Returns those.
    pub async fn run(mut self) -> Vec<Arc<Target>> {
        loop {
            Box::pin(self.observe()).await;
            match plan(&self.situation()) {
                Next::Unpack(id) => Box::pin(self.unpack(id, self.is_granted(id))).await,
                Next::UnpackOffer(id) => Box::pin(self.unpack(id, true)).await,
                Next::Change(permit, moves) => Box::pin(self.change(permit, moves)).await,
                Next::Decline(id) => self.all_in_rollout(id).into_iter().for_each(|id| self[id].decline()),
                Next::BeginMaintenance(permit) => Box::pin(self.begin_maintenance(permit)).await,
                Next::EndMaintenance => self.end_maintenance(),
                Next::Drain => Box::pin(self.keep_drained()).await,
                Next::Undrain => Box::pin(self.undrain()).await,
                Next::Resume => self.resume_service(),
                Next::GiveUp => self.give_up(),
                Next::Finish => self.finish(),
                Next::Wait(wait) => {
                    self.ask(&wait);
                    let ended = self.end_removed();
                    self.commit().await;
                    if !ended.is_empty() {
                        return ended;
                    }
                    Box::pin(self.sleep()).await;
                }
                Next::End => {
                    self.request = None;
                    self.commit().await;
                    self.warn_if_drained();
                    return Vec::new();
                }
            }
        }
    }

    /// Brings the facts up to date. Runs no command, and changes nothing that the service can see.
    async fn observe(&mut self) {
        self.round_ms = self.now_ms();
        self.refresh().await;
        self.remember_orders();
        self.remember_drain();
        // No check runs and no release is inspected in maintenance, so the planner must first begin or end that.
        if matches!(self.drain(), Drain::Unused | Drain::Lifted) {
            return;
        }

        self.members.iter_mut().for_each(Member::adopt_restart_counter);
        self.ids().for_each(|id| self.review_version(id));
        self.review_checks();
        self.review_soak();
        self.review_sets().await;

        for id in self.ids() {
            if !self.is_paused() && self[id].is_usable() {
                self.review_trial(id);
                self.inspect(id).await;
            }
            self.review_offer(id);
        }
        self.has_looked = true;
    }

    /// Waits until an input changes, a check ends or something is due.
    async fn sleep(&mut self) {
        for member in &mut self.members {
            member.prepared.iter_mut().for_each(|prepared| prepared.has_waited = true);
            // After the report, because deleting a large release takes time.
            if !self.is_starting {
                member.prune().await;
            }
        }

        let timers = self
            .members
            .iter()
            .flat_map(Member::timers)
            .chain(self.request_timers())
            .chain([self.draining.due_ms, self.return_ms()]);
        let until_ms = timers.filter(|at_ms| *at_ms > self.round_ms).fold(u64::MAX, u64::min);
        self.run_checks(until_ms).await;
    }
}

#[expect(clippy::indexing_slicing, reason = "an ID is an index of the checks, which never change")]
impl<H: Host> Index<CheckId> for Sequence<H> {
    type Output = Check;

    fn index(&self, id: CheckId) -> &Check {
        &self.checks[id.0]
    }
}

#[expect(clippy::indexing_slicing, reason = "an ID is an index of the checks, which never change")]
impl<H: Host> IndexMut<CheckId> for Sequence<H> {
    fn index_mut(&mut self, id: CheckId) -> &mut Check {
        &mut self.checks[id.0]
    }
}

/// Creates the checks, and tells each deployment which one is its own.
fn assign_checks<H: Host>(members: &mut [Member<H>]) -> Vec<Check> {
    let mut checks: Vec<Check> = Vec::new();
    for index in 0..members.len() {
        let (earlier, [member, ..]) = members.split_at_mut(index) else { break };
        let same_service = earlier
            .iter()
            .find(|it| it.target.is_declared_with(&member.target) || it.target.is_other_path_of(&member.target));
        member.check = same_service.map_or(CheckId(checks.len()), |it| it.check);
        match checks.get_mut(member.check.0) {
            Some(check) => check.members.push(Id(index)),
            None => checks.push(Check { members: vec![Id(index)], ..Check::default() }),
        }
    }
    checks
}
