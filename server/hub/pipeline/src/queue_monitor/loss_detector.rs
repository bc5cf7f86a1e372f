//! Decides which undelivered changes are lost and when to republish them. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use shared::hybrid_clock::Stamp;
use shared::ids::{FileId, Version};
use tokio::time::Instant;

/// Times that one process republishes a version. Limits the duplicates of a change that peers always refuse.
pub(super) const MAX_ATTEMPTS: u32 = 5;
/// Growth of the delay between attempts.
const BACKOFF_FACTOR: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// A consumer other than this server's bridge probably took the change.
    Taken,
    /// No competing consumer explains the loss.
    Vanished,
}

/// The circumstances in which the queue was found empty.
#[derive(Debug, Clone, Copy)]
pub(super) struct EmptyQueue {
    /// A consumer may hold unacknowledged messages, which the queue depth omits.
    pub(super) has_consumers: bool,
    /// Whether the queue recently had a consumer besides this server's bridge.
    pub(super) is_shared: bool,
    /// Whether the server would learn of a delivery. If not, a change is republished once and not reported as lost.
    pub(super) is_observable: bool,
}

#[derive(Debug)]
pub(super) struct LossDetector {
    short_timeout: Duration,
    long_timeout: Duration,
    undelivered: BTreeMap<FileId, Undelivered>,
}

#[derive(Debug)]
struct Undelivered {
    version: Version,
    /// An upgrade can give an existing version a later stamp.
    stamp: Stamp,
    /// When the change was first found in neither the outbox nor the queue, since it was last published.
    missing_since: Option<Instant>,
    attempts: u32,
    lost: Option<Cause>,
}

impl Undelivered {
    fn is_exhausted(&self, is_observable: bool) -> bool {
        self.attempts >= if is_observable { MAX_ATTEMPTS } else { 1 }
    }
}

impl LossDetector {
    /// A change is lost once it has been missing for `long_timeout`, or for `short_timeout` if the queue is shared or
    /// has no consumer.
    pub(super) fn new(short_timeout: Duration, long_timeout: Duration) -> Self {
        Self { short_timeout, long_timeout, undelivered: BTreeMap::new() }
    }

    pub(super) fn tracked(&self) -> usize {
        self.undelivered.len()
    }

    /// Counts the changes that have attempts left.
    pub(super) fn pending(&self, is_observable: bool) -> usize {
        self.undelivered.values().filter(|change| !change.is_exhausted(is_observable)).count()
    }

    /// Evicts changes that have no attempts left while more than `limit` are tracked.
    pub(super) fn evict_exhausted(&mut self, limit: usize, is_observable: bool) {
        let mut excess = self.tracked().saturating_sub(limit);
        self.undelivered.retain(|_, change| {
            let is_evicted = excess > 0 && change.is_exhausted(is_observable);
            excess -= usize::from(is_evicted);
            !is_evicted
        });
    }

    /// Tracks a change, replacing any earlier version of the file.
    pub(super) fn track(&mut self, file: FileId, version: Version, stamp: Stamp) {
        if self.undelivered.get(&file).is_none_or(|change| (change.version, change.stamp) < (version, stamp)) {
            self.undelivered.insert(file, Undelivered { version, stamp, missing_since: None, attempts: 0, lost: None });
        }
    }

    /// Records that a peer has `version` of `file`.
    pub(super) fn delivered(&mut self, file: &FileId, version: Version, stamp: Stamp) {
        if self.undelivered.get(file).is_some_and(|change| (change.version, change.stamp) <= (version, stamp)) {
            self.undelivered.remove(file);
        }
    }

    pub(super) fn forget_if(&mut self, is_delivered: impl Fn(&FileId, Version, Stamp) -> bool) {
        self.undelivered.retain(|file, change| !is_delivered(file, change.version, change.stamp));
    }

    /// Marks overdue changes as lost and returns those to republish.
    pub(super) fn due(
        &mut self,
        queue: EmptyQueue,
        is_in_outbox: impl Fn(&FileId) -> bool,
        now: Instant,
    ) -> Vec<FileId> {
        let mut due = Vec::new();
        for (file, change) in &mut self.undelivered {
            if is_in_outbox(file) || (!queue.is_observable && change.attempts > 0) {
                change.missing_since = None;
                continue;
            }
            let timeout = match change.attempts.checked_sub(1) {
                Some(retries) => self.long_timeout.saturating_mul(BACKOFF_FACTOR.saturating_pow(retries)),
                None if queue.is_shared || !queue.has_consumers => self.short_timeout,
                None => self.long_timeout,
            };
            if now.duration_since(*change.missing_since.get_or_insert(now)) < timeout {
                continue;
            }
            if queue.is_observable {
                change.lost = Some(if queue.is_shared { Cause::Taken } else { Cause::Vanished });
            }
            if change.attempts < MAX_ATTEMPTS {
                due.push(file.clone());
            }
        }
        due
    }

    pub(super) fn republished(&mut self, files: &[FileId]) {
        for file in files {
            if let Some(change) = self.undelivered.get_mut(file) {
                change.attempts += 1;
                change.missing_since = None;
            }
        }
    }

    /// Counts the changes that were lost and have not arrived since.
    pub(super) fn lost(&self, cause: Cause) -> usize {
        self.undelivered.values().filter(|change| change.lost == Some(cause)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONSUMED: EmptyQueue = EmptyQueue { has_consumers: true, is_shared: false, is_observable: true };

    fn file() -> FileId {
        "f".parse().unwrap()
    }

    /// Checks one undelivered change every second for a day. Returns the seconds at which it was republished.
    fn simulate(queue: EmptyQueue, is_in_outbox: bool) -> (Vec<u64>, LossDetector) {
        let mut detector = LossDetector::new(Duration::from_secs(5), Duration::from_mins(1));
        let start = Instant::now();
        let is_republished = |second: &u64| {
            // A rescan must not reset the attempts.
            detector.track(file(), Version(2), Stamp(7));
            let due = detector.due(queue, |_| is_in_outbox, start + Duration::from_secs(*second));
            detector.republished(&due);
            !due.is_empty()
        };
        ((0..86_400).filter(is_republished).collect(), detector)
    }

    #[test]
    fn attempts_back_off_and_end() {
        let (seconds, detector) = simulate(CONSUMED, false);
        assert_eq!(seconds, [60, 121, 362, 1323, 5164]);
        assert_eq!(detector.lost(Cause::Vanished), 1);
    }

    #[test]
    fn loss_is_detected_sooner_on_a_shared_or_unconsumed_queue() {
        let (seconds, detector) = simulate(EmptyQueue { is_shared: true, ..CONSUMED }, false);
        assert_eq!((seconds[0], detector.lost(Cause::Taken), detector.lost(Cause::Vanished)), (5, 1, 0));
        assert_eq!(simulate(EmptyQueue { has_consumers: false, ..CONSUMED }, false).0[..2], [5, 66]);
    }

    #[test]
    fn change_in_the_outbox_is_not_lost() {
        let (seconds, detector) = simulate(CONSUMED, true);
        assert_eq!((seconds.len(), detector.lost(Cause::Vanished)), (0, 0));
    }

    #[test]
    fn unobservable_change_is_republished_once_without_an_alarm() {
        let (seconds, detector) = simulate(EmptyQueue { is_observable: false, ..CONSUMED }, false);
        assert_eq!((seconds, detector.lost(Cause::Vanished)), (vec![60], 0));
    }

    #[test]
    fn exhausted_change_is_evicted_only_for_a_newer_one() {
        for is_observable in [false, true] {
            let (_, mut detector) = simulate(EmptyQueue { is_observable, ..CONSUMED }, false);
            detector.evict_exhausted(1, is_observable);
            assert_eq!((detector.tracked(), detector.pending(is_observable)), (1, 0));
            detector.track("a".parse().unwrap(), Version(1), Stamp(8));
            detector.evict_exhausted(1, is_observable);
            assert_eq!((detector.tracked(), detector.pending(is_observable)), (1, 1));
        }
    }

    #[test]
    fn older_version_or_stamp_is_not_a_delivery() {
        let (_, mut detector) = simulate(CONSUMED, false);
        detector.delivered(&file(), Version(1), Stamp(8));
        detector.delivered(&file(), Version(2), Stamp(6));
        assert_eq!(detector.tracked(), 1);
        detector.delivered(&file(), Version(2), Stamp(7));
        assert_eq!(detector.tracked(), 0);
    }
}
