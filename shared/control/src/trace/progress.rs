//! A file version's progress across the machines in the server's roster.

use shared::wire::file_view::FileView;
use shared::wire::fleet::RolloutCounts;
use shared::wire::overview::Overview;

use crate::trace::format;

/// How much later than the counts the times of the same report may be.
const REPORT_SPREAD_MS: u64 = 1000;

/// The status of a file version on a server that has a roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollout {
    /// The version is stored but has not entered the overlay.
    Queued,
    /// The event stream does not follow this version. The REST API still has its status.
    Unknown,
    Counted(Progress),
}

/// Machine counts and latencies of a rollout. Times are milliseconds since the version was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub counts: RolloutCounts,
    /// Machines known to have the announcement. Never less than `stored`.
    announced: u32,
    /// Machines that completed the download, including those that have gone offline since.
    stored: u32,
    /// Machines that download no content.
    without_storage: u32,
    /// Machines that joined after the delivery. The two times leave them out.
    late: u32,
    last_announced_ms: Option<u64>,
    last_stored_ms: Option<u64>,
}

impl Rollout {
    /// Returns the status of a file's latest version, or `None` where there is no roster.
    pub fn of(overview: &Overview, view: &FileView) -> Option<Self> {
        let Some(counts) = view.rollout else {
            let is_queued = view.stored_ms.is_some() && view.forwarded_ms.is_none();
            return has_roster(overview).then_some(if is_queued { Self::Queued } else { Self::Unknown });
        };
        // A machine that joins after the delivery says nothing about its speed.
        let complete = view.held.filter(|held| held.peers == held.members);
        let is_late = |at_ms: u64| complete.is_some_and(|held| at_ms > held.at_ms + REPORT_SPREAD_MS);
        let after =
            |at_ms: Option<u64>| if is_late(at_ms?) { Some(0) } else { Some(at_ms?.saturating_sub(view.stored_ms?)) };
        let announced = announcement_times(view).into_iter().map(after).collect::<Vec<_>>();
        let stored = overview.machines().filter(|(peer, _)| view.is_whole_at(peer));
        let stored: Vec<_> = stored.map(|(peer, _)| after(view.copies.get(&peer)?.at_ms)).collect();

        let late = announcement_times(view).into_iter().flatten().filter(|at_ms| is_late(*at_ms)).count();
        let late = u32::try_from(late).unwrap_or(u32::MAX);
        Some(Self::Counted(Progress { late, ..Progress::new(overview, counts, &announced, &stored) }))
    }

    pub fn progress(self) -> Option<Progress> {
        match self {
            Self::Counted(progress) => Some(progress),
            Self::Queued | Self::Unknown => None,
        }
    }

    pub fn summary(self) -> String {
        match self {
            Self::Queued => "not on any machine yet".to_owned(),
            Self::Unknown => "status unknown".to_owned(),
            Self::Counted(progress) => progress.counts.to_string(),
        }
    }
}

impl Progress {
    /// `announced` and `stored` have one item per machine known to have passed that stage: its time, if known.
    pub fn new(overview: &Overview, counts: RolloutCounts, announced: &[Option<u64>], stored: &[Option<u64>]) -> Self {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        // The latest time is the stage's latency only if every machine that passed the stage has a time.
        let last = |times: &[Option<u64>], machines: u32| {
            let known = times.iter().flatten().copied();
            known.clone().max().filter(|_| machines > 0 && count(known.count()) >= machines)
        };
        let without_storage = overview
            .machines()
            .filter(|(_, machine)| !machine.stores_content && !machine.legacy && machine.addr.is_some());
        let holding = counts.holding.max(count(stored.len())).min(counts.expected);
        // Content implies the announcement, also on legacy and offline machines. `reached` includes skipped machines.
        let counted = announced_count(&counts).max(holding).max(counts.reached.saturating_sub(counts.skipped));
        // The counts follow the machines' own events by a moment, at which a replay can pause.
        let informed = counted.max(count(announced.len()).min(counts.expected));
        let is_downloading = holding < counts.expected && (counts.pending > 0 || counts.fetching > 0);
        Self {
            counts,
            announced: informed,
            stored: holding,
            without_storage: count(without_storage.count()).min(counts.expected - holding),
            late: 0,
            last_announced_ms: last(announced, informed).filter(|_| counts.pending == 0),
            last_stored_ms: last(stored, holding).filter(|_| !is_downloading),
        }
    }

    /// Describes delivery of the announcement, such as `3 of 5 machines, 7 ms after it was stored`.
    pub fn announcement(&self, noun: &str) -> String {
        self.stage(self.announced, self.last_announced_ms, noun)
    }

    /// Describes replication of the content.
    pub fn content(&self, noun: &str) -> String {
        let stage = self.stage(self.stored, self.last_stored_ms, noun);
        match self.without_storage {
            0 => stage,
            count => format!("{stage}; {count} without a data directory"),
        }
    }

    fn stage(&self, count: u32, last_ms: Option<u64>, noun: &str) -> String {
        let late = if self.late > 0 { format!(", apart from {} that joined later", self.late) } else { String::new() };
        let time = last_ms.map(|ms| format!(", {} after it was stored{late}", format::millis(ms))).unwrap_or_default();
        match self.counts.expected {
            0 => format!("no {noun}s"),
            expected => format!("{count} of {}{time}", format::counted(expected.into(), noun)),
        }
    }
}

/// Summarises the progress of the expected machines, such as `3 of 4 machines done, 1 failed`.
pub fn summary(counts: &RolloutCounts) -> String {
    RolloutCounts { skipped: 0, ..*counts }.to_string()
}

/// Returns when each expected machine that has the announcement of the latest version received it, if known.
///
/// Skipped machines receive it too, and the event stream only counts them. A machine that has downloaded or failed is
/// expected; others make up the roster's count.
pub(crate) fn announcement_times(view: &FileView) -> Vec<Option<u64>> {
    let holders = || view.holders.iter().filter(|(_, held)| held.version == view.version);
    let is_expected = |peer| view.copies.contains_key(peer) || view.failures.contains(peer);
    let mut expected: Vec<_> = holders().filter(|(peer, _)| is_expected(*peer)).collect();
    let counts = view.rollout.filter(|counts| counts.skipped > 0);
    let total = counts.and_then(|counts| usize::try_from(announced_count(&counts)).ok()).unwrap_or(usize::MAX);
    let missing = total.saturating_sub(expected.len());
    expected.extend(holders().filter(|(peer, _)| !is_expected(*peer)).take(missing));
    expected.into_iter().map(|(_, held)| held.since_ms).collect()
}

/// Counts the expected machines known to have the announcement. Unlike `reached`, this includes machines that finished
/// and then went offline.
pub fn announced_count(counts: &RolloutCounts) -> u32 {
    counts.done.saturating_add(counts.fetching).saturating_add(counts.failed)
}

/// Returns whether counts come from a server's roster. They do not in the simulator, in format 8 recordings and on a
/// standalone peer's dashboard.
pub fn has_roster(overview: &Overview) -> bool {
    overview.machines().next().is_some() || (overview.broker.is_some() && !overview.has_peers())
}

#[cfg(test)]
mod tests {
    use shared::wire::fleet::RolloutState::{Done, Legacy, Offline, Pending, Skipped};

    use super::*;
    use crate::trace::testing::counts;

    #[test]
    fn machine_with_the_content_has_the_announcement() {
        let (overview, times) = (Overview::new(10, true), [Some(3), Some(5)]);
        let offline = Progress::new(&overview, counts(&[Done, Offline]), &times, &times);
        assert_eq!(offline.announcement("peer"), "2 of 2 peers, 5 ms after it was stored");

        let probed = RolloutCounts { holding: 2, ..counts(&[Done, Legacy]) };
        let legacy = Progress::new(&overview, probed, &[Some(3)], &[Some(3)]);
        assert_eq!(legacy.announcement("peer"), "2 of 2 peers");
    }

    #[test]
    fn announcements_count_before_the_roster_has_counted_them() {
        let progress = Progress::new(&Overview::new(10, true), counts(&[Pending; 7]), &[Some(3); 6], &[]);
        assert_eq!(progress.announcement("machine"), "6 of 7 machines");
    }

    #[test]
    fn only_a_trace_mentions_the_skipped_machines() {
        let counts = counts(&[Done, Offline, Skipped]);
        assert_eq!(summary(&counts), "1 of 2 machines done, 1 offline");
        let trace = Rollout::Counted(Progress::new(&Overview::new(10, true), counts, &[], &[]));
        assert_eq!(trace.summary(), "1 of 2 machines done, 1 offline, 1 skipped");
    }
}
