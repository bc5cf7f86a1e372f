//! Publishes, receives and forwards file updates, census records and suspicions.

use std::sync::Arc;

use crate::gossip::anti_entropy::Sets;
use crate::gossip::anti_entropy::fetch::Page;
use crate::gossip::broadcast_cache::Pushed;
use crate::gossip::census::{Sweep, short_id};
use crate::gossip::deadlines::Deadline;
use crate::gossip::fingerprint_tree::Entry as _;
use crate::gossip::handshake::duplicate_identity;
use crate::gossip::io::{LinkId, NodeEvent};
use crate::gossip::liveness;
use crate::gossip::node::Node;
use crate::gossip::updates::{Incoming, UpdateOutcome};
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::broadcast::MessageId;
use crate::wire::census::Record;
use crate::wire::peer::{Key, MAX_RECORD_NEIGHBOURS, Payload, PeerMessage, Prefix, Set};
use crate::wire::status::SERVER_SUFFIX;

/// Smaller batches of messages gain too little from prefetching.
const MIN_PREFETCH_MESSAGES: usize = 8;

impl Node {
    /// Prepares for merging a burst, whose cost is dominated by cache misses in the catalogue. For signed updates,
    /// verification dominates instead.
    pub(super) fn prefetch_entries(&self, messages: &[PeerMessage]) {
        let key = |message: &PeerMessage| {
            let PeerMessage::Broadcast { payload: Payload::Update(update), .. } = message else { return None };
            Some(update.key())
        };
        if messages.len() >= MIN_PREFETCH_MESSAGES {
            self.updates.catalogue().prefetch(&messages.iter().filter_map(key).collect::<Vec<_>>());
        }
    }

    /// Sends the messages that the broadcast tree has queued.
    pub(super) fn flush_tree(&mut self) {
        while let Some((to, message)) = self.tree.poll_outgoing() {
            self.rt.send(to, message);
        }
    }

    /// Applies an update that enters the overlay at this node, and broadcasts it if it is new.
    pub(super) fn publish(&mut self, incoming: Incoming<'_>) -> UpdateOutcome {
        let outcome = self.merge(incoming, None);
        if outcome == UpdateOutcome::Applied {
            let signed = incoming.signature.and_then(|_| self.updates.signatures.of(incoming.update)).cloned();
            let payload = signed.map_or_else(|| Payload::Update(incoming.update.clone()), Payload::Signed);
            self.tree.publish(payload, self.rt.now, &mut self.rt.rng);
        }
        outcome
    }

    fn merge(&mut self, incoming: Incoming<'_>, via: Option<(PeerId, Option<u16>)>) -> UpdateOutcome {
        let outcome = self.updates.merge(incoming, via, &mut self.rt);
        if outcome == UpdateOutcome::Applied {
            self.legacy_peers.changed(&incoming.update.file, incoming.update.version);
            if let Some(affiliation) = &mut self.affiliation {
                affiliation.note_update(incoming.update);
            }
        }
        outcome
    }

    /// Delivers a received broadcast and forwards it unless it is a duplicate or fails verification.
    pub(super) fn on_broadcast(&mut self, link: LinkId, from: PeerId, id: MessageId, pushed: Pushed) {
        let hops = pushed.hops.saturating_add(1);
        let incoming = match &pushed.payload {
            Payload::Update(update) => Some(Incoming::unsigned(update, Some(link))),
            Payload::Signed(signed) => Some(Incoming::signed(signed, Some(link))),
            Payload::Record(_) | Payload::Suspect(_) | Payload::Beacon | Payload::Unknown(_) => None,
        };
        let outcome = incoming.map(|incoming| self.merge(incoming, Some((from, Some(hops)))));
        // The ID stays unrecorded, so that a forgery cannot displace the real broadcast.
        if matches!(outcome, Some(UpdateOutcome::Refused(_))) && self.updates.requires_signatures() {
            return;
        }
        let first_time = self.tree.note(id, self.rt.now);
        let news = match &pushed.payload {
            Payload::Update(_) | Payload::Signed(_) => outcome == Some(UpdateOutcome::Applied),
            Payload::Record(record) => first_time && self.merge_record(record),
            Payload::Suspect(peer) => {
                if first_time {
                    liveness::on_suspicion(**peer, &mut self.rt);
                }
                first_time
            }
            Payload::Beacon => first_time,
            // Forward unknown payloads, because downstream peers may understand them.
            Payload::Unknown(_) => {
                self.stats.unknown += 1;
                first_time
            }
        };
        // Stale and rejected updates are forwarded too, or downstream peers would see a sequence gap.
        let now = self.rt.now;
        if first_time || news {
            self.tree.pass_on(link, id, Pushed { hops, ..pushed }, now, &mut self.rt.rng);
        } else {
            self.tree.on_duplicate(link, id, hops, now);
        }
    }

    /// Merges a page of catalogue entries fetched by anti-entropy.
    pub(super) fn on_catalogue_page<'a>(
        &mut self,
        link: LinkId,
        from: PeerId,
        entries: impl Iterator<Item = Incoming<'a>>,
        rest: Option<(Prefix, Key)>,
    ) {
        let (mut news, mut has_recent) = (false, false);
        for incoming in entries {
            if self.merge(incoming, Some((from, None))) != UpdateOutcome::Applied {
                continue;
            }
            // A recent update should still reach the other neighbours by broadcast.
            let is_settled = self.updates.is_settled(incoming.update, &self.rt);
            news |= is_settled;
            has_recent |= !is_settled;
        }
        if has_recent {
            self.anti_entropy.young_news_came(link, &mut self.rt);
        }
        self.on_page_merged(link, Page { set: Set::Catalogue, rest, news });
    }

    fn on_page_merged(&mut self, link: LinkId, page: Page) {
        let sets = Sets { catalogue: self.updates.trusted(), census: &self.census };
        self.anti_entropy.came(link, page, sets, &mut self.rt);
    }

    fn record_due(&self) -> Option<Instant> {
        let can_publish = self.census.is_on() && !self.rt.leaving && self.rt.links.active() > 0;
        let due =
            self.census.next_due(self.updates.applied()).filter(|_| can_publish && self.older_duplicate.is_none())?;
        Some(self.claim.held_until().map_or(due, |until| due.max(until)))
    }

    /// Sweeps the census and publishes this node's record if either is due, and sets the timer for both.
    pub(super) fn maintain_census(&mut self) {
        let now = self.rt.now;
        if self.census.next_sweep().is_some_and(|due| due <= now) {
            let neighbours = self.rt.links.neighbours().map(|neighbour| neighbour.peer);
            let Sweep { expired, restored } = self.census.sweep(self.rt.me.peer, neighbours, now);
            for peer in expired {
                self.rt.event(NodeEvent::Unrecorded { peer });
            }
            for record in restored {
                self.rt.event(NodeEvent::Recorded { record });
            }
        }
        let mut due = self.record_due();
        if due.is_some_and(|due| due <= now) {
            self.send_record();
            due = self.record_due();
        }
        self.rt.deadlines.put(Deadline::Record, due.into_iter().chain(self.census.next_sweep()).min());
    }

    /// Publishes the first census record within a second of joining, because other peers find sources by it.
    #[must_use]
    pub fn with_prompt_record(mut self) -> Self {
        self.census.make_prompt();
        self
    }

    /// Replaces the version in the next census record.
    pub fn set_version(&mut self, version: String) {
        if std::mem::replace(&mut self.rt.me.version, version) != self.rt.me.version {
            self.census.neighbours_changed(self.rt.now, &mut self.rt.rng);
        }
    }

    /// Publishes a final census record that marks this node as having left, unless its ID may still be in use.
    pub(super) fn publish_departure(&mut self) {
        let is_probing = self.claim.held_until().is_some_and(|until| self.rt.now < until);
        if self.census.is_on() && self.older_duplicate.is_none() && !is_probing {
            self.send_record();
        }
    }

    fn send_record(&mut self) {
        let rt = &mut self.rt;
        let now = rt.now;
        let active = rt.links.neighbours().map(|neighbour| short_id(neighbour.peer));
        let record = Arc::new(Record {
            peer: rt.me.peer,
            source: rt.life.source,
            started: self.claim.started_ms(),
            serial: self.census.next_serial(self.updates.applied(), now),
            addr: rt.me.listen,
            left: rt.leaving,
            active: active.take(MAX_RECORD_NEIGHBOURS).collect(),
            passive: u16::try_from(self.membership.contacts.book().passive()).unwrap_or(u16::MAX),
            files: self.updates.files(),
            applied: self.updates.applied(),
            duplicates: self.tree.duplicates,
            load: self.liveness.load(now),
            version: rt.me.version.as_str().into(),
        });
        self.census.merge(record.clone(), now);
        self.tree.publish(Payload::Record(record), now, &mut rt.rng);
    }

    /// Merges a census record and returns whether it was new. Rejects start times in the future, since later records
    /// could not supersede them.
    fn merge_record(&mut self, record: &Arc<Record>) -> bool {
        if record.peer == self.rt.me.peer {
            self.on_own_record(record);
            return false;
        }
        let credible = !self.updates.is_future(record.started, &self.rt);
        let is_new = self.census.is_on() && credible && self.census.merge(record.clone(), self.rt.now);
        if is_new {
            if let Some(affiliation) = &mut self.affiliation
                && record.version.ends_with(SERVER_SUFFIX)
            {
                affiliation.note_server(record.peer);
            }
            self.rt.event(NodeEvent::Recorded { record: record.clone() });
        }
        is_new
    }

    /// Handles a record with this node's ID. If another incarnation published it and may still be running, dials that
    /// incarnation so that the younger of the two goes on standby.
    fn on_own_record(&mut self, record: &Record) {
        if record.source == self.rt.life.source {
            return;
        }
        let is_latest = !self.updates.is_future(record.started, &self.rt) && self.claim.note_rival(record.started);
        let has_standby_clone = self.older_duplicate.is_none() && self.rt.deadlines.is_set(Deadline::Twin);
        if has_standby_clone && self.claim.outrank_rivals() {
            self.census.neighbours_changed(self.rt.now, &mut self.rt.rng);
        }
        if record.left || !self.membership.contacts.book().is_dialable(&record.addr) {
            return;
        }
        let is_predecessor = is_latest && self.census.of(record.peer).is_none();
        if is_predecessor {
            self.claim.begin_probe(record.addr, self.rt.now);
        }
        if is_predecessor || duplicate_identity::is_from_younger_duplicate(record, &self.rt) {
            self.membership.contacts.look_up(record.addr, &self.legacy_peers, &mut self.rt);
        }
    }

    /// Merges a page of census records fetched by anti-entropy.
    pub(super) fn on_census_page(&mut self, link: LinkId, entries: &[Arc<Record>], rest: Option<(Prefix, Key)>) {
        for record in entries {
            self.merge_record(record);
        }
        self.on_page_merged(link, Page { set: Set::Census, rest, news: false });
    }
}
