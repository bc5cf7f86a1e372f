//! Runs one service. Does no I/O: each deployment's [`Host`] supplies the time and the inputs, and runs the commands.
//!
//! Each round brings the facts up to date, asks the `planner` for the next step, and takes it. The loop is an `async fn`
//! that awaits only its hosts, so it needs no runtime, and dropping it is a crash. A sequence has one definition. With
//! another one, a new sequence continues from the saved state. `docs/GATE.md` explains the design.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use futures_util::future::select_all;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_state::ServiceState;
use shared::rng::Rng;

use crate::deploy::sequence::health::Check;
use crate::deploy::sequence::host::Host;
pub use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Id, Mode, Name, Next, Situation, plan};
use crate::deploy::sequence::slot::{PATIENCE_MS, Request};
use crate::deploy::sequence::version::Retry;
use crate::deploy::target::Target;

mod change;
mod digest;
mod drain;
mod health;
pub mod host;
mod maintenance;
mod member;
mod planner;
mod removal;
mod report;
mod restart;
mod set;
mod slot;
mod storage;
mod trial;
mod verdict;
mod version;

#[derive(Debug)]
pub struct Sequence<H: Host> {
    /// Never empty.
    members: Vec<Member<H>>,
    /// One for each declared service, and one for each table.
    checks: Vec<Check>,
    state: ServiceState,
    request: Option<Request>,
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
            checks: health::assign(&mut members),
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
            Box::pin(self.review()).await;
            match plan(&self.situation()) {
                Next::Unpack(id) => Box::pin(self.unpack(id, self.is_granted(id))).await,
                Next::UnpackOffer(id) => Box::pin(self.unpack(id, true)).await,
                Next::Change(permit, moves) => Box::pin(self.change(permit, moves)).await,
                Next::Decline(id) => self.with_mates(id).into_iter().for_each(|id| self[id].decline()),
                Next::Drain => Box::pin(self.keep_drained()).await,
                Next::Undrain => Box::pin(self.undrain()).await,
                Next::Resume => self.resume_service(),
                Next::Finish => self.finish(),
                Next::Wait(_) if self.is_stranded() => self.give_up(),
                Next::Wait(wait) => {
                    self.ask(&wait);
                    let ended = self.take_leave();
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
    async fn review(&mut self) {
        self.round_ms = self.now_ms();
        self.refresh().await;
        self.remember_orders();
        self.review_maintenance();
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

    fn situation(&self) -> Situation {
        let name = |id| Name {
            want: self.want(id),
            duty: self.duty(id),
            current: self[id].identity(self[id].current()),
            base: self[id].identity(self[id].base()),
            rejected: self[id].state.rejected_revisions.clone(),
            is_changing: self.is_changing(id),
            is_table: self[id].target.service.is_none(),
            has_new_offer: self[id].has_new_offer(),
            partners: self.partners(id),
        };
        let first = &self[Id(0)].seen;
        let has_started = self.members.iter().any(Member::has_run);
        let unless_held = if self.is_slot_in_doubt() { Mode::InDoubt } else { Mode::Running };
        let unless_ending = if self.is_held() { Mode::Held } else { unless_held };

        Situation {
            names: self.ids().map(name).collect(),
            mode: if first.is_stopping || first.is_outdated { Mode::Ending } else { unless_ending },
            state: self.state.clone(),
            // Another definition or name may be the remedy for a first start that fails.
            is_starting: self.is_starting && (has_started || first.is_stopping),
            standing: self.standing(),
            found: self.found(),
            is_over: self.is_over(),
            answer: self.answer(),
            port_drain: self.members.iter().find_map(|member| member.target.systemd.drain),
            may_drain: self.round_ms >= self.draining.due_ms,
        }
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

        let timers =
            self.members.iter().flat_map(Member::timers).chain(self.request_timers()).chain([self.draining.due_ms]);
        let until_ms = timers.filter(|at_ms| *at_ms > self.round_ms).fold(u64::MAX, u64::min);
        self.run_checks(until_ms).await;
    }

    /// Completes at `until_ms`, or once the inputs of any deployment differ from those of this round.
    async fn changed(&self, until_ms: u64) {
        select_all(self.members.iter().map(|it| Box::pin(it.host.changed(it.seen.revision, until_ms)))).await;
    }

    fn ids(&self) -> impl Iterator<Item = Id> + Clone + use<H> {
        (0..self.members.len()).map(Id)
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

    /// Returns the deployments that share the check of `id`: its declared service, or only its name.
    fn family(&self, id: Id) -> impl Iterator<Item = Id> + Clone + use<'_, H> {
        self[self[id].check].members.iter().copied()
    }

    /// Returns the deployments of the same name at its former or its new path.
    fn twins(&self, id: Id) -> impl Iterator<Item = Id> + use<'_, H> {
        self.ids().filter(move |it| self[*it].key == self[id].key && self[*it].target.is_twin_of(&self[id].target))
    }

    /// Returns whether the service has worked with the name at its other path. A release from an earlier use of this path is
    /// then not the one that it runs.
    fn is_moving(&self, id: Id) -> bool {
        self.twins(id).any(|twin| self[twin].has_run())
    }

    /// Returns whether the name is linked at its new path.
    fn is_superseded(&self, id: Id) -> bool {
        self[id].target.removal.is_some() && self.twins(id).any(|twin| self[twin].is_in_use())
    }

    fn has_started(&self, id: Id) -> bool {
        // Services that only share a command start by themselves, but a converted table may continue as a service.
        let own = &self[id].target;
        let is_related = |it: &Target| own.service.is_none() || it.service.is_none() || it.is_declared_with(own);
        self.members.iter().any(|other| other.has_run() && is_related(&other.target))
    }

    /// Returns the other names that a declared service lacks for its first start.
    fn missing(&self, id: Id) -> Vec<QualifiedName> {
        // A name that is added during that start does not undo it.
        let is_under_way = || self.family(id).any(|it| self.is_changing(it) && self[it].is_in_use());
        let defined = self.twins(id).find(|twin| self[*twin].target.removal.is_none()).unwrap_or(id);
        if self[defined].target.service.is_none() || self.has_started(id) || is_under_way() {
            return Vec::new();
        }
        let others = self.family(id).filter(|other| *other != id).map(|other| &self[other]);
        let unlinked = others.filter(|other| other.target.removal.is_none() && !other.is_in_use());
        unlinked.map(|other| other.target.name().clone()).collect()
    }
}
