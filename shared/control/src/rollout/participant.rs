//! A machine's side of a rollout: what its servers allow. Requests may be repeated, and arrive in any order.

use std::collections::BTreeMap;
use std::sync::Arc;

use shared::ids::{FileId, Version};
use shared::wire::status::{MAX_ITEMS, NameKey};

use crate::wire::set::Tie;
use crate::wire::slot::{self, Change};
use crate::wire::trial::{Candidate, Offer, Order, RolloutEnd, RolloutId};
use crate::wire::turn::{HoldMark, TurnOrder};
use crate::wire::urgency::{URGENCY_MS, Urgent};

/// How long a service that is starting may go on after its rollout was replaced. It need not then restart twice.
const REPLACED_GRACE_MS: u64 = 10_000;

/// The turn orders and the hold that a machine has received for one name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Orders {
    pub latest: Option<TurnOrder>,
    /// The latest grants, oldest first. Each service that has the name gets its own.
    pub grants: Vec<slot::Grant>,
    /// The latest changes that have reached every online machine.
    pub settled: Vec<Change>,
    pub heard_ms: u64,
    pub hold: HoldMark,
    pub drain: HoldMark,
    /// The restart counters of the declared services.
    pub restarts: Arc<BTreeMap<String, u64>>,
    /// The latest changes that `--now` covers, each with the time at which a server said so.
    pub urgent: Arc<Vec<(Urgent, u64)>>,
    /// The greatest version that a server has answered an inquiry about, and its answer.
    pub ties: Option<(Version, Vec<Tie>)>,
}

impl Orders {
    pub fn receive(&mut self, order: TurnOrder, now_ms: u64) {
        self.latest = Some(order);
        self.heard_ms = now_ms;
    }

    pub fn receive_grant(&mut self, grant: slot::Grant) {
        remember(&mut self.grants, grant);
    }

    pub fn receive_ties(&mut self, version: Version, ties: Vec<Tie>) {
        if self.ties.as_ref().is_none_or(|(known, _)| *known < version) {
            self.ties = Some((version, ties));
        }
    }

    pub fn receive_restart(&mut self, service: String, counter: u64) {
        let known = Arc::make_mut(&mut self.restarts).entry(service).or_default();
        *known = counter.max(*known);
    }

    pub fn receive_urgent(&mut self, urgent: Urgent, now_ms: u64) {
        if self.urgent(now_ms).all(|known| *known != urgent) {
            remember(Arc::make_mut(&mut self.urgent), (urgent, now_ms));
        }
    }

    /// Returns the changes that `--now` covers at this time.
    pub fn urgent(&self, now_ms: u64) -> impl Iterator<Item = &Urgent> {
        self.urgent.iter().filter(move |(_, at_ms)| now_ms < at_ms + URGENCY_MS).map(|(urgent, _)| urgent)
    }

    pub fn receive_settled(&mut self, change: Change) {
        remember(&mut self.settled, change);
    }
}

/// Appends `item` to a list that keeps the latest distinct ones.
pub fn remember<T: PartialEq>(list: &mut Vec<T>, item: T) {
    list.retain(|known| *known != item);
    list.push(item);
    list.drain(..list.len().saturating_sub(MAX_ITEMS));
}

/// The newest rollout of one name. Times are milliseconds on the machine's monotonic clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Participant {
    rollout: RolloutId,
    file: Option<FileId>,
    candidate: Option<Candidate>,
    /// All names of its set, or none.
    set: Vec<NameKey>,
    /// When the candidate was first offered.
    offered_ms: u64,
    grant: Option<Grant>,
    end: Option<End>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    pub attempt: u32,
    /// `None` once the server has confirmed the trial.
    pub deadline_ms: Option<u64>,
    pub soak_ms: u64,
    pub has_slot: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    MovedOn,
    Aborted,
}

/// Whether a machine that runs a candidate may continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Until the deadline, unless the server confirms first.
    Until(u64),
    Confirmed,
    Expired,
    /// The file has a version after the base, and the trial was not confirmed.
    MovedOn,
    /// Another rollout is open. A candidate that is not healthy by this time must be left.
    Replaced(u64),
    Aborted,
}

impl Participant {
    fn advance_to(&mut self, file: &FileId, rollout: RolloutId) {
        if rollout > self.rollout {
            *self = Self { rollout, file: Some(file.clone()), ..Self::default() };
        }
    }

    pub fn receive_offer(
        &mut self,
        Offer { candidate, order, remaining_ms, soak_ms }: Offer,
        has_slot: bool,
        set: Vec<NameKey>,
        now_ms: u64,
    ) {
        self.advance_to(&candidate.update.file, candidate.rollout);
        if candidate.rollout < self.rollout {
            return;
        }
        if self.candidate.replace(candidate).is_none() {
            self.offered_ms = now_ms;
            self.set = set;
        }
        // A repeated grant must not extend the deadline.
        if let Order::Try { attempt, is_confirmed } = order
            && self.grant.is_none_or(|known| known.order() < order)
        {
            let deadline_ms = (!is_confirmed).then(|| now_ms.saturating_add(remaining_ms));
            self.grant = Some(Grant { attempt, deadline_ms, soak_ms, has_slot });
        }
    }

    pub fn receive_end(&mut self, end: &RolloutEnd) {
        self.advance_to(&end.file, end.rollout);
        if end.rollout == self.rollout {
            self.end = self.end.max(Some(if end.has_moved_on { End::MovedOn } else { End::Aborted }));
        }
    }

    /// Returns the candidate whose content is still of use.
    pub fn candidate(&self) -> Option<&Candidate> {
        self.candidate.as_ref().filter(|_| self.end != Some(End::Aborted))
    }

    pub fn rollout(&self) -> RolloutId {
        self.rollout
    }

    pub fn set(&self) -> &[NameKey] {
        &self.set
    }

    pub fn file(&self) -> Option<&FileId> {
        self.file.as_ref()
    }

    /// Returns the attempt that the server has confirmed, if any.
    pub fn confirmed_attempt(&self) -> Option<u32> {
        self.grant.filter(|grant| grant.deadline_ms.is_none()).map(|grant| grant.attempt)
    }

    /// Returns whether a machine must leave the confirmed candidate of `rollout`, which would replace `base`. While a
    /// later rollout is open, it stays until its trial there.
    pub fn withdraws(&self, rollout: RolloutId, base: Version) -> bool {
        // The next rollout can overtake the version that this candidate has become.
        let awaits_version = self.candidate.as_ref().is_some_and(|next| next.base > base);
        self.rollout >= rollout && self.end == Some(End::Aborted) && !awaits_version
    }

    pub fn is_open(&self, rollout: RolloutId) -> bool {
        self.rollout == rollout && self.end.is_none()
    }

    /// Returns the grant that allows an attempt after `last_attempt` to begin now.
    pub fn grant(&self, rollout: RolloutId, last_attempt: u32, now_ms: u64) -> Option<Grant> {
        let is_live = |grant: &Grant| grant.attempt > last_attempt && grant.deadline_ms.is_some_and(|at| now_ms < at);
        self.grant.filter(|grant| self.is_open(rollout) && is_live(grant))
    }

    pub fn verdict(&self, rollout: RolloutId, attempt: u32, now_ms: u64) -> Verdict {
        if self.rollout > rollout && self.end.is_none() {
            return Verdict::Replaced(self.offered_ms + REPLACED_GRACE_MS);
        }
        if self.rollout != rollout || self.end == Some(End::Aborted) {
            return Verdict::Aborted;
        }
        match self.grant.filter(|grant| grant.attempt == attempt).map(|grant| grant.deadline_ms) {
            Some(None) => Verdict::Confirmed,
            _ if self.end == Some(End::MovedOn) => Verdict::MovedOn,
            Some(Some(deadline_ms)) if now_ms < deadline_ms => Verdict::Until(deadline_ms),
            Some(Some(_)) | None => Verdict::Expired,
        }
    }
}

impl Grant {
    fn order(self) -> Order {
        Order::Try { attempt: self.attempt, is_confirmed: self.deadline_ms.is_none() }
    }
}
