//! Counts the changes that the server has acknowledged and delivered.

use serde::{Deserialize, Serialize};

use crate::wire::event::Event;
use crate::wire::file_view::FileView;
use crate::wire::overview::Overview;
use crate::wire::queue::ChangeKind;

/// Delivery counters for file changes since the server started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeliveryCounters {
    /// Number of changes acknowledged to clients.
    pub acknowledged: u64,
    /// Number of acknowledged changes that a peer has stored durably.
    pub delivered: u64,
    /// Number of undelivered changes to files that were evicted from the overview.
    pub beyond: u64,
    /// Number of duplicate updates that peers received and ignored.
    pub repeated: u64,
}

impl Overview {
    pub(super) fn count(&mut self, event: &Event) {
        let is_change = matches!(event, Event::FileStored { change, .. } if *change != ChangeKind::Shared);
        self.ledger.acknowledged += u64::from(is_change);
        self.ledger.delivered += u64::from(self.record_delivery(event));
        self.ledger.repeated += u64::from(matches!(event, Event::UpdateReceived { fresh: false, .. }));
    }

    /// Returns whether the event is the first delivery of a change acknowledged since startup, and updates the pending
    /// counts.
    fn record_delivery(&mut self, event: &Event) -> bool {
        // Another host's change may be forwarded before this host reads it in the change log.
        if let Event::FileStored { file, version, change, .. } = event {
            let is_early =
                |view: &FileView| view.version == *version && view.stored_ms.is_none() && view.forwarded_ms.is_some();
            return *change != ChangeKind::Shared && self.files.get(file).is_some_and(is_early);
        }
        let Event::FileForwarded { file, version, .. } = event else { return false };
        let Some(view) = self.files.get_mut(file) else {
            let was_evicted = self.ledger.beyond > 0;
            self.ledger.beyond -= u64::from(was_evicted);
            return was_evicted;
        };
        view.record_delivery(*version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{FileId, Version};
    use crate::wire::overview::tests::{feed, stored};

    #[test]
    fn each_delivery_is_counted_once() {
        let file = |name: &str| -> FileId { name.parse().unwrap() };
        let entry = ([127, 0, 0, 1], 9001).into();
        let forwarded = |name: &str, version| Event::FileForwarded {
            file: file(name),
            version: Version(version),
            entry,
            owner: None,
        };
        let mut overview = Overview::new(1, true);
        feed(
            &mut overview,
            [
                forwarded("old", 1),
                stored("a", 1),
                stored("a", 2),
                forwarded("a", 1),
                forwarded("a", 1),
                forwarded("a", 2),
            ],
        );
        feed(&mut overview, [forwarded("a", 2), forwarded("old", 1)]);
        assert_eq!((overview.ledger.acknowledged, overview.ledger.delivered), (2, 2));
        // Concurrent changes, reported out of order.
        feed(&mut overview, [stored("a", 4), stored("a", 3), forwarded("a", 3), forwarded("a", 4)]);
        assert_eq!((overview.ledger.acknowledged, overview.ledger.delivered), (4, 4));
        // Evicted files are still counted.
        feed(&mut overview, ["b", "c", "d"].map(|name| stored(name, 1)));
        assert_eq!(overview.recent(1).ledger.beyond + 1, 3);
        // A redacted overview counts only visible files.
        let mut part = overview.seen(|seen| *seen == file("d"));
        feed(&mut part, [forwarded("d", 1)]);
        assert_eq!((part.ledger.acknowledged, part.ledger.delivered), (1, 1));
        let mut page = overview.recent(1);
        for view in [&mut overview, &mut page] {
            feed(view, ["b", "c", "d"].map(|name| forwarded(name, 1)));
            assert_eq!((view.ledger.delivered, view.ledger.beyond), (7, 0));
        }
    }
}
