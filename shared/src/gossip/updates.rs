//! Validates file updates, applies them to the catalogue and acknowledges client submissions once they are on disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::catalogue::Catalogue;
use crate::gossip::close_reason::Refusal;
use crate::gossip::config::Limits;
use crate::gossip::deadlines::Deadline;
use crate::gossip::fingerprint_tree::Entry as _;
use crate::gossip::io::{JournalSeq, LinkId, NodeEvent, Output};
use crate::gossip::links::Role;
use crate::gossip::runtime::{Runtime, millis};
use crate::gossip::signatures::Signatures;
use crate::gossip::stats::count;
use crate::gossip::updates::journal::Journal;
use crate::ids::PeerId;
use crate::wire::peer::{Key, PeerMessage};
use crate::wire::signed::{Signature, SignedUpdate};
use crate::wire::update::{FileUpdate, MAX_NAME_BYTES};

pub mod journal;

/// How long the clock skew warning lasts after the last skewed update. Long enough for an operator to notice it.
const SKEW_WARNING_DURATION: Duration = Duration::from_mins(10);

/// A node's catalogue, with the validation and persistence state of its updates.
#[derive(Debug)]
pub struct Updates {
    limits: Limits,
    /// Age by which broadcast should have delivered an update to every reachable peer.
    settled_after: Duration,
    catalogue: Catalogue,
    /// Cached value of [`Catalogue::files`].
    files: u32,
    applied: u64,
    /// Updates received from neighbours, as (new, already known).
    received: (u64, u64),
    rejected: BTreeMap<&'static str, u64>,
    journal: Journal,
    pub(super) signatures: Signatures,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOutcome {
    /// The update was new and should be propagated.
    Applied,
    /// The catalogue already has this update or a newer one.
    Known,
    /// The update was rejected, and [`NodeEvent::Rejected`] or [`NodeEvent::Unverified`] was emitted.
    Refused(Refusal),
}

/// An update that has not been validated yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Incoming<'a> {
    pub(super) update: &'a Arc<FileUpdate>,
    pub(super) signature: Option<&'a Signature>,
    /// The link that delivered the update, or `None` for a local one.
    link: Option<LinkId>,
}

impl<'a> Incoming<'a> {
    pub(super) fn unsigned(update: &'a Arc<FileUpdate>, link: Option<LinkId>) -> Self {
        Self { update, signature: None, link }
    }

    pub(super) fn signed(signed: &'a SignedUpdate, link: Option<LinkId>) -> Self {
        Self { update: &signed.update, signature: Some(&signed.signature), link }
    }
}

impl Updates {
    /// Starts from a restored `catalogue`. `settled_after` is the age by which broadcast should have delivered an
    /// update.
    pub fn new(limits: Limits, settled_after: Duration, catalogue: Catalogue) -> Self {
        let files = catalogue.files();
        Self {
            limits,
            settled_after,
            catalogue,
            files,
            applied: 0,
            received: (0, 0),
            rejected: BTreeMap::new(),
            journal: Journal::default(),
            signatures: Signatures::default(),
        }
    }

    pub fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Returns the entries that this node shares: those with a valid signature if signatures are required, else all.
    pub(super) fn trusted(&self) -> &Catalogue {
        self.signatures.verified().unwrap_or(&self.catalogue)
    }

    pub(super) fn requires_signatures(&self) -> bool {
        self.signatures.verified().is_some()
    }

    /// Returns the number of files, excluding deleted ones.
    pub(crate) fn files(&self) -> u32 {
        self.files
    }

    /// Returns the number of updates applied since the node started.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the numbers of new and of already known updates received from neighbours.
    pub(crate) fn received(&self) -> (u64, u64) {
        self.received
    }

    /// Returns the number of rejected updates by [`Refusal::name`].
    pub(crate) fn rejected(&self) -> &BTreeMap<&'static str, u64> {
        &self.rejected
    }

    /// Validates and applies an update. `via` is the neighbour that sent it, with the hop count of a broadcast.
    pub(super) fn merge(
        &mut self,
        incoming: Incoming<'_>,
        via: Option<(PeerId, Option<u16>)>,
        rt: &mut Runtime,
    ) -> UpdateOutcome {
        let Incoming { update, signature, .. } = incoming;
        if let Err(refusal) = self.signatures.check(update, signature) {
            return self.reject_unverified(incoming, refusal, rt);
        }
        let key = update.key();
        let present = self.catalogue.get(key);
        let is_known = self.trusted().get(key).is_some_and(|trusted| !update.replaces(trusted));
        if !is_known && let Err(refusal) = self.check(update, present) {
            return self.reject(update, refusal, rt);
        }
        let unchanged = present.filter(|present| *present == update).cloned();
        let fresh = !is_known && unchanged.is_none();
        // A fetched page may repeat updates that arrived in the meantime. Report only the new ones.
        if let Some((from, hops)) = via.filter(|(_, hops)| fresh || hops.is_some()) {
            *(if fresh { &mut self.received.0 } else { &mut self.received.1 }) += 1;
            rt.event(NodeEvent::Received { from, update: update.clone(), hops, fresh });
        }
        if is_known {
            return UpdateOutcome::Known;
        }
        if fresh {
            let existed = present.is_some_and(|present| !present.deleted);
            self.apply(key, update, existed, rt);
        }
        self.persist(key, unchanged.unwrap_or_else(|| update.clone()), signature, rt);
        UpdateOutcome::Applied
    }

    /// Asks the driver to store an entry. Signatures are dropped until they are required: otherwise an old signed version
    /// would then replace a newer one that had arrived through a peer without signature support.
    fn persist(&mut self, key: Key, update: Arc<FileUpdate>, signature: Option<&Signature>, rt: &mut Runtime) {
        let seq = self.journal.next_seq();
        if let Some(signature) = signature.filter(|_| self.requires_signatures()) {
            rt.push(Output::PersistSigned { seq, signed: self.signatures.insert(update, signature) });
        } else {
            self.signatures.remove(key);
            rt.push(Output::Persist { seq, update });
        }
    }

    fn reject_unverified(&mut self, incoming: Incoming<'_>, refusal: Refusal, rt: &mut Runtime) -> UpdateOutcome {
        let link = incoming.link.and_then(|link| rt.links.get(link));
        // The broker's copy may have a signature, so the message must stay in the queue.
        let is_outdated = link.is_some_and(|link| link.role == Role::Client && !link.signatures);
        let reason = if is_outdated && refusal == Refusal::Unsigned { Refusal::OutdatedBridge } else { refusal };
        let sender = link.and_then(|link| Some((link.sender?, link.remote)));
        count(&mut self.rejected, reason.name());
        rt.event(NodeEvent::Unverified {
            sender,
            file: incoming.update.file.clone(),
            version: incoming.update.version,
            reason,
        });
        UpdateOutcome::Refused(reason)
    }

    pub(crate) fn reject(&mut self, update: &FileUpdate, refusal: Refusal, rt: &mut Runtime) -> UpdateOutcome {
        count(&mut self.rejected, refusal.name());
        rt.event(NodeEvent::Rejected { file: update.file.clone(), reason: refusal });
        UpdateOutcome::Refused(refusal)
    }

    /// Checks an update against the limits. The timestamp is not checked: the local clock could be the wrong one, and
    /// skew must never reject a valid update.
    fn check(&self, update: &FileUpdate, known: Option<&Arc<FileUpdate>>) -> Result<(), Refusal> {
        if update.name.len() > MAX_NAME_BYTES {
            return Err(Refusal::LongName);
        }
        let highest = known.map_or(0, |known| known.version.0).saturating_add(self.limits.version_step);
        // A publisher may have skipped past a version that was forged before signatures were required.
        if update.version.0 > highest && !self.requires_signatures() {
            return Err(Refusal::VersionJump);
        }
        if known.is_none() && self.catalogue.len() >= self.limits.files {
            return Err(Refusal::TooManyFiles);
        }
        Ok(())
    }

    /// Whether `wall_ms` (Unix milliseconds) is further ahead of the local clock than the allowed skew.
    pub(crate) fn is_future(&self, wall_ms: u64, rt: &Runtime) -> bool {
        wall_ms > rt.wall_ms().saturating_add(millis(self.limits.future))
    }

    /// Raises or extends the clock skew warning if the update's timestamp is too far in the future.
    fn check_clock_skew(&self, update: &FileUpdate, rt: &mut Runtime) {
        let wall_ms = update.stamp.wall_ms();
        if !self.is_future(wall_ms, rt) {
            return;
        }
        if !rt.deadlines.is_set(Deadline::Clocks) {
            let ahead = Duration::from_millis(wall_ms.saturating_sub(rt.wall_ms()));
            rt.event(NodeEvent::ClockWrong { file: update.file.clone(), origin: update.origin, ahead });
        }
        rt.deadlines.set(Deadline::Clocks, rt.now + SKEW_WARNING_DURATION);
    }

    /// Whether `update` is old enough that broadcast should have delivered it to every reachable peer.
    pub(crate) fn is_settled(&self, update: &FileUpdate, rt: &Runtime) -> bool {
        update.stamp.wall_ms().saturating_add(millis(self.settled_after)) < rt.wall_ms()
    }

    /// Stores an update in the catalogue. `existed` is true if the file was known and not deleted.
    fn apply(&mut self, key: Key, update: &Arc<FileUpdate>, existed: bool, rt: &mut Runtime) {
        self.check_clock_skew(update, rt);
        self.catalogue.put(key, update.clone());
        self.applied += 1;
        match (existed, update.deleted) {
            (false, false) => self.files = self.files.saturating_add(1),
            (true, true) => self.files = self.files.saturating_sub(1),
            (true, false) | (false, true) => {}
        }
        rt.event(NodeEvent::Applied { update: update.clone(), files: self.files });
    }

    /// Responds to a client's `Submit`. Rejections are sent immediately; `Accepted` waits until the update is on disk.
    pub(crate) fn submitted(&mut self, client: LinkId, request: u64, outcome: UpdateOutcome, rt: &mut Runtime) {
        let answer = match outcome {
            UpdateOutcome::Refused(refusal) if refusal.passes() => {
                PeerMessage::Deferred { request, reason: refusal.to_string() }
            }
            UpdateOutcome::Refused(refusal) => PeerMessage::Refused { request, reason: refusal.to_string() },
            UpdateOutcome::Applied | UpdateOutcome::Known => {
                if !self.journal.await_disk(client, request) {
                    return;
                }
                PeerMessage::Accepted { request }
            }
        };
        rt.send(vec![client], answer);
    }

    /// Acknowledges the submissions that were waiting for writes up to `seq`.
    pub(crate) fn on_persisted(&mut self, seq: JournalSeq, rt: &mut Runtime) {
        while let Some((client, requests)) = self.journal.poll_persisted(seq) {
            for request in requests {
                rt.answer(client, PeerMessage::Accepted { request });
            }
        }
    }

    /// Drops the pending acknowledgements of a disconnected client.
    pub fn gone(&mut self, client: LinkId) {
        self.journal.gone(client);
    }
}

pub(crate) fn clear_clock_skew(rt: &mut Runtime) {
    rt.deadlines.stop(Deadline::Clocks);
    rt.event(NodeEvent::ClocksAgree);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hybrid_clock::Stamp;
    use crate::ids::Version;

    const FROM: PeerId = PeerId([7; 32]);
    const CLIENT: LinkId = LinkId(1);

    fn update(version: u64, deleted: bool) -> Arc<FileUpdate> {
        let update = FileUpdate::injected("f".parse().unwrap(), Version(version), Stamp(1), FROM);
        Arc::new(FileUpdate { deleted, ..update })
    }

    fn updates() -> Updates {
        Updates::new(Limits::default(), Duration::from_secs(2), Catalogue::default())
    }

    fn publish(updates: &mut Updates, update: &Arc<FileUpdate>, rt: &mut Runtime) -> UpdateOutcome {
        updates.merge(Incoming::unsigned(update, None), None, rt)
    }

    fn receive(updates: &mut Updates, update: &Arc<FileUpdate>, hops: Option<u16>, rt: &mut Runtime) -> UpdateOutcome {
        updates.merge(Incoming::unsigned(update, None), Some((FROM, hops)), rt)
    }

    /// Returns the file count from each `Applied` event.
    fn counts(rt: &mut Runtime) -> Vec<u32> {
        let count = |output| match output {
            Output::Event(NodeEvent::Applied { files, .. }) => Some(files),
            _ => None,
        };
        rt.outputs().into_iter().filter_map(count).collect()
    }

    #[test]
    fn update_is_applied_and_persisted_once() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(0), updates());
        assert_eq!(publish(&mut updates, &update(2, false), &mut rt), UpdateOutcome::Applied);
        assert!(matches!(rt.outputs().last(), Some(Output::Persist { seq: JournalSeq(1), .. })));
        assert_eq!(receive(&mut updates, &update(2, false), Some(3), &mut rt), UpdateOutcome::Known);
        assert_eq!(receive(&mut updates, &update(1, false), None, &mut rt), UpdateOutcome::Known);
        assert!(rt.outputs().iter().all(|output| !matches!(output, Output::Persist { .. })));
        assert_eq!(updates.applied(), 1);
    }

    #[test]
    fn deleted_files_are_not_counted() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(0), updates());
        for (version, deleted) in [(1, false), (2, true), (3, true), (4, false)] {
            publish(&mut updates, &update(version, deleted), &mut rt);
        }
        assert_eq!(counts(&mut rt), [1, 0, 0, 1]);
    }

    #[test]
    fn update_over_limit_is_rejected_and_reported() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(0), updates());
        let jump = update(Limits::default().version_step + 1, false);
        assert_eq!(receive(&mut updates, &jump, Some(1), &mut rt), UpdateOutcome::Refused(Refusal::VersionJump));
        assert!(matches!(rt.outputs().as_slice(), [Output::Event(NodeEvent::Rejected { .. })]));
        assert!(updates.catalogue().is_empty());
    }

    #[test]
    fn submission_is_acknowledged_once_persisted() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(1), updates());
        let outcome = publish(&mut updates, &update(1, false), &mut rt);
        updates.submitted(CLIENT, 5, outcome, &mut rt);
        assert_eq!(rt.sent(), []);
        updates.on_persisted(JournalSeq(1), &mut rt);
        assert_eq!(rt.sent(), [(CLIENT, PeerMessage::Accepted { request: 5 })]);
        updates.submitted(CLIENT, 6, UpdateOutcome::Known, &mut rt);
        assert_eq!(rt.sent(), [(CLIENT, PeerMessage::Accepted { request: 6 })]);
        let later = UpdateOutcome::Refused(Refusal::TooManyFiles);
        updates.submitted(CLIENT, 7, later, &mut rt);
        assert_eq!(
            rt.sent(),
            [(CLIENT, PeerMessage::Deferred { request: 7, reason: Refusal::TooManyFiles.to_string() })]
        );
    }
}
