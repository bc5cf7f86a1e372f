//! Runs the services that share a turn. Does no I/O: the [`Host`]s supply the time and the inputs, and run the commands.
//!
//! # Parts
//!
//! | Part | Is |
//! |---|---|
//! | [`Sequence`] | One *group*: the services that share a `reload`, a `drain` or a unit. It has one phase and one slot. |
//! | `Check` | The health of one service in it |
//! | [`Member`] | One artifact of a service, with its releases |
//!
//! A sequence has one definition. With another one, a new sequence continues from the saved state. The loop is an `async fn`
//! that awaits only its hosts, so it needs no runtime, and dropping it is a crash.
//!
//! # A round
//!
//! 1. `observe` reads the inputs and the symlinks, and brings the bookkeeping up to date. It performs no task.
//! 2. `facts` describes the result as a `Situation`, and changes nothing.
//! 3. `planner::plan`, a pure function, returns the one next step.
//! 4. [`Sequence::run`] takes that step. Before one that may take long, `storage` saves the state and `report` publishes it.
//!
//! The planner returns the first of these steps that applies:
//!
//! | Step | When | Module |
//! |---|---|---|
//! | `Reject`, `AwaitRevert`, `ReportFailure` | A check, a reload or a release has failed. | `verdict` |
//! | `GiveUp` | The change has failed, with nothing left to revert. | `verdict` |
//! | `Recover` | A stored state has just been read. | `startup`, `migration` |
//! | `BeginMaintenance`, `EndMaintenance` | An operator drains an unused service, or undrains the machine. | `maintenance` |
//! | `Accept` | Releases have passed. | `verdict` |
//! | `MakeRoom`, `Repair` | A download needs space, or live releases are due for an inspection. | `version` |
//! | `Drain` | An operator's drain has begun. | `maintenance` |
//! | `Unpack`, `Change`, `BeginMaintenance` | A change or a drain has its `Permit`. Only `Change` moves a symlink. | `change` |
//! | `Undrain`, `Resume`, `Finish` | The checks let the group come back, and then end its soak. | `drain`, `verdict`, `slot` |
//! | `UnpackOffer`, `Decline`, `Unpack` | The next change can be prepared. | `version`, `candidate` |
//! | `Retire`, `End` | Removed artifacts have nothing left to do, or the peer stops or has another definition. | `removal` |
//! | `Wait` | Nothing else is due. It asks for a slot, prunes, and runs the checks. | `slot`, `health` |
//!
//! `docs/internals/gate.md` has the phases, and the server's side.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut};

use grapevine_control::wire::deploy_state::{GroupRecord, GroupState, Phase};
use shared::rng::Rng;
use shared::wire::status::NameKey;

use crate::deploy::deployment::Deployment;
use crate::deploy::sequence::attempts::Retry;
use crate::deploy::sequence::check::{Check, CheckId};
use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::facts::request::{OpenRequest, PATIENCE_MS};
use crate::deploy::sequence::failure::Failure;
use crate::deploy::sequence::host::{GroupHost as _, Host};
use crate::deploy::sequence::layout::{Layout, Place, arrange};
use crate::deploy::sequence::member::Life;
use crate::deploy::sequence::planner::{Drain, Id, Next, Wait, plan};

pub use crate::deploy::sequence::member::Member;

mod attempts;
mod candidate;
mod change;
mod check;
mod digest;
mod drain;
mod facts;
mod failure;
mod health;
pub mod host;
mod layout;
mod maintenance;
mod member;
mod migration;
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
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub struct Sequence<H: Host> {
    host: H::Group,
    /// Never empty.
    members: Vec<Member<H>>,
    by_name: BTreeMap<NameKey, Vec<Id>>,
    /// One for each service.
    checks: Vec<Check>,
    state: GroupState,
    /// What the disk has for its paths, once that has been read.
    saved: Option<Vec<GroupRecord>>,
    /// The failures that the planner has yet to deal with.
    failures: VecDeque<Failure>,
    /// Whether the change has failed, with nothing left to revert.
    is_hopeless: bool,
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
    pub fn new(host: H::Group, mut members: Vec<Member<H>>, is_one_run: bool, mut rng: Rng) -> Self {
        let deployments: Vec<_> = members.iter().map(|member| &member.deployment).collect();
        let (Layout { services, by_name }, places) = arrange(&deployments);
        for (member, Place { check, reloader, other_paths }) in members.iter_mut().zip(places) {
            member.check = check;
            member.reloader = reloader;
            member.other_paths = other_paths;
        }

        Self {
            number: host.next_claim(),
            host,
            members,
            by_name,
            checks: services.into_iter().map(|members| Check { members, ..Check::default() }).collect(),
            state: GroupState::default(),
            saved: None,
            failures: VecDeque::new(),
            is_hopeless: false,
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
    pub async fn run(mut self) -> Vec<Deployment> {
        loop {
            Box::pin(self.observe()).await;
            let next = plan(&self.facts().situation());
            match next {
                Next::Reject(blamed) => self.reject(&blamed),
                Next::AwaitRevert => self.reject(&[]),
                Next::ReportFailure => self.report_failure(),
                Next::GiveUp => self.give_up(),
                Next::Recover(ids) => Box::pin(self.recover(&ids)).await,
                Next::BeginMaintenance(permit) => Box::pin(self.begin_maintenance(permit)).await,
                Next::EndMaintenance => self.end_maintenance(),
                Next::Accept(ids) => Box::pin(self.accept(&ids)).await,
                Next::MakeRoom(id) => Box::pin(self.make_room(id)).await,
                Next::Repair(ids) => Box::pin(self.repair(&ids)).await,
                Next::Drain => Box::pin(self.keep_drained()).await,
                Next::Unpack(id) => {
                    let is_candidate = self.facts().is_granted(id);
                    Box::pin(self.unpack(id, is_candidate)).await;
                }
                Next::UnpackOffer(id) => Box::pin(self.unpack(id, true)).await,
                Next::Change(permit, moves) => Box::pin(self.change(permit, moves)).await,
                Next::Undrain => Box::pin(self.undrain()).await,
                Next::Resume => self.resume_service(),
                Next::Finish => self.finish(),
                Next::Decline(id) => self.decline(id),
                Next::Wait(wait) => Box::pin(self.wait(&wait)).await,
                Next::Retire(ids) => return Box::pin(self.retire(&ids)).await,
                Next::End => {
                    self.request = None;
                    self.commit().await;
                    self.warn_if_drained();
                    return Vec::new();
                }
            }
        }
    }

    /// Brings the facts up to date. Performs no task, runs no command, and changes nothing that the service can see.
    async fn observe(&mut self) {
        // A failure is judged by the inputs under which it has happened.
        if !self.failures.is_empty() || self.is_hopeless {
            return;
        }

        let now_ms = self.now_ms();
        self.round_ms = now_ms;
        for member in self.members.iter_mut().filter(|member| member.life != Life::Ended) {
            member.refresh(now_ms).await;
        }
        if self.members.iter().any(Member::is_unrecovered) {
            return;
        }

        self.remember_orders();
        self.remember_drain();
        // No check runs in maintenance, so the planner must first begin or end that.
        if matches!(self.facts().drain(), Drain::Unused | Drain::Lifted) {
            return;
        }

        self.members.iter_mut().for_each(Member::adopt_restart_counter);
        self.review_versions();
        self.review_checks();
        self.review_soak();
        self.review_partners();
        self.review_trials();
        self.review_offers();

        let facts = self.facts();
        self.has_looked |= !self.ids().any(|id| facts.needs_inspection(id));
    }

    /// Waits until an input changes, a check ends or something is due.
    async fn wait(&mut self, wait: &Wait) {
        self.ask(wait);
        self.commit().await;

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
            .chain(self.facts().request_timers())
            .chain([self.draining.due_ms, self.facts().return_ms()]);
        let until_ms = timers.filter(|at_ms| *at_ms > self.round_ms).fold(u64::MAX, u64::min);
        self.run_checks(until_ms).await;
    }

    fn facts(&self) -> Facts<'_, H> {
        Facts::of(self)
    }

    fn ids(&self) -> impl Iterator<Item = Id> + Clone + use<H> {
        (0..self.members.len()).map(Id)
    }

    fn named(&self, name: NameKey) -> impl Iterator<Item = Id> + Clone + use<'_, H> {
        self.by_name.get(&name).into_iter().flatten().copied()
    }

    /// Returns the deployments of the service of `id`.
    fn sharing_check(&self, id: Id) -> impl Iterator<Item = Id> + Clone + use<'_, H> {
        self[self[id].check].members.iter().copied()
    }

    /// Returns the deployments of the same name at its former or its new path.
    fn other_paths(&self, id: Id) -> impl Iterator<Item = Id> + use<'_, H> {
        self[id].other_paths.iter().copied()
    }

    fn now_ms(&self) -> u64 {
        self[Id(0)].host.now_ms()
    }

    fn is_changing(&self, id: Id) -> bool {
        self.state.names.contains(&self[id].key)
    }

    /// Returns whether an operator's order may begin, because no change awaits its result or is soaking.
    fn is_between_changes(&self) -> bool {
        !self.is_starting && self.state.slot.is_none_or(|slot| slot.has_failed)
    }

    fn has_drain(&self) -> bool {
        self.members.iter().any(|member| member.service().drain.is_some() && member.workplace().is_some())
    }

    fn is_drained(&self) -> bool {
        self.state.phase < Phase::Undrained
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
