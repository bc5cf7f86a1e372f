//! The queue of transfers that have not started.

use std::collections::BTreeSet;

use crate::ids::ManifestHash;
use crate::time::Instant;

/// Every nth transfer started is the oldest instead of the smallest, to prevent starvation. Not tuned.
const OLDEST_OF: u64 = 8;

/// Transfers waiting to start.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Ordered by missing bytes.
    by_rest: BTreeSet<(u64, ManifestHash)>,
    /// Ordered by arrival.
    by_age: BTreeSet<(u64, ManifestHash)>,
    /// Transfers deferred for lack of a source, ordered by retry time.
    rested_at: BTreeSet<(Instant, ManifestHash)>,
    came: u64,
    pub(super) begun: u64,
}

/// The keys needed to remove a transfer from the queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ticket {
    rest_bytes: u64,
    number: u64,
    /// Retry time, if the transfer is deferred.
    rested_at: Option<Instant>,
}

impl Waiting {
    pub(super) fn add(&mut self, name: ManifestHash, rest_bytes: u64) -> Ticket {
        self.came += 1;
        self.by_rest.insert((rest_bytes, name));
        self.by_age.insert((self.came, name));
        Ticket { rest_bytes, number: self.came, rested_at: None }
    }

    /// Defers a transfer that had no source.
    pub(super) fn rest(&mut self, name: ManifestHash, until: Instant) -> Ticket {
        self.rested_at.insert((until, name));
        Ticket { rested_at: Some(until), ..Ticket::default() }
    }

    /// Removes and returns a deferred transfer whose retry time has passed.
    pub(super) fn rested(&mut self, now: Instant) -> Option<ManifestHash> {
        self.rested_at.first().filter(|(at, _)| *at <= now).copied().map(|first| {
            self.rested_at.remove(&first);
            first.1
        })
    }

    /// Returns the earliest retry time of a deferred transfer.
    pub(super) fn next_rested(&self) -> Option<Instant> {
        self.rested_at.first().map(|(at, _)| *at)
    }

    pub(super) fn remove(&mut self, name: ManifestHash, ticket: Ticket) {
        self.by_rest.remove(&(ticket.rest_bytes, name));
        self.by_age.remove(&(ticket.number, name));
        if let Some(at) = ticket.rested_at {
            self.rested_at.remove(&(at, name));
        }
    }

    /// Returns the next transfer to start.
    pub(super) fn next(&self) -> Option<ManifestHash> {
        let first = if self.begun % OLDEST_OF == OLDEST_OF - 1 { self.by_age.first() } else { self.by_rest.first() };
        first.map(|(_, name)| *name)
    }

    /// Returns the transfer with the fewest missing bytes.
    pub(super) fn smallest(&self) -> Option<ManifestHash> {
        self.by_rest.first().map(|(_, name)| *name)
    }
}
