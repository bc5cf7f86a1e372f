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
use crate::gossip::runtime::{Runtime, millis};
use crate::gossip::stats::count;
use crate::gossip::updates::journal::Journal;
use crate::ids::PeerId;
use crate::wire::peer::{Key, PeerMessage};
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOutcome {
    /// The update was new and should be propagated.
    Applied,
    /// The catalogue already has this update or a newer one.
    Known,
    /// The update was rejected, and [`NodeEvent::Rejected`] was emitted.
    Refused(Refusal),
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
        }
    }

    pub fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Returns the number of files, excluding deleted ones.
    pub fn files(&self) -> u32 {
        self.files
    }

    /// Returns the number of updates applied since the node started.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the numbers of new and of already known updates received from neighbours.
    pub fn received(&self) -> (u64, u64) {
        self.received
    }

    /// Returns the number of rejected updates by [`Refusal::name`].
    pub fn rejected(&self) -> &BTreeMap<&'static str, u64> {
        &self.rejected
    }

    /// Validates and applies an update from this node, a client or a legacy peer.
    pub fn publish(&mut self, update: &Arc<FileUpdate>, rt: &mut Runtime) -> UpdateOutcome {
        let key = update.key();
        let known = self.catalogue.get(key);
        if known.is_some_and(|known| !update.replaces(known)) {
            return UpdateOutcome::Known;
        }
        if let Err(refusal) = self.check(update, known) {
            return self.reject(update, refusal, rt);
        }
        let existed = known.is_some_and(|known| !known.deleted);
        self.apply(key, update, existed, rt);
        UpdateOutcome::Applied
    }

    /// Validates and applies an update from a neighbour. `hops` is `None` if anti-entropy fetched it.
    pub fn receive(
        &mut self,
        from: PeerId,
        update: &Arc<FileUpdate>,
        hops: Option<u16>,
        rt: &mut Runtime,
    ) -> UpdateOutcome {
        let key = update.key();
        let present = self.catalogue.get(key);
        let known = present.is_some_and(|present| !update.replaces(present));
        if !known && let Err(refusal) = self.check(update, present) {
            return self.reject(update, refusal, rt);
        }
        let existed = present.is_some_and(|present| !present.deleted);
        // A fetched page may repeat updates that arrived in the meantime. Report only the new ones.
        if !known || hops.is_some() {
            let count = if known { &mut self.received.1 } else { &mut self.received.0 };
            *count += 1;
            rt.event(NodeEvent::Received { from, update: update.clone(), hops, fresh: !known });
        }
        if known {
            return UpdateOutcome::Known;
        }
        self.apply(key, update, existed, rt);
        UpdateOutcome::Applied
    }

    pub fn reject(&mut self, update: &FileUpdate, refusal: Refusal, rt: &mut Runtime) -> UpdateOutcome {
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
        if update.version.0 > known.map_or(0, |known| known.version.0).saturating_add(self.limits.version_step) {
            return Err(Refusal::VersionJump);
        }
        if known.is_none() && self.catalogue.len() >= self.limits.files {
            return Err(Refusal::TooManyFiles);
        }
        Ok(())
    }

    /// Whether `wall_ms` (Unix milliseconds) is further ahead of the local clock than the allowed skew.
    pub fn is_future(&self, wall_ms: u64, rt: &Runtime) -> bool {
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
    pub fn is_settled(&self, update: &FileUpdate, rt: &Runtime) -> bool {
        update.stamp.wall_ms().saturating_add(millis(self.settled_after)) < rt.wall_ms()
    }

    /// Stores an update in the catalogue and asks the driver to persist it. `existed` is true if the file was known
    /// and not deleted.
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
        rt.push(Output::Persist { seq: self.journal.next_seq(), update: update.clone() });
    }

    /// Responds to a client's `Submit`. Rejections are sent immediately; `Accepted` waits until the update is on disk.
    pub fn submitted(&mut self, client: LinkId, request: u64, outcome: UpdateOutcome, rt: &mut Runtime) {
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
    pub fn on_persisted(&mut self, seq: JournalSeq, rt: &mut Runtime) {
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

pub fn clear_clock_skew(rt: &mut Runtime) {
    rt.deadlines.stop(Deadline::Clocks);
    rt.event(NodeEvent::ClocksAgree);
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{UpdateOutcome as Taken, clear_clock_skew as clocks_agree};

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
        assert_eq!(updates.publish(&update(2, false), &mut rt), UpdateOutcome::Applied);
        assert!(matches!(rt.outputs().last(), Some(Output::Persist { seq: JournalSeq(1), .. })));
        assert_eq!(updates.receive(FROM, &update(2, false), Some(3), &mut rt), UpdateOutcome::Known);
        assert_eq!(updates.receive(FROM, &update(1, false), None, &mut rt), UpdateOutcome::Known);
        assert!(rt.outputs().iter().all(|output| !matches!(output, Output::Persist { .. })));
        assert_eq!(updates.applied(), 1);
    }

    #[test]
    fn deleted_files_are_not_counted() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(0), updates());
        for (version, deleted) in [(1, false), (2, true), (3, true), (4, false)] {
            updates.publish(&update(version, deleted), &mut rt);
        }
        assert_eq!(counts(&mut rt), [1, 0, 0, 1]);
    }

    #[test]
    fn update_over_limit_is_rejected_and_reported() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(0), updates());
        let jump = update(Limits::default().version_step + 1, false);
        assert_eq!(updates.receive(FROM, &jump, Some(1), &mut rt), UpdateOutcome::Refused(Refusal::VersionJump));
        assert!(matches!(rt.outputs().as_slice(), [Output::Event(NodeEvent::Rejected { .. })]));
        assert!(updates.catalogue().is_empty());
    }

    #[test]
    fn submission_is_acknowledged_once_persisted() {
        let (mut rt, mut updates) = (Runtime::with_neighbours(1), updates());
        let outcome = updates.publish(&update(1, false), &mut rt);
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
