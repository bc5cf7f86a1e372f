//! Counts changes that RabbitMQ confirmed but that never reached the local bridge or a local peer.

use std::collections::BTreeMap;
use std::time::Duration;

use shared::ids::{FileId, Version};
use shared::wire::event::PartState;
use shared::wire::overview::Overview;

/// Counts of lost changes by probable cause.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LostChanges {
    /// Changes probably taken from the queue by a consumer other than this server's bridge.
    pub(super) taken: usize,
    /// Changes that left the queue without reaching a peer, with no competing consumer known to explain the loss.
    pub(super) vanished: usize,
}

#[derive(Debug)]
pub(super) struct LossDetector {
    taken_after_ms: u64,
    vanished_after_ms: u64,
    started_ms: u64,
    /// Versions published by earlier runs that no local peer is known to have.
    inherited: BTreeMap<FileId, Version>,
    /// When a consumer other than this server's bridge was last seen on the queue.
    shared_ms: Option<u64>,
}

impl LossDetector {
    /// A change counts as lost once `vanished_after` has passed since its confirmation, or `taken_after` if another
    /// consumer shared the queue.
    pub(super) fn new(taken_after: Duration, vanished_after: Duration, now_ms: u64) -> Self {
        Self {
            taken_after_ms: millis(taken_after),
            vanished_after_ms: millis(vanished_after),
            started_ms: now_ms,
            inherited: BTreeMap::new(),
            shared_ms: None,
        }
    }

    /// Sets the file versions that the broker presumably confirmed before this process started.
    pub(super) fn inherit(&mut self, versions: Vec<(FileId, Version)>) {
        self.inherited = versions.into_iter().collect();
    }

    /// Records that the queue has a consumer other than this server's bridge.
    pub(super) fn saw_others(&mut self, now_ms: u64) {
        self.shared_ms = Some(now_ms);
    }

    /// Returns whether another consumer was seen recently enough to explain new losses.
    pub(super) fn has_seen_others(&self, now_ms: u64) -> bool {
        self.shared_ms.is_some_and(|shared_ms| now_ms.saturating_sub(shared_ms) <= self.vanished_after_ms)
    }

    /// Counts the lost changes. Valid only while the queue is empty.
    pub(super) fn missing(&mut self, overview: &Overview, now_ms: u64) -> LostChanges {
        let (mut missing, is_older) =
            (LostChanges::default(), |at_ms: u64, by_ms| now_ms.saturating_sub(at_ms) > by_ms);
        for at_ms in unforwarded(overview) {
            if self.shared_ms.is_some_and(|shared_ms| at_ms <= shared_ms) {
                missing.taken += usize::from(is_older(at_ms, self.taken_after_ms));
            } else {
                missing.vanished += usize::from(is_older(at_ms, self.vanished_after_ms));
            }
        }
        self.inherited.retain(|file, version| !is_accounted_for(overview, file, *version));
        if is_older(self.started_ms, self.vanished_after_ms) {
            missing.vanished += self.inherited.len();
        }
        missing
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns whether this process can observe forwarding, through its own bridge or its peers.
pub(super) fn can_observe_forwarding(overview: &Overview) -> bool {
    match &overview.bridge {
        Some(state) => *state == PartState::Up,
        None => overview.running() > 0,
    }
}

/// Yields the confirmation time of each latest version that was neither forwarded nor received by a local peer.
fn unforwarded(overview: &Overview) -> impl Iterator<Item = u64> {
    let views = overview.files.values().filter(|view| view.forwarded_ms.is_none());
    let views = views.filter(|view| view.holders.values().all(|holding| holding.version < view.version));
    views.filter_map(|view| view.published_ms)
}

/// Returns whether an earlier run's version has reached a peer or the bridge, or this run now tracks the file.
fn is_accounted_for(overview: &Overview, file: &FileId, version: Version) -> bool {
    overview.files.get(file).is_some_and(|view| {
        let is_known = view.holders.values().any(|holding| holding.version >= version);
        is_known || view.stored_ms.is_some() || view.published_ms.is_some() || view.forwarded_ms.is_some()
    })
}

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;
    use shared::wire::event::{Entry, Event};

    use super::*;

    const TIMEOUT_MS: u64 = 10;
    const LATER_MS: u64 = 1000;

    fn new_detector() -> LossDetector {
        LossDetector::new(Duration::ZERO, Duration::from_millis(TIMEOUT_MS), 0)
    }

    fn emit(overview: &mut Overview, at_ms: u64, event: Event) {
        overview.apply(Entry { seq: overview.seq + 1, at_ms, event });
    }

    fn published(file: &str) -> Event {
        Event::FilePublished { file: file.parse().unwrap(), version: Version::FIRST, owner: None }
    }

    fn forwarded(file: &str) -> Event {
        let entry = ([127, 0, 0, 1], 9001).into();
        Event::FileForwarded { file: file.parse().unwrap(), version: Version::FIRST, entry, owner: None }
    }

    fn applied(file: &str) -> Event {
        Event::UpdateApplied {
            peer: PeerId([1; 32]),
            file: file.parse().unwrap(),
            version: Version::FIRST,
            deleted: false,
            files: 1,
            owner: None,
        }
    }

    #[test]
    fn unforwarded_change_is_lost_after_timeout() {
        let (mut overview, mut detector) = (Overview::new(10, true), new_detector());
        emit(&mut overview, 1, published("f"));
        emit(&mut overview, 2, published("g"));
        emit(&mut overview, 3, forwarded("g"));
        assert_eq!(
            detector.missing(&overview, TIMEOUT_MS),
            LostChanges::default(),
            "the change may still be in flight"
        );
        assert_eq!(detector.missing(&overview, LATER_MS), LostChanges { taken: 0, vanished: 1 });
        emit(&mut overview, 4, forwarded("f"));
        assert_eq!(detector.missing(&overview, LATER_MS), LostChanges::default());
    }

    #[test]
    fn loss_is_detected_sooner_on_a_shared_queue() {
        let (mut overview, mut detector) = (Overview::new(10, true), new_detector());
        emit(&mut overview, 1, published("f"));
        detector.saw_others(2);
        assert_eq!(detector.missing(&overview, 3), LostChanges { taken: 1, vanished: 0 });
        // Published after the other consumer was last seen.
        emit(&mut overview, 4, published("g"));
        assert_eq!(detector.missing(&overview, LATER_MS), LostChanges { taken: 1, vanished: 1 });
        emit(&mut overview, 5, applied("f"));
        emit(&mut overview, 6, applied("g"));
        assert_eq!(detector.missing(&overview, LATER_MS), LostChanges::default(), "late arrivals are not lost");
    }

    #[test]
    fn change_from_earlier_run_is_lost_if_no_peer_has_it() {
        let (mut overview, mut detector) = (Overview::new(10, true), new_detector());
        detector.inherit(["f", "g", "h"].map(|file| (file.parse().unwrap(), Version::FIRST)).into());
        emit(&mut overview, 1, applied("g"));
        assert_eq!(
            detector.missing(&overview, TIMEOUT_MS),
            LostChanges::default(),
            "the changes may still be in flight"
        );
        assert_eq!(detector.missing(&overview, LATER_MS), LostChanges { taken: 0, vanished: 2 });
        // Published again.
        emit(&mut overview, LATER_MS, published("f"));
        assert_eq!(detector.missing(&overview, LATER_MS), LostChanges { taken: 0, vanished: 1 });
        emit(&mut overview, LATER_MS, forwarded("f"));
        emit(&mut overview, LATER_MS, applied("h"));
        assert_eq!(detector.missing(&overview, 2 * LATER_MS), LostChanges::default());
    }

    #[test]
    fn forwarding_is_observed_through_local_bridge_or_peers() {
        let (mut overview, mut detector) = (Overview::new(10, false), new_detector());
        assert!(!can_observe_forwarding(&overview), "there is no local bridge or peer");
        let (peer, addr) = (PeerId([1; 32]), ([127, 0, 0, 1], 9001).into());
        emit(&mut overview, 1, Event::PeerStarted { peer, addr, files: 0 });
        assert!(can_observe_forwarding(&overview));
        emit(&mut overview, 1, published("f"));
        assert_eq!(detector.missing(&overview, LATER_MS).vanished, 1);
        emit(&mut overview, 1, applied("f"));
        assert_eq!(detector.missing(&overview, LATER_MS).vanished, 0, "a local peer has the change");
        emit(&mut overview, 1, Event::Bridge { state: PartState::Down { reason: "no broker".to_owned() } });
        assert!(!can_observe_forwarding(&overview), "forwarding is not observable while the local bridge is down");
    }
}
