//! Makes the sequence's decisions, each with a pure function of plain facts.
//!
//! [`plan`] compares a group with what is wanted, and returns its next step or the reason to wait. `situation` has its input,
//! which `want`, `duty`, `standing`, `answer` and `blame` help to compute. `revision` chooses the releases of a change.

use grapevine_control::wire::deploy_state::{GroupState, Phase};
use grapevine_control::wire::slot::Maintenance;

use crate::deploy::sequence::planner::blame::Blame;
use crate::deploy::sequence::planner::revision::action_of;
pub(crate) use crate::deploy::sequence::planner::situation::{
    Action, Answer, Drain, Found, Id, Mode, Move, Name, Origin, Partner, Permit, Request, Situation, Standing,
    Unpacking, Want,
};

pub(crate) mod answer;
pub(crate) mod blame;
pub(crate) mod duty;
mod revision;
mod situation;
pub(crate) mod standing;
#[cfg(test)]
mod tests;
pub(crate) mod want;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Continue from the stored state of these names, which has just been read.
    Recover(Vec<Id>),
    /// Count the failure against these releases, which must then be reverted.
    Reject(Vec<Id>),
    /// Leave the failure to a revert that is about to begin.
    AwaitRevert,
    /// Report the failure, which no revert can end.
    ReportFailure,
    /// Make the linked releases of these names the live ones.
    Accept(Vec<Id>),
    /// Delete the name's previous release, if a download fits only without it.
    MakeRoom(Id),
    /// Restore the files that other releases have changed in the live ones, and look for drift.
    Repair(Vec<Id>),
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
    /// Ask for a slot if one is needed, prune the releases, and run the checks until something happens.
    Wait(Wait),
    /// End these removed deployments, and with them the sequence.
    Retire(Vec<Id>),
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
    let next = situation
        .conclude()
        .or_else(|| situation.switch_maintenance())
        .or_else(|| situation.keep_up())
        .or_else(|| situation.maintain())
        .or_else(|| situation.change())
        .or_else(|| situation.come_back());

    match next.unwrap_or_else(|| situation.look_ahead()) {
        // Only once no step is left. Suppose that a move interrupts a first start: no check can run before the release is
        // unpacked at its new path, and a failed holder would let the next machine drain.
        Next::Wait(_) if situation.lacks_check => Next::GiveUp,
        wait @ Next::Wait(_) => situation.select(|name| name.has_ended).map_or(wait, Next::Retire),
        next => next,
    }
}

impl Situation {
    /// Returns the names that match, unless there is none.
    fn select(&self, matches: impl Fn(&Name) -> bool) -> Option<Vec<Id>> {
        Some(self.names.iter().filter(|name| matches(name)).map(|name| name.id).collect::<Vec<_>>())
            .filter(|it| !it.is_empty())
    }

    /// Returns the step that a failure or the start of the sequence calls for. All other facts depend on its result.
    fn conclude(&self) -> Option<Next> {
        match &self.failure {
            Some(Blame::Releases(blamed)) => Some(Next::Reject(blamed.clone())),
            Some(Blame::PendingRevert) => Some(Next::AwaitRevert),
            Some(Blame::Nobody) => Some(Next::ReportFailure),
            None if self.is_hopeless => Some(Next::GiveUp),
            None => self.select(|name| name.is_unrecovered).map(Next::Recover),
        }
    }

    /// Begins a maintenance that needs no slot, or ends one. No check runs in maintenance, and nothing is repaired.
    fn switch_maintenance(&self) -> Option<Next> {
        match self.drain {
            Drain::Unused => Some(Next::BeginMaintenance(Permit::Unused)),
            Drain::Lifted => Some(Next::EndMaintenance),
            Drain::Nothing | Drain::Due(_) => None,
        }
    }

    /// Returns a step that changes no symlink and runs no command. The next change depends on what it finds.
    fn keep_up(&self) -> Option<Next> {
        let make_room = || self.names.iter().find(|name| name.needs_room).map(|name| Next::MakeRoom(name.id));
        let repair = || self.select(|name| name.needs_inspection).map(Next::Repair);
        self.select(|name| name.has_passed).map(Next::Accept).or_else(make_room).or_else(repair)
    }

    /// Returns whether a name belongs to the unfinished change. After a failure, so do the versions that it had left out.
    fn is_part_of_change(&self, name: &Name) -> bool {
        let must_revert = |name: &Name| name.duty == Some(Action::Revert);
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
        let has_version = || self.request().is_some_and(|it| it.moves().iter().any(|it| it.is_deploy()));
        self.is_returning() && self.mode == Mode::Running && !self.is_out_of_patience && has_version()
    }

    /// Returns the next step of a maintenance that has begun.
    fn maintain(&self) -> Option<Next> {
        match self.state.maintenance {
            Maintenance::None | Maintenance::Ending => None,
            _ if self.mode == Mode::Ending => Some(Next::End),
            Maintenance::Draining if self.may_drain => Some(Next::Drain),
            Maintenance::Draining | Maintenance::Drained => Some(Next::Wait(Wait::Held)),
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
                || (must_withdraw && name.duty == Some(Action::Withdraw))
        };

        match self.mode {
            Mode::Running => {}
            Mode::InDoubt if exemption.is_some() => {}
            Mode::InDoubt => {
                return change(Permit::Unfinished, self.moves(&|it| is_own(it) && !it.must_stop(), &|_| false));
            }
            Mode::Ending if is_unfinished => {
                return change(Permit::Unfinished, self.revision(&|it| it.duty == Some(Action::Revert)));
            }
            Mode::Ending | Mode::Held => return None,
        }

        if let Some(moves) = self.early_links() {
            return change(Permit::Incomplete, moves);
        }

        let is_free = |name: &Name| is_own(name) || (exemption.is_some() && self.may_change(name));
        let is_trial = |name: &Name| name.comes_from(Origin::Trial) && self.may_change(name);
        if self.names.iter().any(is_trial) {
            let needed = self.needed_by(self.names.iter().filter(|name| is_trial(name)).collect());
            return change(Permit::Trial, self.revision(&|name| is_free(name) || needed.contains(&name.id)));
        }

        let permit = if is_unfinished { Some(Permit::Unfinished) } else { exemption };
        let without_grant = permit.and_then(|permit| Some((permit, self.drain_or(self.revision(&is_free))?)));
        without_grant.or_else(|| self.granted())
    }

    /// A grant counts only while the service still wants what it asked for.
    fn granted(&self) -> Option<(Permit, Request)> {
        let Answer::Granted { asked, names, permit } = &self.answer else { return None };
        let asked = match self.request().filter(|request| request == asked)? {
            Request::Change(moves) => moves,
            drain @ Request::Drain(_) => return Some((*permit, drain)),
        };

        let is_stop = self.names.iter().any(Name::must_stop);
        let part = |name @ &Name { id, .. }: &Name| {
            let granted = action_of(&asked, id).filter(|_| names.binary_search(&id).is_ok());
            let action = granted.or(name.duty.filter(|_| name.joins_any_change() && !is_stop))?;
            Some(Move { id, action })
        };
        Some((*permit, Request::Change(self.with_partners(self.names.iter().filter_map(part).collect()))))
    }

    fn request(&self) -> Option<Request> {
        self.drain_or(self.revision(&|name| !name.comes_from(Origin::Admission)))
    }

    /// An operator's drain yields only to `--now`, and to a failed holder's fix. If it yielded to every change, it would wait
    /// for ever behind a halted one.
    fn drain_or(&self, moves: Vec<Move>) -> Option<Request> {
        let goes_first = |name: &Name| {
            let action = action_of(&moves, name.id);
            let is_fix = self.has_failed() && !name.has_failed() && action == Some(Action::Deploy);
            is_fix || (name.is_urgent && action.is_some())
        };
        match self.drain {
            Drain::Due(id) if !self.names.iter().any(goes_first) => Some(Request::Drain(id)),
            Drain::Due(_) | Drain::Nothing | Drain::Unused | Drain::Lifted => {
                (!moves.is_empty()).then_some(Request::Change(moves))
            }
        }
    }

    fn unpack(&self, moves: &[Move], needed: Unpacking) -> Option<Next> {
        let mut due = self.names.iter().filter(|name| name.want.as_ref().is_some_and(|it| it.unpacking < needed));
        due.find(|name| action_of(moves, name.id) == Some(Action::Deploy)).map(|name| Next::Unpack(name.id))
    }

    fn come_back(&self) -> Option<Next> {
        let delays = self.port_drain.map(|drain| drain.delays);
        match (self.state.phase, self.found) {
            _ if self.awaits_turn() => None,
            (Phase::Serving, _) => (self.is_over && self.state != GroupState::default()).then_some(Next::Finish),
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
        if let Some(&Name { id, .. }) = self.names.iter().find(|name| name.has_new_offer && self.may_change(name)) {
            return Next::UnpackOffer(id);
        }
        if (self.is_starting && !self.awaits_turn()) || self.standing == Standing::Unknown {
            return Next::Wait(Wait::Health);
        }
        if let Some(&Name { id, .. }) = self.names.iter().find(|name| name.comes_from(Origin::Admission)) {
            return Next::Decline(id);
        }

        let Some(request) = self.request() else { return Next::Wait(Wait::Idle) };
        let wait = if self.answer == Answer::Silence { Wait::Server } else { Wait::Slot };
        self.unpack(request.moves(), Unpacking::Displaced).unwrap_or(Next::Wait(wait(request)))
    }
}
