//! Propagation trace of a file version: stored, published, persisted by the entry peer, delivered to peers.
//!
//! A stage without events is unknown. A completed stage keeps its original result, except that a roster's counts are
//! always current.

use shared::ids::{FileId, PeerId, Version};
use shared::wire::file_view::{FileView, Reach, Reached};
use shared::wire::fleet::RolloutCounts;
use shared::wire::overview::Overview;
use shared::wire::queue::ChangeKind;
use shared::wire::replica_view::{CopyState, CopyView};

use crate::format;
use crate::model::has_roster;
pub use crate::model::rollout::Rollout;

/// Status of one stage in a propagation trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Step {
    /// The event stream has no information about this stage.
    #[default]
    Unknown,
    NotYet,
    Done {
        /// Milliseconds since the version was stored, if both times are known.
        after_ms: Option<u64>,
    },
}

/// Peer counts and latency at the moment a version first reached all reachable peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// Number of peers that had the version.
    pub peers: u32,
    /// Total number of peers, including offline ones.
    pub members: u32,
    /// Milliseconds since the version was stored, if known.
    pub after_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Trace {
    /// Whether and when the server wrote the file version to stable storage.
    pub stored: Step,
    /// Whether and when the broker confirmed the update.
    pub published: Step,
    /// Whether and when the entry peer persisted the update. That peer gossips the update while writing it, so this may
    /// complete after `arrival`.
    pub entered: Step,
    /// Peer counts and latency, set once all reachable peers have received the update.
    pub arrival: Option<Arrival>,
    /// Current counts of peers with and without the update, if known.
    pub reach: Option<Reach>,
    /// Peer counts and latency, set once all reachable peers have downloaded and verified the content.
    pub held: Option<Arrival>,
    /// Current counts of peers with and without the full content, if known.
    pub copies: Option<Reach>,
    /// The newer version that superseded this one.
    pub successor: Option<Version>,
    /// Whether `successor` deletes the file.
    pub is_deleted: bool,
    /// The status on all machines, if there is a roster. It takes precedence over `arrival`, `reach`, `held` and
    /// `copies`, which cover only local peers.
    pub rollout: Option<Rollout>,
}

impl Trace {
    /// Builds the trace of a file version that the server has acknowledged.
    pub fn of(overview: &Overview, file: &FileId, version: Version) -> Self {
        let stored = Step::Done { after_ms: None };
        let unknown = Self { stored, rollout: has_roster(overview).then_some(Rollout::Unknown), ..Self::default() };
        match overview.files.get(file) {
            Some(view) if view.version == version => {
                let (reach, copies) = (overview.reach(file), Some(view.spread(&overview.peers)));
                let reports_entry = overview.bridge.is_some() || overview.machines().next().is_some();
                Self {
                    stored,
                    reach,
                    copies,
                    rollout: Rollout::of(overview, view),
                    ..Self::from_view(view, reports_entry)
                }
            }
            Some(view) if view.version > version => {
                let is_deleted = view.change == Some(ChangeKind::Deleted);
                Self { successor: Some(view.version), is_deleted, ..unknown }
            }
            // The version is not in the overview yet, or has been evicted.
            Some(_) | None => unknown,
        }
    }

    fn from_view(view: &FileView, reports_entry: bool) -> Self {
        let after = |at_ms: u64| view.stored_ms.map(|stored_ms| at_ms.saturating_sub(stored_ms));
        let arrival = |Reached { peers, members, at_ms }| Arrival { peers, members, after_ms: after(at_ms) };
        let done = |at_ms: Option<u64>| at_ms.map(|at_ms| Step::Done { after_ms: after(at_ms) });
        // A stream that reported the store also reports later stages. Only machines report for an external bridge.
        let open =
            |is_reported: bool| if is_reported && view.stored_ms.is_some() { Step::NotYet } else { Step::Unknown };
        let entered = done(view.forwarded_ms).unwrap_or(open(reports_entry));
        // The bridge consumes from the broker, so forwarded implies published.
        let published = match entered {
            Step::Done { .. } => Step::Done { after_ms: None },
            Step::Unknown | Step::NotYet => open(true),
        };
        Self {
            published: done(view.published_ms).unwrap_or(published),
            entered,
            arrival: view.reached.map(arrival),
            held: view.held.map(arrival),
            ..Self::default()
        }
    }

    /// Merges in an earlier trace of the same version, keeping results that the server no longer reports (for example
    /// after a restart).
    #[must_use]
    pub fn after(self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return self };
        // A completed stage keeps its first recorded time.
        let step = |now: Step, before: Step| {
            if let Step::Done { after_ms: Some(_) } = before { before } else { now.max(before) }
        };
        // The counts of an unfinished rollout would go stale, so only a final result is kept.
        let is_final = before.counts().is_some_and(|counts| counts.is_complete() || self.successor.is_some());
        Self {
            rollout: if is_final && self.counts().is_none() { before.rollout } else { self.rollout },
            stored: step(self.stored, before.stored),
            published: step(self.published, before.published),
            entered: step(self.entered, before.entered),
            arrival: before.arrival.or(self.arrival),
            held: before.held.or(self.held),
            is_deleted: self.is_deleted || (before.is_deleted && before.successor == self.successor),
            ..self
        }
    }

    /// Returns the roster's counts, if known.
    pub(crate) fn counts(&self) -> Option<RolloutCounts> {
        Some(self.rollout?.progress()?.counts)
    }

    /// Returns whether an expected machine has failed or is offline.
    pub fn is_alarm(&self) -> bool {
        self.counts().is_some_and(|counts| counts.is_alarm())
    }

    /// Describes the rollout or, without a roster, delivery of the update.
    pub fn result(&self) -> String {
        self.rollout.map_or_else(|| self.known(), Rollout::summary)
    }

    /// Describes delivery of the update, to follow "known to".
    pub fn known(&self) -> String {
        match self.rollout {
            Some(Rollout::Counted(progress)) => progress.announcement("machine"),
            Some(Rollout::Queued) => "no machines yet".to_owned(),
            Some(Rollout::Unknown) => "an unknown number of machines".to_owned(),
            None => delivery_summary(self.arrival, self.reach),
        }
    }

    /// Describes replication of the content: the final result, or the progress so far.
    pub fn bytes(&self) -> String {
        let summary = match self.rollout {
            Some(Rollout::Counted(progress)) => progress.content("machine"),
            Some(Rollout::Queued) => "waiting".to_owned(),
            Some(Rollout::Unknown) => "unknown".to_owned(),
            None => delivery_summary(self.held, self.copies),
        };
        format!("content: {summary}")
    }

    /// Returns the status of the content replication stage or, with a roster, of the rollout.
    pub fn bytes_step(&self) -> Step {
        self.rollout.map_or_else(|| step_of(self.held, self.copies), rollout_step)
    }

    /// Describes any change since delivery completed: a deletion, a newer version or different peer counts.
    pub fn since(&self) -> Option<String> {
        if self.is_deleted {
            return Some("since deleted".to_owned());
        }
        if let Some(version) = self.successor {
            return Some(format!("superseded by v{version}"));
        }
        let (arrival, reach) = (self.arrival?, self.reach?);
        let same = (reach.have, reach.members()) == (arrival.peers, arrival.members);
        (!same && self.rollout.is_none()).then(|| format!("now {}", reach_summary(&reach)))
    }

    /// Returns whether the rollout is complete. Without a roster, returns whether every peer, including offline ones,
    /// had the update when delivery completed or has it now.
    pub fn is_whole(&self) -> bool {
        if self.rollout.is_some() {
            return self.counts().is_some_and(|counts| counts.is_complete());
        }
        match (self.arrival, self.reach) {
            (Some(arrival), reach) => arrival.peers == arrival.members || reach.is_some_and(|reach| reach.is_whole()),
            (None, reach) => reach.is_some_and(|reach| reach.is_whole()),
        }
    }

    /// Returns the status of the rollout. Without a roster, it is done when all reachable peers have the update.
    pub fn spread(&self) -> Step {
        self.rollout.map_or_else(|| step_of(self.arrival, self.reach), rollout_step)
    }
}

fn rollout_step(rollout: Rollout) -> Step {
    match rollout {
        Rollout::Counted(progress) if progress.counts.is_complete() => Step::Done { after_ms: None },
        Rollout::Counted(_) | Rollout::Queued => Step::NotYet,
        Rollout::Unknown => Step::Unknown,
    }
}

fn step_of(arrival: Option<Arrival>, reach: Option<Reach>) -> Step {
    match (arrival, reach) {
        (Some(Arrival { after_ms, .. }), _) => Step::Done { after_ms },
        (None, Some(reach)) if reach.have > 0 && reach.behind == 0 => Step::Done { after_ms: None },
        (None, Some(_)) => Step::NotYet,
        (None, None) => Step::Unknown,
    }
}

fn delivery_summary(arrival: Option<Arrival>, reach: Option<Reach>) -> String {
    let Some(Arrival { peers, members, after_ms }) = arrival else {
        return reach.map_or_else(|| "peers".to_owned(), |reach| reach_summary(&reach));
    };
    let time = after_ms.map(|ms| format!(", {} after it was stored", format::millis(ms))).unwrap_or_default();
    let down = members.saturating_sub(peers);
    let missing = if down > 0 { format!("; {down} offline at the time") } else { String::new() };
    format!("{peers} of {}{time}{missing}", format::counted(members.into(), "peer"))
}

/// Returns a progress line for each peer that is downloading or waiting for the file's content.
pub fn pending_downloads(view: &FileView, name: impl Fn(&PeerId) -> String) -> Vec<String> {
    let line = |(peer, copy): (&PeerId, &CopyView)| match &copy.state {
        CopyState::Whole => None,
        CopyState::Coming { held_bytes, bytes_per_second, from } => {
            let from: Vec<_> = from.iter().map(&name).collect();
            // The size is unknown if another server stored the file.
            let share = match view.size_bytes {
                0 => format::bytes(*held_bytes),
                size_bytes => format!("{} %", format::percent(*held_bytes, size_bytes)),
            };
            let speed = format::bytes(*bytes_per_second);
            let from = if from.is_empty() { String::new() } else { format!(" from {}", from.join(", ")) };
            Some(format!("{} has {share}, {speed}/s{from}", name(peer)))
        }
        CopyState::Waits { reason } => Some(format!("{} is waiting: {reason}", name(peer))),
    };
    view.copies.iter().filter_map(line).collect()
}

/// Formats peer counts, such as `2 of 5 peers, 1 behind, 2 down`.
pub fn reach_summary(reach: &Reach) -> String {
    let all = match reach.members() {
        0 => "no local peers".to_owned(),
        members => format!("{} of {}", reach.have, format::counted(members.into(), "peer")),
    };
    let others = [(reach.behind, "behind"), (reach.down, "down"), (reach.elsewhere, "remote (status unknown)")];
    let others = others.into_iter().filter(|(count, _)| *count > 0).map(|(count, label)| format!("{count} {label}"));
    std::iter::once(all).chain(others).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use shared::wire::event::{Audience, Entry, Event, PeerState};
    use shared::wire::fleet::RolloutState::{Done, Failed, Fetching, Legacy, Offline, Pending, Skipped};

    use super::*;
    use crate::model::testing::Fleet;

    const V1: Version = Version(1);

    fn file() -> FileId {
        "f".parse().unwrap()
    }

    fn peer(n: u8) -> PeerId {
        PeerId([n; 32])
    }

    fn started(n: u8) -> Event {
        Event::PeerStarted { peer: peer(n), addr: ([127, 0, 0, 1], 9000 + u16::from(n)).into(), files: 0 }
    }

    fn killed(n: u8) -> Event {
        Event::PeerStopped { peer: peer(n), state: PeerState::Killed }
    }

    fn stored() -> Event {
        changed(V1, ChangeKind::Uploaded)
    }

    fn changed(version: Version, change: ChangeKind) -> Event {
        Event::FileStored { file: file(), version, change, size_bytes: 1, audience: Audience::default() }
    }

    fn published() -> Event {
        Event::FilePublished { file: file(), version: V1, owner: None }
    }

    fn forwarded() -> Event {
        Event::FileForwarded { file: file(), version: V1, entry: ([127, 0, 0, 1], 9001).into(), owner: None }
    }

    fn applied(n: u8) -> Event {
        Event::UpdateApplied { peer: peer(n), file: file(), version: V1, deleted: false, files: 1, owner: None }
    }

    fn feed(overview: &mut Overview, events: impl IntoIterator<Item = (u64, Event)>) {
        for (at_ms, event) in events {
            let seq = overview.seq + 1;
            overview.apply(Entry { seq, at_ms, event });
        }
    }

    fn after(events: impl IntoIterator<Item = (u64, Event)>) -> Overview {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, events);
        overview
    }

    fn trace_of(overview: &Overview) -> Trace {
        Trace::of(overview, &file(), V1)
    }

    const STORED: Step = Step::Done { after_ms: None };

    #[test]
    fn upload_is_stored_while_broker_is_down() {
        let trace = trace_of(&after([(1, started(1)), (10, stored())]));
        assert_eq!((trace.stored, trace.published, trace.entered), (STORED, Step::NotYet, Step::NotYet));
        assert_eq!((trace.spread(), trace.result().as_str()), (Step::NotYet, "0 of 1 peer, 1 behind"));
    }

    #[test]
    fn upload_is_stored_without_peers() {
        let trace = trace_of(&after([(10, stored()), (12, published())]));
        assert_eq!((trace.stored, trace.published), (STORED, Step::Done { after_ms: Some(2) }));
        assert_eq!((trace.spread(), trace.result().as_str()), (Step::NotYet, "not on any machine yet"));
    }

    #[test]
    fn later_stages_are_unknown_after_restart() {
        let mut overview = Overview::new(10, true);
        assert_eq!(
            trace_of(&overview),
            Trace { stored: STORED, rollout: Some(Rollout::Unknown), ..Trace::default() },
            "the overview has no entry for the file"
        );
        overview.load_catalogue(peer(1), [(file(), V1)]);
        feed(&mut overview, [(5, started(1))]);
        let trace = trace_of(&overview);
        assert_eq!((trace.stored, trace.published, trace.entered), (STORED, Step::Unknown, Step::Unknown));
        assert_eq!(
            (trace.spread(), trace.result().as_str()),
            (STORED, "1 of 1 peer"),
            "holders are known but delivery times are not"
        );
    }

    #[test]
    fn external_bridge_stage_is_unknown() {
        let mut overview = Overview::new(10, false);
        feed(&mut overview, [(10, stored()), (12, published())]);
        assert_eq!(trace_of(&overview).entered, Step::Unknown);
    }

    #[test]
    fn entry_acknowledgement_may_follow_delivery() {
        let mut overview = after([(1, started(1)), (10, stored()), (11, published()), (12, applied(1))]);
        assert_eq!(
            (trace_of(&overview).spread(), trace_of(&overview).entered),
            (Step::Done { after_ms: Some(2) }, Step::NotYet)
        );
        feed(&mut overview, [(87, forwarded())]);
        assert_eq!(trace_of(&overview).spread(), Step::Done { after_ms: Some(2) });
        assert_eq!(trace_of(&overview).entered, Step::Done { after_ms: Some(77) });
    }

    #[test]
    fn forwarded_implies_published() {
        let overview = after([(10, stored()), (20, forwarded())]);
        assert_eq!(trace_of(&overview).published, Step::Done { after_ms: None });
    }

    #[test]
    fn completed_result_does_not_change() {
        let mut overview =
            after([(1, started(1)), (1, started(2)), (10, stored()), (11, applied(1)), (12, applied(2))]);
        let result = "2 of 2 peers, 2 ms after it was stored";
        assert_eq!((trace_of(&overview).result().as_str(), trace_of(&overview).since()), (result, None));
        feed(&mut overview, [(1000, killed(2))]);
        assert_eq!(trace_of(&overview).result(), result);
        assert_eq!(trace_of(&overview).since().as_deref(), Some("now 1 of 2 peers, 1 down"));
        overview.load_catalogue(peer(2), [(file(), V1)]);
        feed(&mut overview, [(5710, started(2))]);
        assert_eq!((trace_of(&overview).result().as_str(), trace_of(&overview).since()), (result, None));
        feed(&mut overview, [(7000, started(3)), (7300, applied(3))]);
        assert_eq!(trace_of(&overview).result(), result);
        assert_eq!(trace_of(&overview).since().as_deref(), Some("now 3 of 3 peers"));
    }

    #[test]
    fn killed_peers_count_as_members() {
        let mut overview = after((1..=5).map(|n| (1, started(n))));
        feed(&mut overview, [(2, killed(4)), (2, killed(5)), (10, stored())]);
        feed(&mut overview, (1..=3).map(|n| (12, applied(n))));
        let trace = trace_of(&overview);
        assert_eq!(trace.result(), "3 of 5 peers, 2 ms after it was stored; 2 offline at the time");
        assert!(!trace.is_whole());
        assert_eq!(
            trace.reach.map(|reach| (reach_summary(&reach), reach.is_whole())),
            Some(("3 of 5 peers, 2 down".to_owned(), false))
        );
    }

    #[test]
    fn summary_lists_each_peer_category() {
        let reach = Reach { have: 2, behind: 1, down: 2, elsewhere: 3 };
        assert_eq!(reach_summary(&reach), "2 of 5 peers, 1 behind, 2 down, 3 remote (status unknown)");
    }

    #[test]
    fn trace_survives_server_restart() {
        let seen = trace_of(&after([(1, started(1)), (10, stored()), (11, published()), (12, applied(1))]));
        let restarted = trace_of(&after([(1, started(1))])).after(Some(&seen));
        assert_eq!(restarted.published, Step::Done { after_ms: Some(1) });
        assert_eq!(restarted.result(), "1 of 1 peer, 2 ms after it was stored");
    }

    #[test]
    fn superseded_version_keeps_its_trace() {
        let mut overview = after([(1, started(1)), (10, stored()), (12, applied(1))]);
        let seen = trace_of(&overview);
        feed(&mut overview, [(50, changed(Version(2), ChangeKind::Updated))]);
        let replaced = trace_of(&overview).after(Some(&seen));
        assert_eq!(replaced.result(), "1 of 1 peer, 2 ms after it was stored");
        assert_eq!(replaced.since().as_deref(), Some("superseded by v2"));
        feed(&mut overview, [(60, changed(Version(3), ChangeKind::Deleted))]);
        assert_eq!(trace_of(&overview).after(Some(&replaced)).since().as_deref(), Some("since deleted"));
    }

    #[test]
    fn remote_machines_are_counted_and_timed() {
        let mut fleet = Fleet::of(8);
        fleet.upload("f");
        assert_eq!(trace_of(fleet.overview()).rollout, Some(Rollout::Queued));
        fleet.set_rollout(&[Pending; 8]);
        (1..=8).for_each(|n| fleet.deliver(n));
        fleet.set_rollout(&[Done; 8]);
        let trace = trace_of(fleet.overview());
        assert_eq!((trace.result().as_str(), trace.is_whole()), ("8 of 8 machines done", true));
        assert_eq!(trace.known(), "8 of 8 machines, 24 ms after it was stored");
        assert_eq!(trace.bytes(), "content: 8 of 8 machines, 25 ms after it was stored");
    }

    #[test]
    fn delivery_to_all_local_peers_is_not_success() {
        let mut fleet = Fleet::of(2);
        fleet.emit(started(1));
        fleet.upload("f");
        fleet.deliver(1);
        for states in [[Done, Offline], [Done, Failed], [Done, Fetching], [Done, Legacy], [Skipped; 2]] {
            fleet.set_rollout(&states);
            let trace = trace_of(fleet.overview());
            assert_eq!((trace.is_whole(), trace.spread(), trace.bytes_step()), (false, Step::NotYet, Step::NotYet));
            assert_eq!(trace.is_alarm(), matches!(states[1], Offline | Failed | Legacy));
        }
    }

    #[test]
    fn machine_without_data_directory_is_done_without_content() {
        let mut fleet = Fleet::of(0);
        fleet.report(1, |machine| machine.stores_content = false);
        fleet.upload("f");
        fleet.set_rollout(&[Done]);
        let trace = trace_of(fleet.overview());
        assert!(trace.is_whole());
        assert_eq!(trace.bytes(), "content: 0 of 1 machine; 1 without a data directory");
    }

    #[test]
    fn unfollowed_rollout_keeps_only_a_final_result() {
        for (state, expected) in [(Done, "1 of 1 machine done"), (Fetching, "status unknown")] {
            let mut fleet = Fleet::of(1);
            fleet.upload("f");
            fleet.emit(forwarded());
            fleet.set_rollout(&[state]);
            let before = trace_of(fleet.overview());
            fleet.emit(Event::RolloutChanged { file: file(), version: V1, counts: None });
            let now = trace_of(fleet.overview());
            assert_eq!(now.after(Some(&before)).result(), expected);
        }
    }
}
