//! The queue of transfers that have not started.

use std::collections::BTreeSet;

use crate::ids::ManifestHash;
use crate::time::Instant;

/// Every nth transfer started is the oldest instead of the smallest, to prevent starvation. Not tuned.
const OLDEST_EVERY: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct TransferQueue {
    /// Queued transfers, ordered by the number of bytes left to download.
    by_size: BTreeSet<(u64, ManifestHash)>,
    by_age: BTreeSet<(u64, ManifestHash)>,
    /// Transfers deferred for lack of a source, ordered by retry time.
    retry_at: BTreeSet<(Instant, ManifestHash)>,
    enqueued: u64,
    pub(super) started: u64,
}

/// The keys needed to remove a transfer from the queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ticket {
    missing_bytes: u64,
    number: u64,
    /// Retry time, if the transfer is deferred.
    retry_at: Option<Instant>,
}

impl TransferQueue {
    pub(super) fn add(&mut self, name: ManifestHash, missing_bytes: u64) -> Ticket {
        self.enqueued += 1;
        self.by_size.insert((missing_bytes, name));
        self.by_age.insert((self.enqueued, name));
        Ticket { missing_bytes, number: self.enqueued, retry_at: None }
    }

    /// Changes the size of a transfer if it is queued, keeping its age.
    pub(super) fn resize(&mut self, name: ManifestHash, ticket: Ticket, missing_bytes: u64) -> Ticket {
        if self.by_size.remove(&(ticket.missing_bytes, name)) {
            self.by_size.insert((missing_bytes, name));
        }
        Ticket { missing_bytes, ..ticket }
    }

    /// Defers a transfer that had no source.
    pub(super) fn defer(&mut self, name: ManifestHash, until: Instant) -> Ticket {
        self.retry_at.insert((until, name));
        Ticket { retry_at: Some(until), ..Ticket::default() }
    }

    /// Removes and returns a deferred transfer whose retry time has passed.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<ManifestHash> {
        self.retry_at.first().filter(|(at, _)| *at <= now).copied().map(|first| {
            self.retry_at.remove(&first);
            first.1
        })
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.retry_at.first().map(|(at, _)| *at)
    }

    pub(super) fn remove(&mut self, name: ManifestHash, ticket: Ticket) {
        self.by_size.remove(&(ticket.missing_bytes, name));
        self.by_age.remove(&(ticket.number, name));
        if let Some(at) = ticket.retry_at {
            self.retry_at.remove(&(at, name));
        }
    }

    /// Returns the next transfer to start.
    pub(super) fn next(&self) -> Option<ManifestHash> {
        let first =
            if self.started % OLDEST_EVERY == OLDEST_EVERY - 1 { self.by_age.first() } else { self.by_size.first() };
        first.map(|(_, name)| *name)
    }

    pub(super) fn smallest(&self) -> Option<ManifestHash> {
        self.by_size.first().map(|(_, name)| *name)
    }
}
