//! The propagation timeline of a file version: server stages, then metadata and content arriving at peers.

mod html;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use shared::ids::PeerId;
use shared::wire::file_view::FileView;
use shared::wire::fleet::RolloutState;
use shared::wire::peer_view::PeerView;
use shared::wire::replica_view::CopyState;

use crate::trace::axis::Axis;
use crate::trace::format;
use crate::trace::progress::announcement_times;
use crate::wire::delivery::DeliveryOut;

/// Width of the SVG view box. The browser stretches it to fit.
const WIDTH: u32 = 1000;

/// Widths of the terminal chart and its row labels. With the last axis label they fit in 80 columns.
const LAST_COLUMN: u32 = 53;
const LABEL_WIDTH: usize = 19;
/// Bar glyphs for the fraction of peers reached, in eighths.
const LEVELS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Times at which a file version reached each stage and peer, in milliseconds since it was stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Timeline {
    /// The time and name of each server stage.
    pub parts: Vec<(u64, &'static str)>,
    /// When each peer received the metadata, in ascending order.
    pub knows: Vec<u64>,
    /// When each peer had the complete, verified content, in ascending order.
    pub holds: Vec<u64>,
    /// The number of peers the version should reach.
    pub members: usize,
}

impl Timeline {
    /// Returns the timeline of a file's latest version, or `None` if the time it was stored is unknown or the event
    /// stream no longer follows its delivery.
    pub fn of(view: &FileView, peers: &BTreeMap<PeerId, PeerView>) -> Option<Self> {
        let stored_ms = view.stored_ms?;
        let after = |at_ms: u64| at_ms.saturating_sub(stored_ms);
        let members = match (view.rollout, peers.values().filter(|peer| peer.machine.is_some()).count()) {
            (Some(counts), _) => usize::try_from(counts.expected).ok()?,
            (None, 0) => usize::try_from(view.reach(peers).members()).ok()?,
            // The machines that are expected are unknown until the version enters the overlay.
            (None, _) if view.forwarded_ms.is_none() => 0,
            (None, _) => return None,
        };
        let holds = view.copies.values().filter(|copy| copy.state == CopyState::Whole);
        Some(Self {
            parts: stages(view),
            knows: sorted(announcement_times(view).into_iter().flatten().map(after)),
            holds: sorted(holds.filter_map(|copy| copy.at_ms.map(after))),
            members,
        })
    }

    /// Returns the timeline of a delivery, with the server stages from `view`, or `None` if no times are known.
    pub(crate) fn of_delivery(delivery: &DeliveryOut, view: Option<&FileView>) -> Option<Self> {
        let expected = || delivery.machines.iter().filter(|machine| machine.state != RolloutState::Skipped);
        let knows = sorted(expected().filter_map(|machine| machine.announced_ms));
        let holds = sorted(expected().filter_map(|machine| machine.stored_ms));
        let has_times = !knows.is_empty() || !holds.is_empty();
        has_times.then(|| Self {
            parts: view.map(stages).unwrap_or_default(),
            knows,
            holds,
            members: expected().count(),
        })
    }

    fn axis(&self) -> Axis {
        let last = [self.knows.last(), self.holds.last(), self.parts.last().map(|(ms, _)| ms)];
        Axis::until(last.into_iter().flatten().copied().max().unwrap_or(0))
    }

    /// Renders the timeline as a text chart for a terminal.
    pub fn text(&self) -> String {
        let axis = self.axis();
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        for (ms, name) in &self.parts {
            let column = column(axis, *ms);
            writeln!(text, "{name:<LABEL_WIDTH$}{:<column$}■ {}", "", format::millis(*ms)).unwrap_or_default();
        }
        for (name, times) in [("metadata", &self.knows), ("content", &self.holds)] {
            let members = self.members.max(times.len()).max(1);
            let columns: Vec<usize> = times.iter().map(|ms| column(axis, *ms)).collect();
            let level = |at: usize| {
                let count = columns.partition_point(|column| *column <= at);
                // A full bar means every member.
                let eighths = if count < members { (count * 8).div_ceil(members).min(7) } else { 8 };
                LEVELS.get(eighths).copied().unwrap_or_default()
            };
            let curve: String = (0..=column(axis, u64::MAX)).map(level).collect();
            writeln!(text, "{name:<LABEL_WIDTH$}{curve}").unwrap_or_default();
        }
        let mut end = 0;
        for ms in axis.marks() {
            let (position, mark) = (LABEL_WIDTH + column(axis, ms), format::millis(ms));
            if let Some(gap) = position.checked_sub(end) {
                write!(text, "{:<gap$}{mark}", "").unwrap_or_default();
                end = position + mark.len();
            }
        }
        text + "\n"
    }
}

fn stages(view: &FileView) -> Vec<(u64, &'static str)> {
    let stages = [(view.stored_ms, "stored"), (view.published_ms, "broker"), (view.forwarded_ms, "entry peer")];
    stages.into_iter().filter_map(|(at_ms, name)| Some((at_ms?.saturating_sub(view.stored_ms?), name))).collect()
}

fn sorted(times: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut all: Vec<u64> = times.collect();
    all.sort_unstable();
    all
}

fn column(axis: Axis, ms: u64) -> usize {
    usize::try_from(x_position(axis, ms) * LAST_COLUMN / WIDTH).unwrap_or(0)
}

fn x_position(axis: Axis, ms: u64) -> u32 {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the value is between 0 and 1000")]
    let position = (axis.share(ms) * f64::from(WIDTH)) as u32;
    position
}

#[cfg(test)]
mod tests {
    use shared::ids::Version;
    use shared::wire::event::{Audience, Entry, Event};
    use shared::wire::overview::Overview;
    use shared::wire::queue::ChangeKind;

    use super::*;

    #[test]
    fn curves_rise_with_each_peer() {
        let (file, version) = ("f".parse().unwrap(), Version(1));
        let peer = |n: u8| PeerId([n; 32]);
        let mut overview = Overview::new(10, true);
        let started =
            |n: u8| Event::PeerStarted { peer: peer(n), addr: ([127, 0, 0, 1], 9000 + u16::from(n)).into(), files: 0 };
        let applied = |n| Event::UpdateApplied {
            peer: peer(n),
            file: "f".parse().unwrap(),
            version,
            deleted: false,
            files: 1,
            owner: None,
        };
        let held =
            |n| Event::ContentHeld { peer: peer(n), file: "f".parse().unwrap(), version, took_ms: None, owner: None };
        let (change, audience) = (ChangeKind::Uploaded, Audience::default());
        let stored = Event::FileStored { file: "f".parse().unwrap(), version, change, size_bytes: 1, audience };
        let events =
            [(1, started(1)), (1, started(2)), (100, stored), (101, applied(1)), (110, applied(2)), (199, held(2))];
        for (seq, (at_ms, event)) in (1..).zip(events) {
            overview.apply(Entry { seq, at_ms, event });
        }
        let timeline = Timeline::of(&overview.files[&file], &overview.peers).unwrap();
        assert_eq!(timeline, Timeline { parts: vec![(0, "stored")], knows: vec![1, 10], holds: vec![99], members: 2 });
        let (none, half, all) = (" ".repeat(8), "▄".repeat(19), "█".repeat(27));
        let lines = [
            format!("{:19}■ 0 ms", "stored"),
            format!("{:19}{none}{half}{all}", "metadata"),
            format!("{:71}▄▄", "content"),
            format!("{:27}1 ms{:15}10 ms{:21}100 ms", "", "", ""),
        ];
        assert_eq!(timeline.text().lines().collect::<Vec<_>>(), lines);
    }
}
