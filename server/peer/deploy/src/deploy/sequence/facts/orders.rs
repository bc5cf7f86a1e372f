//! What the servers have said about the machine's policy, holds and drains.

use grapevine_control::wire::turn::{ENDLESS_MS, HoldMark};

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::{Host, Wanted};
use crate::deploy::sequence::member::Member;
use crate::deploy::sequence::planner::{Id, Move};

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(super) struct Overview {
    has_new_mark: bool,
    has_order: bool,
    hold: HoldMark,
    drain: HoldMark,
    delay_ms: Option<u64>,
    declares_policy: bool,
    may_be_new: bool,
}

impl<H: Host> Facts<'_, H> {
    fn orders(&self) -> &Overview {
        self.known.orders.get_or_init(|| {
            let all = || self.members.iter();
            let usable = || all().filter(|member| member.is_usable());
            Overview {
                has_new_mark: usable().map(|it| it.seen.orders.hold).max() > usable().map(|it| it.state.hold).max(),
                has_order: all().any(|it| it.seen.orders.latest.is_some()),
                hold: all().map(|it| it.state.hold).max().unwrap_or_default(),
                drain: all().filter_map(|it| it.state.drain).max().unwrap_or_default(),
                delay_ms: all().filter_map(|it| it.state.turn_delay_ms).max(),
                declares_policy: all().any(|it| it.service().policy.is_some()),
                may_be_new: !all().any(|it| it.has_run() || it.state.is_adopted || it.attempts.was_unpublished),
            }
        })
    }

    /// Returns whether the machine has been held or forgotten, and has yet to act on that.
    pub(crate) fn has_new_mark(&self) -> bool {
        self.orders().has_new_mark
    }

    pub(crate) fn has_heard(&self) -> bool {
        !self.is_counted() || self.orders().has_order
    }

    /// Returns whether the servers may have given the service's slot to another machine.
    pub(crate) fn is_slot_in_doubt(&self) -> bool {
        self.state.slot.is_some() && self.is_paced() && (!self.has_heard() || self.has_new_mark())
    }

    /// Returns whether a state file has been lost, and no server has yet repeated the policy and the hold that it had.
    pub(crate) fn lacks_orders(&self) -> bool {
        let lacks = |Member { state, seen: Wanted { orders, .. }, .. }: &Member<H>| {
            state.is_adopted && state.name.is_none() && orders.latest.is_none()
        };
        !self.is_one_run && !self.is_paced() && self.members.iter().any(lacks)
    }

    /// Returns the latest beginning or end of a hold that a deployment has stored.
    pub(crate) fn hold_mark(&self) -> HoldMark {
        self.orders().hold
    }

    pub(crate) fn is_held(&self) -> bool {
        self.hold_mark().is_held
    }

    /// Returns how long the machine waits without a server, if any has told it of a policy.
    pub(crate) fn delay_ms(&self) -> Option<u64> {
        self.orders().delay_ms
    }

    /// Returns whether a server relies on the machine to wait for its slot.
    pub(crate) fn is_counted(&self) -> bool {
        self.delay_ms() == Some(ENDLESS_MS)
    }

    /// Returns whether any name of the service has a policy.
    pub(crate) fn is_paced(&self) -> bool {
        (self.delay_ms().is_some() || self.orders().declares_policy) && !self.is_one_run
    }

    /// Returns whether the machine has never started the service, and has found every name already published.
    pub(crate) fn may_be_new(&self) -> bool {
        self.orders().may_be_new
    }

    /// Returns the latest order to drain or undrain that a deployment has stored.
    pub(crate) fn drain_mark(&self) -> HoldMark {
        self.orders().drain
    }

    /// Includes an order that has only been heard.
    pub(crate) fn latest_drain_mark(&self) -> HoldMark {
        self[Id(0)].seen.orders.drain.max(self.drain_mark())
    }

    /// Returns whether the service's maintenance belongs to an earlier drain than the latest, and has no slot to pass on.
    ///
    /// Suppose that web-1 dies while it is drained, and is undrained and forgotten, so that web-2 gets the slot. If the operator
    /// drains web-1 again before its peer has heard of that, it must not continue its old drain beside web-2.
    pub(crate) fn has_missed_undrain(&self) -> bool {
        self.state.maintenance.is_active()
            && self.state.slot.is_none()
            && self.is_paced()
            && self.latest_drain_mark() > self.drain_mark()
    }

    /// Returns whether `--now` covers a move.
    pub(crate) fn is_urgent(&self, part: Move) -> bool {
        let member = &self[part.id];
        let declared = Vec::from_iter(member.service().name.as_deref());
        member.seen.orders.urgent(self.round_ms).any(|it| it.covers(&declared, member.key, self.describe(part)))
    }

    /// Returns whether an operator keeps the service from changing.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_held() || self.state.maintenance.is_active()
    }
}
