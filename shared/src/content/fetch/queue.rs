//! The queue of transfers that have not started.

use std::collections::BTreeSet;

use crate::ids::ManifestHash;
use crate::time::Instant;

/// Of so many that begin, one is the one that has waited longest; the others are the smallest. A guess.
const OLDEST_OF: u64 = 8;

/// Contents that haven't begun.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// By the bytes that are missing.
    by_rest: BTreeSet<(u64, ManifestHash)>,
    /// By when they came.
    by_age: BTreeSet<(u64, ManifestHash)>,
    /// Those that had their turn and no source: when they have the next.
    rested_at: BTreeSet<(Instant, ManifestHash)>,
    came: u64,
    pub(super) begun: u64,
}

/// The place of one that waits.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ticket {
    rest_bytes: u64,
    number: u64,
    /// When it has rested, if it rests.
    rested_at: Option<Instant>,
}

impl Waiting {
    pub(super) fn add(&mut self, name: ManifestHash, rest_bytes: u64) -> Ticket {
        self.came += 1;
        self.by_rest.insert((rest_bytes, name));
        self.by_age.insert((self.came, name));
        Ticket { rest_bytes, number: self.came, rested_at: None }
    }

    /// One that had no source waits until that time before it waits with the others.
    pub(super) fn rest(&mut self, name: ManifestHash, until: Instant) -> Ticket {
        self.rested_at.insert((until, name));
        Ticket { rested_at: Some(until), ..Ticket::default() }
    }

    /// One that has rested by now.
    pub(super) fn rested(&mut self, now: Instant) -> Option<ManifestHash> {
        self.rested_at.first().filter(|(at, _)| *at <= now).copied().map(|first| {
            self.rested_at.remove(&first);
            first.1
        })
    }

    /// When the next one has rested.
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

    /// The next one to begin.
    pub(super) fn next(&self) -> Option<ManifestHash> {
        let first = if self.begun % OLDEST_OF == OLDEST_OF - 1 { self.by_age.first() } else { self.by_rest.first() };
        first.map(|(_, name)| *name)
    }

    /// The smallest one.
    pub(super) fn smallest(&self) -> Option<ManifestHash> {
        self.by_rest.first().map(|(_, name)| *name)
    }
}
