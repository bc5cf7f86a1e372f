//! The service's open request for a slot, and the servers' answer to it.

use std::collections::BTreeMap;
use std::time::Duration;

use grapevine_base::timers::scaled;
use grapevine_control::wire::slot::{Cause, Change, Maintenance};
use grapevine_control::wire::turn::ENDLESS_MS;
use shared::gossip::runtime::millis;
use shared::ids::Version;

use crate::deploy::sequence::facts::Facts;
use crate::deploy::sequence::host::Host;
use crate::deploy::sequence::planner::{Action, Answer, Id, Request, answer};

/// How long a machine that no server counts waits for a turn, before its own delay begins.
pub(crate) const PATIENCE_MS: u64 = 60_000;
/// How long a machine whose service has never run waits to hear of a policy.
const NEW_PATIENCE_MS: u64 = 5000;
/// How long a service that an operator has undrained stays out for a turn.
const RETURN_PATIENCE_MS: u64 = 10_000;
/// A server repeats its answer every 10 seconds.
const SILENCE_MS: u64 = 25_000;

#[derive(Debug)]
pub(crate) struct OpenRequest {
    pub(crate) request: Request,
    /// What the servers were told about each of its names.
    pub(crate) changes: BTreeMap<Id, Change>,
    /// The ties that were known. A server that knew fewer may have granted half of a set.
    pub(crate) ties: Vec<Vec<Id>>,
    pub(crate) asked_ms: u64,
    /// Whether the servers' silence has been logged.
    pub(crate) is_unanswered: bool,
}

impl<H: Host> Facts<'_, H> {
    pub(crate) fn describe_request(&self, request: &Request) -> BTreeMap<Id, Change> {
        match request {
            Request::Change(moves) => moves.iter().map(|it| (it.id, self.describe(*it))).collect(),
            Request::Drain(id) => {
                [(*id, Change { version: Version::FIRST, cause: Cause::Drain, settings: None })].into()
            }
        }
    }

    /// Returns the open request, unless the servers would now be told something else about it.
    pub(crate) fn current_request(&self) -> Option<&OpenRequest> {
        self.request.as_ref().filter(|it| it.ties == self.ties() && it.changes == self.describe_request(&it.request))
    }

    /// Returns the part of `id` in the open request.
    pub(crate) fn asked(&self, id: Id) -> Option<Change> {
        self.request.as_ref()?.changes.get(&id).copied()
    }

    /// Returns the names for which the open request has this action.
    pub(crate) fn asking_for(&self, action: Action) -> Vec<Id> {
        let moves = self.request.iter().flat_map(|open| open.request.moves());
        moves.filter(|it| it.action == action).map(|it| it.id).collect()
    }

    /// Returns when the servers count as silent, and when the machine proceeds without them.
    pub(crate) fn request_timers(&self) -> [u64; 2] {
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

    /// Returns when a service that an operator has undrained stops waiting for a turn.
    pub(crate) fn return_ms(&self) -> u64 {
        let request = self.request.as_ref().filter(|_| self.state.maintenance == Maintenance::Ending);
        request.map_or(u64::MAX, |it| it.asked_ms + RETURN_PATIENCE_MS)
    }

    pub(super) fn answer(&self) -> Answer {
        let Some(OpenRequest { request, .. }) = self.current_request() else { return Answer::Pending };
        let asked = request.names();

        let latest = asked.iter().flat_map(|id| &self[*id].seen.orders.grants).rfind(|it| it.request == self.number);
        let grant = latest.map(|grant| answer::Grant {
            names: asked.iter().copied().filter(|id| grant.names.contains(&self[*id].key)).collect(),
            soak_ms: grant.soak_ms,
        });

        let [silence_ms, fallback_ms] = self.request_timers();
        answer::answer(answer::Facts {
            request: request.clone(),
            grant,
            is_silent: self.round_ms >= silence_ms,
            may_fall_back: self.round_ms >= fallback_ms,
        })
    }
}
