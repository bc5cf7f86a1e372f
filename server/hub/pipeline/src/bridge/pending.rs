//! Tracks submissions, retries and deadlines for changes that no entry peer has accepted yet.

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shared::rng::Rng;
use shared::wire::signed::Signature;
use shared::wire::update::FileUpdate;
use tokio::time::Instant;
use uuid::Uuid;

use crate::bridge::links::LinkId;
use crate::bridge::subscription::BACKOFF;

/// Timeout for an entry peer's response to a submission.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change may be deferred before it is dead-lettered. Below RabbitMQ's 30-minute consumer timeout.
const DEFERRAL_TIMEOUT: Duration = Duration::from_mins(25);
/// Shorter deferral timeout for when deferred changes are filling the prefetch window. Estimated to leave enough time
/// to try another entry peer.
const CONGESTED_DEFERRAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of forwarded message IDs kept for deduplication: 256 times the relay's in-flight limit.
const DEDUP_CAPACITY: usize = 65_536;

/// Identifies duplicates of a message. It covers the body, so that an altered copy cannot displace the original.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct MessageKey {
    pub(super) id: Uuid,
    body: blake3::Hash,
}

impl MessageKey {
    pub(super) fn new(id: Uuid, body: &[u8]) -> Self {
        Self { id, body: blake3::hash(body) }
    }
}

/// A change waiting to be accepted by an entry peer.
pub(super) struct Pending {
    pub(super) message: MessageKey,
    /// Delivery tags: several if the message was duplicated, none if the subscription was lost.
    pub(super) tags: Vec<u64>,
    pub(super) update: Arc<FileUpdate>,
    pub(super) signature: Option<Signature>,
    /// Address of the origin peer, if the event included one.
    pub(super) content_at: Option<SocketAddr>,
    /// Whether the change is known to belong to the entry peers' fleet.
    pub(super) is_own: bool,
    /// Links with an outstanding submission, and when each was sent.
    submitted: Vec<(LinkId, Instant)>,
    /// Whether the change is submitted on all links instead of only the primary.
    hedged: bool,
    deferred: Option<Deferred>,
}

/// Retry state of a change that entry peers have deferred.
struct Deferred {
    since: Instant,
    times: u32,
    /// Earliest retry time for each link that deferred the change.
    until: Vec<(LinkId, Instant)>,
}

impl Pending {
    pub(super) fn new(
        message: MessageKey,
        tag: u64,
        update: Arc<FileUpdate>,
        signature: Option<Signature>,
        content_at: Option<SocketAddr>,
    ) -> Self {
        Self {
            message,
            tags: vec![tag],
            update,
            signature,
            content_at,
            is_own: false,
            submitted: Vec::new(),
            hedged: false,
            deferred: None,
        }
    }

    /// Returns the links on which to submit the change now. `links` is in order of preference.
    pub(super) fn due_on(&self, links: &[LinkId], now: Instant) -> Vec<LinkId> {
        let due = |link: LinkId| !self.is_submitted(link) && self.deferred_until(link).is_none_or(|until| now >= until);
        let due = links.iter().copied().filter(|link| due(*link));
        match (self.hedged, self.submitted.is_empty()) {
            (true, _) => due.collect(),
            (false, true) => due.take(1).collect(),
            (false, false) => Vec::new(),
        }
    }

    pub(super) fn submitted(&mut self, link: LinkId, now: Instant) {
        self.forget(link);
        self.submitted.push((link, now));
    }

    /// Returns when the outstanding submission on `link` was sent.
    pub(super) fn submitted_at(&self, link: LinkId) -> Option<Instant> {
        self.submitted.iter().find(|(other, _)| *other == link).map(|(_, at)| *at)
    }

    fn is_submitted(&self, link: LinkId) -> bool {
        self.submitted_at(link).is_some()
    }

    /// Clears the submission and retry state for `link`.
    pub(super) fn forget(&mut self, link: LinkId) {
        self.submitted.retain(|(other, _)| *other != link);
        if let Some(deferred) = &mut self.deferred {
            deferred.until.retain(|(other, _)| *other != link);
        }
    }

    /// Records a deferral on `link` and schedules a retry there, independently of other links.
    pub(super) fn defer(&mut self, link: LinkId, now: Instant, rng: &mut Rng) {
        self.forget(link);
        self.hedged = true;
        let deferred = self.deferred.get_or_insert(Deferred { since: now, times: 0, until: Vec::new() });
        deferred.until.push((link, now + BACKOFF.delay(deferred.times, rng)));
        deferred.times = deferred.times.saturating_add(1);
    }

    fn deferred_until(&self, link: LinkId) -> Option<Instant> {
        let mut until = self.deferred.iter().flat_map(|deferred| &deferred.until);
        until.find(|(other, _)| *other == link).map(|(_, until)| *until)
    }

    /// Returns whether the change has been deferred for too long. `congested` selects the shorter timeout.
    pub(super) fn is_expired(&self, congested: bool, now: Instant) -> bool {
        let limit = if congested { CONGESTED_DEFERRAL_TIMEOUT } else { DEFERRAL_TIMEOUT };
        self.deferred.as_ref().is_some_and(|deferred| now >= deferred.since + limit)
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    pub(super) fn is_hedged(&self) -> bool {
        self.hedged
    }

    /// Starts hedging if a response is overdue. Returns `true` only on that transition.
    pub(super) fn hedge_if_late(&mut self, hedge_delay: Duration, now: Instant) -> bool {
        let late = !self.hedged && self.submitted.iter().any(|(_, at)| now >= *at + hedge_delay);
        self.hedged |= late;
        late
    }

    pub(super) fn timed_out_links(&self, now: Instant) -> impl Iterator<Item = LinkId> {
        self.submitted.iter().filter(move |(_, at)| now >= *at + RESPONSE_TIMEOUT).map(|(link, _)| *link)
    }

    /// Returns the next hedge, timeout or retry deadline.
    pub(super) fn wake_at(&self, hedge_delay: Duration) -> Option<Instant> {
        let limit = if self.hedged { RESPONSE_TIMEOUT } else { hedge_delay };
        let timeouts = self.submitted.iter().map(|(_, at)| *at + limit);
        let again = self.deferred.iter().flat_map(|deferred| &deferred.until).map(|(_, until)| *until);
        timeouts.chain(again).min()
    }
}

/// IDs of the last [`DEDUP_CAPACITY`] forwarded messages.
#[derive(Default)]
pub(super) struct Forwarded {
    order: VecDeque<MessageKey>,
    ids: HashSet<MessageKey>,
}

impl Forwarded {
    pub(super) fn contains(&self, id: MessageKey) -> bool {
        self.ids.contains(&id)
    }

    /// Records a forwarded message, evicting the oldest ID when full.
    pub(super) fn insert(&mut self, id: MessageKey) {
        if !self.ids.insert(id) {
            return;
        }
        self.order.push_back(id);
        if self.order.len() > DEDUP_CAPACITY {
            self.order.pop_front().map(|oldest| self.ids.remove(&oldest));
        }
    }
}

#[cfg(test)]
mod tests {
    use shared::hybrid_clock::Stamp;
    use shared::ids::{PeerId, Version};

    use super::*;

    const LINKS: [LinkId; 2] = [LinkId(1), LinkId(2)];

    fn pending() -> Pending {
        let update = FileUpdate::injected("f".parse().unwrap(), Version::FIRST, Stamp(1), PeerId([1; 32]));
        Pending::new(MessageKey::new(Uuid::from_u128(1), b""), 1, Arc::new(update), None, None)
    }

    #[test]
    fn deferring_link_backs_off_while_another_is_pending() {
        let (mut pending, mut rng, now) = (pending(), Rng::from_seed(1), Instant::now());
        pending.hedged = true;
        for link in LINKS {
            pending.submitted(link, now);
        }
        pending.defer(LINKS[0], now, &mut rng);
        assert_eq!(pending.due_on(&LINKS, now), []);
        let again = pending.wake_at(RESPONSE_TIMEOUT).unwrap();
        assert!(again > now && again < now + RESPONSE_TIMEOUT);
        assert_eq!(pending.due_on(&LINKS, again), [LINKS[0]]);
        pending.submitted(LINKS[0], again);
        assert_eq!(
            pending.wake_at(RESPONSE_TIMEOUT),
            Some(now + RESPONSE_TIMEOUT),
            "both submissions should be outstanding"
        );
    }

    #[test]
    fn deferred_change_goes_to_another_link_immediately() {
        let (mut pending, mut rng, now) = (pending(), Rng::from_seed(1), Instant::now());
        pending.submitted(LINKS[0], now);
        pending.defer(LINKS[0], now, &mut rng);
        assert_eq!(pending.due_on(&LINKS, now), [LINKS[1]]);
    }

    #[test]
    fn closed_links_leave_no_deadline() {
        let (mut pending, mut rng, now) = (pending(), Rng::from_seed(1), Instant::now());
        for link in LINKS {
            pending.submitted(link, now);
        }
        pending.defer(LINKS[0], now, &mut rng);
        for link in LINKS {
            pending.forget(link);
        }
        assert_eq!(pending.wake_at(RESPONSE_TIMEOUT), None);
    }

    #[test]
    fn deferred_change_expires_sooner_under_congestion() {
        let (mut pending, mut rng, now) = (pending(), Rng::from_seed(1), Instant::now());
        pending.defer(LINKS[0], now, &mut rng);
        pending.defer(LINKS[0], now + CONGESTED_DEFERRAL_TIMEOUT / 2, &mut rng);
        assert!(
            !pending.is_expired(true, now + CONGESTED_DEFERRAL_TIMEOUT / 2)
                && pending.is_expired(true, now + CONGESTED_DEFERRAL_TIMEOUT)
        );
        assert!(
            !pending.is_expired(false, now + CONGESTED_DEFERRAL_TIMEOUT)
                && pending.is_expired(false, now + DEFERRAL_TIMEOUT)
        );
    }

    #[test]
    fn oldest_forwarded_id_is_evicted_first() {
        let mut forwarded = Forwarded::default();
        let id = |number: usize| MessageKey::new(Uuid::from_u128(number.try_into().unwrap()), b"");
        (0..=DEDUP_CAPACITY).for_each(|number| forwarded.insert(id(number)));
        assert!(!forwarded.contains(id(0)));
        assert!(forwarded.contains(id(1)) && forwarded.contains(id(DEDUP_CAPACITY)));
        assert_eq!(forwarded.ids.len(), DEDUP_CAPACITY);
    }
}
