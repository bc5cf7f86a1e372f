//! What the planner is told about a group, and the terms in which it answers.

use grapevine_control::wire::deploy_state::GroupState;
use grapevine_control::wire::systemd::PortDrain;

use crate::deploy::sequence::planner::blame::Blame;

/// The position of a deployment in its group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) usize);

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Situation {
    /// In the order of their IDs.
    pub(crate) names: Vec<Name>,
    /// The releases that the oldest failure counts against, if one has yet to be dealt with.
    pub(crate) failure: Option<Blame>,
    /// Whether the change has failed, with nothing left to revert.
    pub(crate) is_hopeless: bool,
    pub(crate) mode: Mode,
    pub(crate) state: GroupState,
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
    pub(crate) id: Id,
    /// The first name of its service.
    pub(crate) service: Id,
    pub(crate) want: Option<Want>,
    /// What it needs if it gets no new release.
    pub(crate) duty: Option<Action>,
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
    /// Whether another name's candidate waits for its latest version.
    pub(crate) is_awaited: bool,
    /// Whether it must unpack a candidate in order to get a trial.
    pub(crate) has_new_offer: bool,
    pub(crate) partners: Vec<Partner>,
    /// Whether its stored state has been read, and the sequence has yet to continue from it.
    pub(crate) is_unrecovered: bool,
    /// Whether its linked release and all of that one's partners have passed.
    pub(crate) has_passed: bool,
    /// Whether a download waits for disk space.
    pub(crate) needs_room: bool,
    /// Whether it is time to compare its live release with what was published.
    pub(crate) needs_inspection: bool,
    /// Whether it has been removed, and has nothing left to do.
    pub(crate) has_ended: bool,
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

/// What a change does with one name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Link the release that it wants.
    Deploy,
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
    /// In the order of their IDs.
    Change(Vec<Move>),
    Drain(Id),
}

/// One name's part in a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) id: Id,
    pub(crate) action: Action,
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

impl Action {
    pub(crate) fn goes_back(self) -> bool {
        matches!(self, Self::Revert | Self::Withdraw)
    }
}

impl Move {
    pub(crate) fn deploy(id: Id) -> Self {
        Self { id, action: Action::Deploy }
    }

    pub(crate) fn is_deploy(self) -> bool {
        self.action == Action::Deploy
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
    pub(super) fn must_stop(&self) -> bool {
        self.duty == Some(Action::Stop)
    }

    pub(super) fn comes_from(&self, origin: Origin) -> bool {
        self.want.as_ref().is_some_and(|want| want.origin == origin)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.want.as_ref().is_some_and(|want| want.has_failed)
    }

    /// Any reload makes the service read this name too, so it must not be left broken beside another's change.
    pub(super) fn joins_any_change(&self) -> bool {
        matches!(self.duty, Some(Action::Revert | Action::Reload))
    }
}
