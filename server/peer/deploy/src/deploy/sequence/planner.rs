//! Makes the sequence's decisions, each with a pure function of plain facts.
//!
//! [`plan`] compares a service with what is wanted, and returns its next step or the reason to wait. `want`, `duty`,
//! `standing` and `answer` compute the inputs of `plan`. `blame` decides which releases a failure counts against.

use grapevine_control::wire::deploy_state::{Phase, ServiceState};
use grapevine_control::wire::slot::Maintenance;
use grapevine_control::wire::systemd::PortDrain;

pub(crate) mod answer;
pub(crate) mod blame;
pub(crate) mod duty;
pub(crate) mod standing;
#[cfg(test)]
mod tests;
pub(crate) mod want;

/// The position of a deployment in its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Id(pub(crate) usize);

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Situation {
    pub(crate) names: Vec<Name>,
    pub(crate) mode: Mode,
    pub(crate) state: ServiceState,
    /// Whether a change awaits its result, which the change of another name would blur.
    pub(crate) is_starting: bool,
    pub(crate) standing: Standing,
    pub(crate) found: Found,
    /// Whether the service is back, and every soak has ended.
    pub(crate) is_over: bool,
    /// Whether a change awaits a result that no check can give, as when something else has taken the symlink's place.
    pub(crate) lacks_check: bool,
    pub(crate) answer: Answer,
    /// Whether a service that an operator has undrained has waited long enough for that answer.
    pub(crate) is_out_of_patience: bool,
    pub(crate) drain: Drain,
    pub(crate) port_drain: Option<PortDrain>,
    /// Whether the pause after a failure of [`Next::Drain`] is over.
    pub(crate) may_drain: bool,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Name {
    pub(crate) want: Option<Want>,
    pub(crate) duty: Option<Duty>,
    /// Whether `--now` covers its new version or its duty.
    pub(crate) is_urgent: bool,
    /// The identity of its release, or 0. A revision's digest is the sum over all names.
    pub(crate) current: u64,
    /// The identity of the release that it would return to.
    pub(crate) base: u64,
    /// The digests of the revisions in which it has failed.
    pub(crate) rejected: Vec<u64>,
    /// Whether it has changed since the service was last back.
    pub(crate) is_changing: bool,
    /// Whether it is a `[[peer.deploy]]` table, which may only share a command with the others.
    pub(crate) is_table: bool,
    /// Whether another name's candidate waits for its latest version.
    pub(crate) is_awaited: bool,
    /// Whether it must unpack a candidate in order to get a trial.
    pub(crate) has_new_offer: bool,
    pub(crate) partners: Vec<Partner>,
}

/// A name whose release this one's has entered with. If that goes back, so does this one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Partner {
    pub(crate) id: Id,
    /// Whether both are candidates of one rollout, so that not even a later release will do.
    pub(crate) is_exact: bool,
}

/// A new release.
#[derive(Debug, Clone, Default)]
pub(crate) struct Want {
    pub(crate) identity: u64,
    pub(crate) origin: Origin,
    /// Whether it has failed in any revision.
    pub(crate) has_failed: bool,
    /// The names that it waits for, unless they change with it.
    pub(crate) after: Vec<Id>,
    /// The names that must not go back, because it is tied to their current releases.
    pub(crate) beside: Vec<Id>,
    /// Whether a server has yet to say if it is part of a set. It may ask for a slot meanwhile.
    pub(crate) awaits_ties: bool,
    pub(crate) unpacking: Unpacking,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    #[default]
    Version,
    /// A first version, in a service that lacks other names.
    Early,
    /// A candidate whose trial has come with a slot.
    Trial,
    /// One whose trial has not, because the service was out of use.
    Admission,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unpacking {
    Due,
    /// An offered candidate has taken its place on the disk.
    Displaced,
    #[default]
    Done,
}

/// The step that a name needs if it gets no new release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    /// Leave a release that has failed.
    Revert,
    /// Leave one that works, but is no longer wanted.
    Withdraw,
    /// Link its release again, and make the service read it.
    Reload,
    Stop,
}

/// What an operator's `machines drain` or `machines undrain` requires of the service now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Drain {
    #[default]
    Nothing,
    /// The service may have users. Servers expect each request under a name, which is this one.
    Due(Id),
    /// It is due, and the service has no users.
    Unused,
    /// The service is in maintenance, and the operator has undrained the machine.
    Lifted,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Running,
    /// Its slot may have gone to another machine, and so covers no new release.
    InDoubt,
    Held,
    /// The peer is stopping, or the service has another definition.
    Ending,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    #[default]
    NeedsSlot,
    /// A first check has yet to show whether the service ran before Grapevine.
    Unknown,
    Exempt(Permit),
}

/// The worst result of the deciding checks since the last reload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Found {
    Failure,
    #[default]
    Nothing,
    /// `health` has passed, and `ready` has not.
    Healthy,
    Ready,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Answer {
    #[default]
    Pending,
    /// No server has been heard for some time.
    Silence,
    Granted {
        asked: Request,
        names: Vec<Id>,
        permit: Permit,
    },
}

/// What a service needs a slot for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Request {
    Change(Vec<Move>),
    Drain(Id),
}

/// One name's part in a change: its duty, or else the release that it wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) id: Id,
    pub(crate) duty: Option<Duty>,
}

/// Why a change may begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permit {
    /// A server has granted the request. The machine that goes first has a soak.
    Turn {
        soak_ms: Option<u64>,
    },
    Trial,
    /// The service has its slot, or is not back from a change that needed none.
    Unfinished,
    NoPolicy,
    Down,
    New,
    /// The name is only linked, because the service cannot start yet.
    Incomplete,
    /// An operator drains a service that has no users.
    Unused,
    /// The machine has never reached a server that could count it.
    Fallback,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    Unpack(Id),
    UnpackOffer(Id),
    Change(Permit, Vec<Move>),
    /// Refuse a trial without a slot, because the service is in use again.
    Decline(Id),
    /// Take the slot for an operator's drain, and stop checking and changing the service.
    BeginMaintenance(Permit),
    /// Check the service again, so that it can come back.
    EndMaintenance,
    /// Run `drain` outside a change: for an operator, or again after a reboot.
    Drain,
    Undrain,
    /// The service is back.
    Resume,
    /// Stop waiting for the result of a change. The service keeps its slot, as a failed holder.
    GiveUp,
    /// End the change, and return its slot.
    Finish,
    Wait(Wait),
    End,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Wait {
    Idle,
    Held,
    Health,
    Slot(Request),
    Server(Request),
}

pub(crate) fn plan(situation: &Situation) -> Next {
    let next = situation.maintain().or_else(|| situation.change()).or_else(|| situation.come_back());
    match next.unwrap_or_else(|| situation.look_ahead()) {
        // Only once no step is left. Suppose that a move interrupts a first start: no check can run before the release is
        // unpacked at its new path, and a failed holder would let the next machine drain.
        Next::Wait(_) if situation.lacks_check => Next::GiveUp,
        next => next,
    }
}

impl Request {
    pub(crate) fn moves(&self) -> &[Move] {
        match self {
            Self::Change(moves) => moves,
            Self::Drain(_) => &[],
        }
    }

    pub(crate) fn names(&self) -> Vec<Id> {
        match self {
            Self::Change(moves) => moves.iter().map(|it| it.id).collect(),
            Self::Drain(id) => vec![*id],
        }
    }
}

impl Name {
    /// A stop ends the service's work, and so is a change by itself.
    fn must_stop(&self) -> bool {
        self.duty == Some(Duty::Stop)
    }

    fn comes_from(&self, origin: Origin) -> bool {
        self.want.as_ref().is_some_and(|want| want.origin == origin)
    }

    fn has_failed(&self) -> bool {
        self.want.as_ref().is_some_and(|want| want.has_failed)
    }

    /// Any reload makes the service read this name too, so it must not be left broken beside another's change.
    fn joins_any_change(&self) -> bool {
        matches!(self.duty, Some(Duty::Revert | Duty::Reload))
    }
}

impl Situation {
    fn names(&self) -> impl Iterator<Item = (Id, &Name)> {
        self.names.iter().enumerate().map(|(index, name)| (Id(index), name))
    }

    /// Returns whether a name belongs to the unfinished change. After a failure, so do the versions that it had left out.
    fn is_part_of_change(&self, name: &Name) -> bool {
        let must_revert = |name: &Name| name.duty == Some(Duty::Revert);
        // The server has admitted it as a failed holder, and may have given its slot to the next machine.
        let has_recovered = name.comes_from(Origin::Admission) && !self.is_starting;
        (name.is_changing && !has_recovered)
            || must_revert(name)
            || (name.has_failed() && self.names.iter().any(must_revert))
    }

    /// Returns whether a service that has changed without a slot is undrained, and has not failed a check since.
    ///
    /// Suppose that all machines are down, recover through one change, and get another release before `ready` has answered.
    /// They serve again, so they must not all take that too.
    fn may_be_back(&self) -> bool {
        let lacks_slot =
            self.state.slot.is_none() && matches!(self.standing, Standing::NeedsSlot | Standing::Exempt(Permit::Down));
        lacks_slot
            && self.is_starting
            && self.state.phase == Phase::Undrained
            && matches!(self.found, Found::Nothing | Found::Ready)
    }

    /// A failed holder may take anything, because any name may have the fix.
    fn has_failed(&self) -> bool {
        self.state.slot.is_some_and(|slot| slot.has_failed)
    }

    fn may_change(&self, name: &Name) -> bool {
        !self.is_starting || self.has_failed() || self.is_part_of_change(name) || self.is_returning()
    }

    /// Returns whether an operator has undrained the service, which is still out and has changed nothing since.
    fn is_returning(&self) -> bool {
        self.state.maintenance == Maintenance::Ending
            && self.state.phase <= Phase::Drained
            && self.state.names.is_empty()
    }

    /// Returns whether such a service stays out for a turn, because it has missed a version. That saves a second drain, and
    /// the version that it runs may have been rolled back.
    fn awaits_turn(&self) -> bool {
        let has_version = || self.request().is_some_and(|it| it.moves().iter().any(|it| it.duty.is_none()));
        self.is_returning() && self.mode == Mode::Running && !self.is_out_of_patience && has_version()
    }

    /// Returns the next step of a maintenance that has begun, or that needs no slot.
    fn maintain(&self) -> Option<Next> {
        match (self.drain, self.state.maintenance) {
            (Drain::Unused, _) => Some(Next::BeginMaintenance(Permit::Unused)),
            (Drain::Lifted, _) => Some(Next::EndMaintenance),
            (_, Maintenance::None | Maintenance::Ending) => None,
            _ if self.mode == Mode::Ending => Some(Next::End),
            (_, Maintenance::Draining) if self.may_drain => Some(Next::Drain),
            (_, Maintenance::Draining | Maintenance::Drained) => Some(Next::Wait(Wait::Held)),
        }
    }

    /// Returns the first step of whatever may begin now.
    fn change(&self) -> Option<Next> {
        let mut certain = self.clone();
        for name in &mut certain.names {
            name.want.take_if(|want| want.awaits_ties || self.may_be_back());
        }

        Some(match certain.permitted()? {
            (permit, Request::Drain(_)) => Next::BeginMaintenance(permit),
            (permit, Request::Change(moves)) => {
                self.unpack(&moves, Unpacking::Done).unwrap_or(Next::Change(permit, moves))
            }
        })
    }

    /// Returns the change or the drain that may begin now.
    fn permitted(&self) -> Option<(Permit, Request)> {
        let is_unfinished = self.state.slot.is_some() || self.is_starting;
        let exemption = match self.standing {
            Standing::Exempt(permit) => Some(permit),
            Standing::NeedsSlot | Standing::Unknown => None,
        };
        let change = |permit, moves: Vec<Move>| (!moves.is_empty()).then_some((permit, Request::Change(moves)));
        // A candidate that was aborted during an operator's drain must get no further request.
        let must_withdraw = self.is_returning() && !self.awaits_turn();
        let is_own = |name: &Name| {
            (is_unfinished && (self.has_failed() || self.is_part_of_change(name)))
                || (must_withdraw && name.duty == Some(Duty::Withdraw))
        };

        match self.mode {
            Mode::Running => {}
            Mode::InDoubt if exemption.is_some() => {}
            Mode::InDoubt => {
                return change(Permit::Unfinished, self.moves(&|it| is_own(it) && !it.must_stop(), &|_, _| false));
            }
            Mode::Ending if is_unfinished => {
                return change(Permit::Unfinished, self.revision(&|it| it.duty == Some(Duty::Revert)));
            }
            Mode::Ending | Mode::Held => return None,
        }

        if let Some(moves) = self.early_links() {
            return change(Permit::Incomplete, moves);
        }

        let is_free = |name: &Name| is_own(name) || (exemption.is_some() && self.may_change(name));
        let is_trial = |name: &Name| name.comes_from(Origin::Trial) && self.may_change(name);
        if self.names.iter().any(is_trial) {
            let needed = self.needed_by(&is_trial);
            let is_needed = |name: &Name| needed.iter().any(|(_, it)| std::ptr::eq(*it, name));
            return change(Permit::Trial, self.revision(&|name| is_free(name) || is_needed(name)));
        }

        let permit = if is_unfinished { Some(Permit::Unfinished) } else { exemption };
        let without_grant = permit.and_then(|permit| Some((permit, self.drain_or(self.revision(&is_free))?)));
        without_grant.or_else(|| self.granted())
    }

    /// Returns the fewest names that can be linked before the service has all. Any later name may start it, so a set stays whole.
    fn early_links(&self) -> Option<Vec<Move>> {
        let early = self.names.iter().filter(|name| name.comes_from(Origin::Early));
        let groups = early.map(|name| self.needed_by(&|it| std::ptr::eq(it, name)));
        let group =
            groups.filter(|group| group.iter().all(|(_, it)| it.comes_from(Origin::Early))).min_by_key(Vec::len)?;
        Some(group.into_iter().map(|(id, _)| Move { id, duty: None }).collect())
    }

    /// Returns the names in `scope`, and all that their new releases wait for.
    ///
    /// That includes a tied name which must first leave an earlier candidate. Its own turn would wait for the slot of the trial.
    fn needed_by(&self, scope: &dyn Fn(&Name) -> bool) -> Vec<(Id, &Name)> {
        let (mut needed, mut others): (Vec<_>, Vec<_>) = self.names().partition(|(_, name)| scope(name));
        let waits_for = |name: &Name, &(id, other): &(Id, &Name)| {
            let is_of_same_rollout = name.partners.iter().any(|it| it.id == id && it.is_exact);
            let is_leaving = other.duty == Some(Duty::Withdraw) || is_of_same_rollout;
            name.want.as_ref().is_some_and(|want| want.after.contains(&id) || (is_leaving && want.beside.contains(&id)))
        };
        while let Some(next) = others.iter().position(|other| needed.iter().any(|(_, name)| waits_for(name, other))) {
            needed.push(others.remove(next));
        }
        needed
    }

    /// A grant counts only while the service still wants what it asked for.
    fn granted(&self) -> Option<(Permit, Request)> {
        let Answer::Granted { asked, names, permit } = &self.answer else { return None };
        let asked = match self.request().filter(|request| request == asked)? {
            Request::Change(moves) => moves,
            drain @ Request::Drain(_) => return Some((*permit, drain)),
        };

        let is_stop = self.names.iter().any(Name::must_stop);
        let part = |(id, name): (Id, &Name)| {
            let granted = asked.iter().copied().find(|it| it.id == id && names.contains(&id));
            granted.or((name.joins_any_change() && !is_stop).then_some(Move { id, duty: name.duty }))
        };
        Some((*permit, Request::Change(self.with_partners(self.names().filter_map(part).collect()))))
    }

    fn request(&self) -> Option<Request> {
        self.drain_or(self.revision(&|name| !name.comes_from(Origin::Admission)))
    }

    /// An operator's drain yields only to `--now`, and to a failed holder's fix. If it yielded to every change, it would wait
    /// for ever behind a halted one.
    fn drain_or(&self, moves: Vec<Move>) -> Option<Request> {
        let goes_first = |(id, name): (Id, &Name)| {
            let is_fix = self.has_failed() && !name.has_failed() && moves.contains(&Move { id, duty: None });
            is_fix || (name.is_urgent && moves.iter().any(|it| it.id == id))
        };
        match self.drain {
            Drain::Due(id) if !self.names().any(goes_first) => Some(Request::Drain(id)),
            Drain::Due(_) | Drain::Nothing | Drain::Unused | Drain::Lifted => {
                (!moves.is_empty()).then_some(Request::Change(moves))
            }
        }
    }

    /// Returns the moves to the best revision that changes only names in `scope`.
    ///
    /// That leaves out the versions that have failed. If nothing else is new, it tries once with them, because they may have
    /// failed only for lack of each other. A table then gets one attempt alone, as it would without a shared command.
    ///
    /// So does a name that a candidate waits for. Suppose that good settings have failed beside bad code, which comes `after`
    /// them. The fix of the code would otherwise never be tried.
    fn revision(&self, scope: &dyn Fn(&Name) -> bool) -> Vec<Move> {
        if let Some((id, name)) = self.names().find(|(_, name)| name.must_stop() && scope(name)) {
            return vec![Move { id, duty: name.duty }];
        }

        let is_new = |moves: &Vec<Move>| moves.iter().any(|it| it.duty.is_none());
        let untried = self.moves(scope, &|_, want| !want.has_failed);
        if is_new(&untried) {
            return untried;
        }
        let all = self.moves(scope, &|_, _| true);
        let may_go_alone = |name: &Name| (name.is_table || name.is_awaited) && name.has_failed();
        let mut singles: Vec<_> = self.names().filter(|(_, name)| may_go_alone(name)).collect();
        // Each success makes a new revision, in which a bad table would otherwise be first again.
        singles.sort_by_key(|(_, name)| name.rejected.len());
        let alone = singles.into_iter().map(|(single, _)| self.moves(scope, &|id, _| id == single));
        std::iter::once(all).chain(alone).find(|moves| is_new(moves) && !self.is_rejected(moves)).unwrap_or(untried)
    }

    /// Returns the moves to the wanted releases that `is_chosen` selects, and the duties of the other names.
    fn moves(&self, scope: &dyn Fn(&Name) -> bool, is_chosen: &dyn Fn(Id, &Want) -> bool) -> Vec<Move> {
        let wants =
            self.names().filter(|(_, name)| scope(name)).filter_map(|(id, name)| Some((id, name.want.as_ref()?)));
        let mut taken: Vec<_> = wants.filter(|(id, want)| is_chosen(*id, want)).collect();
        let has_duty = |name: &Name| name.duty.is_some() && scope(name);

        while !taken.is_empty() || self.names.iter().any(has_duty) {
            let is_taken = |id: Id| taken.iter().any(|(other, _)| *other == id);
            let changing = self.names().filter(|(id, name)| is_taken(*id) || has_duty(name) || name.joins_any_change());
            let moves = changing.map(|(id, name)| Move { id, duty: if is_taken(id) { None } else { name.duty } });
            let moves = self.with_partners(moves.collect());

            let lacks_any = |want: &Want| {
                want.after.iter().any(|id| !is_taken(*id)) || want.beside.iter().any(|id| goes_back(&moves, *id))
            };
            // An early version only comes along with the one that starts the service.
            let is_needed = |id: &Id| {
                taken.iter().any(|(_, it)| it.after.contains(id))
                    && taken.iter().any(|(_, it)| it.origin != Origin::Early)
            };
            let must_stay =
                |(id, want): &(Id, &Want)| lacks_any(want) || (want.origin == Origin::Early && !is_needed(id));
            let Some(lacking) = taken.iter().position(must_stay) else { return moves };
            taken.remove(lacking);
        }
        Vec::new()
    }

    /// Adds the withdrawal of every release that `moves` would leave as half of a set.
    fn with_partners(&self, mut moves: Vec<Move>) -> Vec<Move> {
        loop {
            let leaves = |id: Id| goes_back(&moves, id) || moves.contains(&Move { id, duty: None });
            let loses = |name: &Name, Partner { id, is_exact }| {
                goes_back(&moves, id) || (leaves(id) && (is_exact || name.duty == Some(Duty::Withdraw)))
            };
            let stranded =
                self.names().find(|(id, name)| name.partners.iter().any(|it| loses(name, *it)) && !leaves(*id));
            let Some((id, _)) = stranded else { return moves };

            moves.retain(|it| it.id != id);
            moves.push(Move { id, duty: Some(Duty::Withdraw) });
            moves.sort_by_key(|it| it.id.0);
        }
    }

    /// Another trial is an operator's retry, even if its candidate has failed beside the same versions before.
    fn is_rejected(&self, moves: &[Move]) -> bool {
        let is_new_trial =
            |it: &Name| (it.comes_from(Origin::Trial) || it.comes_from(Origin::Admission)) && !it.has_failed();
        if self.names().any(|(id, name)| is_new_trial(name) && moves.contains(&Move { id, duty: None })) {
            return false;
        }

        let identity = |(id, name): (Id, &Name)| match moves.iter().find(|it| it.id == id).map(|it| it.duty) {
            Some(None) => name.want.as_ref().map_or(0, |want| want.identity),
            Some(Some(Duty::Revert | Duty::Withdraw)) => name.base,
            Some(Some(Duty::Reload | Duty::Stop)) | None => name.current,
        };
        let digest = self.names().map(identity).fold(0, u64::wrapping_add);
        self.names.iter().any(|name| name.rejected.contains(&digest))
    }

    fn unpack(&self, moves: &[Move], needed: Unpacking) -> Option<Next> {
        let mut due = self.names().filter(|(_, name)| name.want.as_ref().is_some_and(|it| it.unpacking < needed));
        due.find(|(id, _)| moves.contains(&Move { id: *id, duty: None })).map(|(id, _)| Next::Unpack(id))
    }

    fn come_back(&self) -> Option<Next> {
        let delays = self.port_drain.map(|drain| drain.delays);
        match (self.state.phase, self.found) {
            _ if self.awaits_turn() => None,
            (Phase::Serving, _) => (self.is_over && self.state != ServiceState::default()).then_some(Next::Finish),
            (Phase::Undrained, Found::Ready) => Some(Next::Resume),
            (_, Found::Healthy | Found::Ready) => Some(Next::Undrain),
            // No other machine takes the delayed requests, and a service that fails its check may still answer some.
            (Phase::Draining | Phase::Drained, Found::Failure) if delays == Some(true) => {
                (!self.is_starting).then_some(Next::Undrain)
            }
            // A reboot deletes the rule. A service that is healthy afterwards does not need it back.
            (Phase::Draining, Found::Failure) if delays == Some(false) => self.may_drain.then_some(Next::Drain),
            (_, Found::Failure | Found::Nothing) => None,
        }
    }

    /// Prepares the next change, and asks for its slot.
    fn look_ahead(&self) -> Next {
        match self.mode {
            Mode::Running | Mode::InDoubt => {}
            Mode::Held => return Next::Wait(Wait::Held),
            Mode::Ending => return if self.is_starting { Next::Wait(Wait::Health) } else { Next::End },
        }
        if let Some((id, _)) = self.names().find(|(_, name)| name.has_new_offer && self.may_change(name)) {
            return Next::UnpackOffer(id);
        }
        if (self.is_starting && !self.awaits_turn()) || self.standing == Standing::Unknown {
            return Next::Wait(Wait::Health);
        }
        if let Some((id, _)) = self.names().find(|(_, name)| name.comes_from(Origin::Admission)) {
            return Next::Decline(id);
        }

        let Some(request) = self.request() else { return Next::Wait(Wait::Idle) };
        let wait = if self.answer == Answer::Silence { Wait::Server } else { Wait::Slot };
        self.unpack(request.moves(), Unpacking::Displaced).unwrap_or(Next::Wait(wait(request)))
    }
}

fn goes_back(moves: &[Move], id: Id) -> bool {
    moves.iter().any(|it| it.id == id && matches!(it.duty, Some(Duty::Revert | Duty::Withdraw)))
}
