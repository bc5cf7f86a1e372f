//! Tracks which updates are on disk and which clients await an acknowledgement.

use std::collections::BTreeMap;

use crate::gossip::io::{JournalSeq, LinkId};

/// Assigns sequence numbers to writes and holds client acknowledgements until the writes are durable.
#[derive(Debug, Default)]
pub struct Journal {
    last_issued: JournalSeq,
    last_durable: JournalSeq,
    /// Request IDs to acknowledge, keyed by the write they wait for and the client's link.
    awaiting_durability: BTreeMap<(JournalSeq, LinkId), Vec<u64>>,
}

impl Journal {
    /// Allocates the sequence number of the next write.
    pub(crate) fn next_seq(&mut self) -> JournalSeq {
        self.last_issued = JournalSeq(self.last_issued.0 + 1);
        self.last_issued
    }

    /// Returns true if all writes so far are on disk. Otherwise queues the client's request until they are.
    pub(crate) fn await_disk(&mut self, client: LinkId, request: u64) -> bool {
        let stored = self.last_durable >= self.last_issued;
        if !stored {
            self.awaiting_durability.entry((self.last_issued, client)).or_default().push(request);
        }
        stored
    }

    /// Marks writes up to `seq` as durable and returns one client's requests that can now be acknowledged. Call
    /// repeatedly until it returns `None`.
    pub(crate) fn poll_persisted(&mut self, seq: JournalSeq) -> Option<(LinkId, Vec<u64>)> {
        self.last_durable = self.last_durable.max(seq);
        let first = self.awaiting_durability.first_entry().filter(|first| first.key().0 <= seq)?;
        let ((_, client), requests) = first.remove_entry();
        Some((client, requests))
    }

    /// Drops the pending requests of a disconnected client.
    pub fn gone(&mut self, client: LinkId) {
        self.awaiting_durability.retain(|(_, waiting), _| *waiting != client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: LinkId = LinkId(1);
    const OTHER: LinkId = LinkId(2);

    #[test]
    fn acknowledgement_waits_for_all_earlier_writes() {
        let mut journal = Journal::default();
        assert!(journal.await_disk(ONE, 7), "no write is pending");
        journal.next_seq();
        assert!(!journal.await_disk(ONE, 8));
        let second = journal.next_seq();
        assert!(!journal.await_disk(OTHER, 9) && !journal.await_disk(OTHER, 10));
        assert_eq!(journal.poll_persisted(JournalSeq(1)), Some((ONE, vec![8])));
        assert_eq!(journal.poll_persisted(JournalSeq(1)), None);
        assert_eq!(journal.poll_persisted(second), Some((OTHER, vec![9, 10])));
        assert!(journal.await_disk(ONE, 11));
    }

    #[test]
    fn disconnected_client_is_not_acknowledged() {
        let mut journal = Journal::default();
        let seq = journal.next_seq();
        journal.await_disk(ONE, 1);
        journal.await_disk(OTHER, 2);
        journal.gone(ONE);
        assert_eq!(journal.poll_persisted(seq), Some((OTHER, vec![2])));
        assert_eq!(journal.poll_persisted(seq), None);
    }
}
