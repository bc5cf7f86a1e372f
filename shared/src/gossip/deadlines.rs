//! A node's timer table, modelled on quinn-proto's `connection/timer.rs`. Expired timers fire in the declaration order
//! of [`Deadline`].

use crate::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deadline {
    /// Timer for the links' heartbeats, handshake timeouts and deferred reconciliations.
    Links,
    /// Timer for a node on standby to check whether the older peer with its ID is still alive.
    Return,
    /// Timer for dialling peers to fill the active view.
    Seek,
    /// Timer for probing a peer outside the active view, to heal partitions.
    Probe,
    /// Timer for starting a passive view shuffle.
    Shuffle,
    /// Timer for reporting that the node has no neighbours.
    Alone,
    /// Timer for clearing the clock skew warning.
    Clocks,
    /// Timer for clearing the duplicate identity warning.
    Twin,
    /// Timer for publishing this node's census record and expiring those of other peers.
    Record,
    /// Timer for dialling legacy peers or sending them pending state.
    Originals,
    /// Timer for sending due Plumtree announcements, grafts and beacons.
    Tree,
}

impl Deadline {
    /// Whether this timer still wakes a node that is leaving the overlay.
    fn wakes_leaving_node(self) -> bool {
        match self {
            Self::Links | Self::Return | Self::Shuffle | Self::Record | Self::Tree => true,
            Self::Seek | Self::Probe | Self::Alone | Self::Clocks | Self::Twin | Self::Originals => false,
        }
    }
}

/// The expiry time of each of a node's timers. `None` means stopped.
#[derive(Debug, Default)]
pub struct Deadlines {
    links: Option<Instant>,
    rejoin: Option<Instant>,
    seek: Option<Instant>,
    probe: Option<Instant>,
    shuffle: Option<Instant>,
    alone: Option<Instant>,
    clocks: Option<Instant>,
    duplicate_identity: Option<Instant>,
    record: Option<Instant>,
    legacy_peers: Option<Instant>,
    tree: Option<Instant>,
}

impl Deadlines {
    /// Sets a timer, replacing its previous expiry time.
    pub(crate) fn set(&mut self, deadline: Deadline, at: Instant) {
        self.put(deadline, Some(at));
    }

    /// Sets a timer, or stops it if `at` is `None`.
    pub(crate) fn put(&mut self, deadline: Deadline, at: Option<Instant>) {
        *self.slot(deadline) = at;
    }

    /// Sets a timer to `at` unless it already expires earlier.
    pub(crate) fn hasten(&mut self, deadline: Deadline, at: Instant) {
        let planned = self.slot(deadline);
        *planned = Some(planned.map_or(at, |planned| planned.min(at)));
    }

    pub(crate) fn stop(&mut self, deadline: Deadline) {
        self.put(deadline, None);
    }

    /// Whether a timer is pending or has expired.
    pub(crate) fn is_set(&self, deadline: Deadline) -> bool {
        self.all().iter().any(|(other, at)| *other == deadline && at.is_some())
    }

    pub(crate) fn is_due(&self, deadline: Deadline, now: Instant) -> bool {
        self.all().iter().any(|(other, at)| *other == deadline && at.is_some_and(|at| at <= now))
    }

    /// Returns the first expired timer that follows `previous` in declaration order.
    pub(crate) fn due_after(&self, previous: Option<Deadline>, now: Instant) -> Option<Deadline> {
        let follows = |deadline: Deadline| previous.is_none_or(|previous| deadline > previous);
        let due = |(deadline, at): &(Deadline, Option<Instant>)| at.is_some_and(|at| at <= now) && follows(*deadline);
        self.all().into_iter().find(due).map(|(deadline, _)| deadline)
    }

    /// Returns the earliest expiry time. If `leaving`, ignores the timers that a leaving node does not need.
    pub fn next(&self, leaving: bool) -> Option<Instant> {
        let applies = |deadline: Deadline| !leaving || deadline.wakes_leaving_node();
        self.all().into_iter().filter(|(deadline, _)| applies(*deadline)).filter_map(|(_, at)| at).min()
    }

    fn slot(&mut self, deadline: Deadline) -> &mut Option<Instant> {
        match deadline {
            Deadline::Links => &mut self.links,
            Deadline::Return => &mut self.rejoin,
            Deadline::Seek => &mut self.seek,
            Deadline::Probe => &mut self.probe,
            Deadline::Shuffle => &mut self.shuffle,
            Deadline::Alone => &mut self.alone,
            Deadline::Clocks => &mut self.clocks,
            Deadline::Twin => &mut self.duplicate_identity,
            Deadline::Record => &mut self.record,
            Deadline::Originals => &mut self.legacy_peers,
            Deadline::Tree => &mut self.tree,
        }
    }

    /// Returns all timers in declaration order.
    fn all(&self) -> [(Deadline, Option<Instant>); 11] {
        let Self { links, rejoin, seek, probe, shuffle, alone, clocks, duplicate_identity, record, legacy_peers, tree } =
            *self;
        [
            (Deadline::Links, links),
            (Deadline::Return, rejoin),
            (Deadline::Seek, seek),
            (Deadline::Probe, probe),
            (Deadline::Shuffle, shuffle),
            (Deadline::Alone, alone),
            (Deadline::Clocks, clocks),
            (Deadline::Twin, duplicate_identity),
            (Deadline::Record, record),
            (Deadline::Originals, legacy_peers),
            (Deadline::Tree, tree),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    #[test]
    fn expired_timers_fire_once_in_order() {
        let mut deadlines = Deadlines::default();
        for (deadline, ms) in [(Deadline::Tree, 1), (Deadline::Seek, 2), (Deadline::Links, 3), (Deadline::Probe, 9)] {
            deadlines.set(deadline, at(ms));
        }
        let mut fired = Vec::new();
        while let Some(deadline) = deadlines.due_after(fired.last().copied(), at(3)) {
            fired.push(deadline);
        }
        assert_eq!(fired, [Deadline::Links, Deadline::Seek, Deadline::Tree]);
        assert!(deadlines.is_due(Deadline::Probe, at(9)) && !deadlines.is_due(Deadline::Shuffle, at(9)));
    }

    #[test]
    fn hasten_never_postpones() {
        let mut deadlines = Deadlines::default();
        deadlines.hasten(Deadline::Links, at(5));
        deadlines.hasten(Deadline::Links, at(7));
        assert_eq!(deadlines.next(false), Some(at(5)));
        deadlines.put(Deadline::Links, None);
        assert_eq!(deadlines.next(false), None);
    }

    #[test]
    fn leaving_node_ignores_seek_timer() {
        let mut deadlines = Deadlines::default();
        deadlines.set(Deadline::Seek, at(1));
        deadlines.set(Deadline::Shuffle, at(2));
        assert_eq!((deadlines.next(false), deadlines.next(true)), (Some(at(1)), Some(at(2))));
    }
}
