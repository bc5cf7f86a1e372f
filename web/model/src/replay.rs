//! Timed playback of a recorded event stream, which live frames can extend.

use std::time::Duration;

use shared::wire::event::{Entry, Event};
use shared::wire::overview::{LOG_LIMIT, Overview};
use shared::wire::stream::StreamFrame;

use crate::json;
use crate::model::{Model, is_supported_format};
use crate::playback::Playback;

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The input is not a valid `GET /recording` response.
    #[error("invalid recording: {0}")]
    Json(#[from] serde_json::Error),
    /// The recording does not start with a snapshot in the supported format version.
    #[error("the recording is empty or from an incompatible version of Grapevine")]
    Format,
    #[error("the recording has missing or out-of-order events")]
    Gap,
}

/// Idle periods, which can last hours, are shortened to this during playback.
const LONGEST_PAUSE_MS: u64 = 1000;
/// Frames kept when a live recording is trimmed, which happens at twice this length. Matches the server's limit.
const RETAINED_FRAMES: usize = 20_000;
/// Untuned limit on snapshots in a live recording. Snapshots are large, and the server's own recording avoids them.
const MAX_SNAPSHOTS: usize = 10;

/// A recording and its playback position.
#[derive(Debug, Default)]
pub struct Replay {
    frames: Vec<TimedFrame>,
    /// When the server started its event stream, in Unix milliseconds. 0 if unknown.
    began_ms: u64,
    /// Number of leading frames that come from earlier runs of the server.
    earlier: usize,
    /// Sequence number of the last entry.
    seq: u64,
    now: Duration,
    /// Number of frames already applied to the model.
    applied: usize,
}

#[derive(Debug)]
struct TimedFrame {
    /// The playback position at which this frame is shown.
    shown_at: Duration,
    /// When the frame was recorded, in Unix milliseconds. Never decreases, although machines' events are backdated.
    at_ms: u64,
    /// The recorded data: a state snapshot, or a single event after any placeholders.
    frame: StreamFrame,
}

impl Replay {
    /// Parses a `GET /recording` response.
    ///
    /// # Errors
    /// Fails if the recording is malformed, has gaps or uses another format version.
    pub fn read(text: &str) -> Result<Self, ReplayError> {
        if format_version(text).is_some_and(|format| !is_supported_format(format)) {
            return Err(ReplayError::Format);
        }
        let recorded: Vec<StreamFrame> = json::read(text)?;
        if !matches!(recorded.first(), Some(StreamFrame::Snapshot { .. })) {
            return Err(ReplayError::Format);
        }
        let mut replay = Self::default();
        for frame in recorded {
            match frame {
                StreamFrame::Batch { entries } => replay.extend(entries)?,
                other => {
                    if let StreamFrame::Snapshot { began_ms, overview, .. } = &other {
                        replay.began_ms = *began_ms;
                        replay.seq = overview.seq;
                    }
                    replay.push(None, other);
                }
            }
        }
        Ok(replay)
    }

    /// Starts a recording from `overview`, including the recent entries in its log.
    pub fn after_state(overview: Overview) -> Self {
        let mut replay = Self { seq: overview.seq, ..Self::default() };
        replay.push(overview.log.iter().map(|entry| entry.at_ms).max(), StreamFrame::snapshot(overview));
        replay
    }

    /// Appends live JSON frames, each followed by a comma. Entries already recorded are skipped.
    ///
    /// # Errors
    /// Fails on invalid JSON or a gap in the sequence. Frames after a gap are not added.
    pub fn hear(&mut self, frames: &str) -> Result<(), ReplayError> {
        let frames: Vec<StreamFrame> = json::read(&format!("[{}]", frames.trim_end_matches(',')))?;
        for frame in frames {
            match frame {
                StreamFrame::Batch { entries } => self.extend(entries)?,
                StreamFrame::Snapshot { began_ms, ref overview, .. } => {
                    let is_snapshot = |timed: &&TimedFrame| matches!(timed.frame, StreamFrame::Snapshot { .. });
                    let is_full = self.frames.iter().filter(is_snapshot).count() > MAX_SNAPSHOTS;
                    let first = overview.log.front().filter(|_| overview.log.len() == LOG_LIMIT);
                    let known = self.seq;
                    let is_gap = first.is_some_and(|first| first.seq > known + 1)
                        || overview.seq.saturating_sub(known) > RETAINED_FRAMES as u64;
                    if began_ms != self.began_ms || is_full || is_gap {
                        return Err(ReplayError::Gap);
                    }
                    for entry in overview.log.iter().filter(|entry| entry.seq > known) {
                        // The log omits routine and hidden events, but the model rejects gaps.
                        let placeholder =
                            |seq| Entry { seq, event: Event::Hidden { peer: None, files: None }, ..*entry };
                        let entries = (self.seq + 1..entry.seq).map(placeholder).chain([entry.clone()]).collect();
                        self.seq = entry.seq;
                        self.push(Some(entry.at_ms), StreamFrame::Batch { entries });
                    }
                    self.seq = overview.seq;
                    self.push(None, frame);
                }
                StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => {}
            }
        }
        Ok(())
    }

    /// Prepends the frames of `before` that are from other runs of the server. `began_ms` is the server's start time
    /// (Unix milliseconds), used if the recording does not state it.
    #[must_use]
    pub fn of_run(mut self, began_ms: u64, mut before: Self) -> Self {
        // The recording's own time is preferred, because the stream may not have reconnected since a restart.
        if self.began_ms == 0 {
            self.began_ms = began_ms;
        }
        if before.began_ms == self.began_ms {
            before.frames.truncate(before.earlier);
        }
        if before.began_ms == 0 || self.began_ms == 0 || before.frames.is_empty() {
            return self;
        }
        let earlier = before.frames.len();
        for TimedFrame { at_ms, frame, .. } in self.frames {
            before.push(Some(at_ms).filter(|at_ms| *at_ms > 0), frame);
        }
        before.rewind();
        Self { began_ms: self.began_ms, earlier, seq: self.seq, ..before }
    }

    /// Returns the sequence number of the last entry.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    fn extend(&mut self, entries: Vec<Entry>) -> Result<(), ReplayError> {
        for entry in entries {
            if entry.seq > self.seq {
                if entry.seq != self.seq + 1 || self.frames.is_empty() {
                    return Err(ReplayError::Gap);
                }
                self.seq = entry.seq;
                self.push(Some(entry.at_ms), StreamFrame::Batch { entries: vec![entry] });
            }
        }
        if self.frames.len() > 2 * RETAINED_FRAMES {
            self.compact();
        }
        Ok(())
    }

    /// Folds all but the last [`RETAINED_FRAMES`] frames into one initial snapshot.
    fn compact(&mut self) {
        let oldest = self.frames.len() - RETAINED_FRAMES;
        let mut before = Model::default();
        for timed in self.frames.drain(..oldest) {
            // Cannot fail: `read` and `extend` reject gaps.
            before.apply(timed.frame, false).unwrap_or_default();
        }
        let (first, at_ms) = self.frames.first().map_or((Duration::ZERO, 0), |first| (first.shown_at, first.at_ms));
        self.frames.iter_mut().for_each(|timed| timed.shown_at -= first);
        if let Some(overview) = before.overview() {
            let frame = StreamFrame::snapshot(overview.clone());
            self.frames.insert(0, TimedFrame { shown_at: Duration::ZERO, at_ms, frame });
        }
        self.now = self.now.saturating_sub(first);
        self.applied = (self.applied + 1).saturating_sub(oldest);
        self.earlier = if self.earlier > oldest { self.earlier + 1 - oldest } else { 0 };
    }

    /// Appends a frame. Without `at_ms`, it takes the previous frame's timestamp.
    fn push(&mut self, at_ms: Option<u64>, frame: StreamFrame) {
        let before = self.frames.last().map_or((Duration::ZERO, 0), |last| (last.shown_at, last.at_ms));
        let at_ms = at_ms.unwrap_or(0).max(before.1);
        let passed_ms = if before.1 == 0 { 0 } else { at_ms.saturating_sub(before.1).min(LONGEST_PAUSE_MS) };
        self.frames.push(TimedFrame { shown_at: before.0 + Duration::from_millis(passed_ms), at_ms, frame });
    }

    /// Returns the original time of the last played frame, in Unix milliseconds.
    pub fn clock_ms(&self) -> u64 {
        self.applied.checked_sub(1).and_then(|last| self.frames.get(last)).map_or(0, |last| last.at_ms)
    }

    /// Converts Unix milliseconds to a playback position. Returns `None` for a time before the recording.
    pub fn moment(&self, at_ms: u64) -> Option<Duration> {
        let entries = self.frames.iter().filter(|timed| timed.entry().is_some());
        // A link to a backdated event leads to the position at which the event was reported.
        let exact = entries.clone().rfind(|timed| timed.entry().is_some_and(|entry| entry.at_ms == at_ms));
        let last = entries.take_while(|timed| timed.at_ms <= at_ms).last();
        exact.or(last).map(|timed| timed.shown_at)
    }

    /// Returns the time of the last frame, in Unix milliseconds.
    pub fn last_ms(&self) -> u64 {
        self.frames.last().map_or(0, |last| last.at_ms)
    }

    /// Returns a histogram of matching events over playback time.
    pub fn counts(&self, buckets: usize, is_wanted: impl Fn(&Event) -> bool) -> Vec<usize> {
        let mut counts = vec![0_usize; buckets];
        let wanted = self
            .frames
            .iter()
            .filter(|timed| timed.entry().is_some_and(|entry| !entry.event.is_routine() && is_wanted(&entry.event)));
        for timed in wanted {
            let bucket = timed.shown_at.as_millis() * buckets as u128 / (self.end().as_millis() + 1);
            if let Some(count) = usize::try_from(bucket).ok().and_then(|bucket| counts.get_mut(bucket)) {
                *count += 1;
            }
        }
        counts
    }

    /// Returns the matching entries played so far, newest first.
    pub fn newest_first(&self, is_wanted: impl Fn(&Event) -> bool) -> impl Iterator<Item = &Entry> {
        let played = self.frames.iter().take(self.applied);
        let before = played.clone().take(1).flat_map(|first| match &first.frame {
            StreamFrame::Snapshot { overview, .. } => overview.log.iter().rev().collect(),
            _ => Vec::new(),
        });
        played
            .rev()
            .filter_map(TimedFrame::entry)
            .chain(before)
            .filter(move |entry| !entry.event.is_hidden() && !entry.event.is_routine() && is_wanted(&entry.event))
    }
}

impl TimedFrame {
    fn entry(&self) -> Option<&Entry> {
        match &self.frame {
            StreamFrame::Batch { entries } => entries.last(),
            StreamFrame::Snapshot { .. } | StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => None,
        }
    }
}

impl Playback for Replay {
    fn now(&self) -> Duration {
        self.now
    }

    fn end(&self) -> Duration {
        self.frames.last().map_or(Duration::ZERO, |last| last.shown_at)
    }

    fn rewind(&mut self) {
        (self.now, self.applied) = (Duration::ZERO, 0);
    }

    fn advance(&mut self, until: Duration, _should_continue: &dyn Fn() -> bool) {
        self.now = until.min(self.end());
    }

    fn tell(&mut self, model: &mut Model, is_visible: bool) -> bool {
        let before = self.applied;
        for timed in self.frames.iter().skip(self.applied).take_while(|timed| timed.shown_at <= self.now) {
            self.applied += 1;
            // Cannot fail: `read` rejects gaps.
            model.apply(timed.frame.clone(), is_visible).unwrap_or_default();
        }
        self.applied > before
    }
}

/// Extracts the format version without parsing the recording, since other versions may have a different schema.
fn format_version(recording: &str) -> Option<u32> {
    let (_, rest) = recording.split_once("\"format\":")?;
    rest.trim_start().split(|mark: char| !mark.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use shared::ids::{PeerId, Version};
    use shared::wire::stream::{FLEET_VERSION, VERSION};

    use super::*;

    fn started(seq: u64, at_ms: u64) -> Entry {
        let (peer, port) = (PeerId([u8::try_from(seq).unwrap(); 32]), 9000 + u16::try_from(seq).unwrap());
        let addr = ([127, 0, 0, 1], port).into();
        Entry { seq, at_ms, event: Event::PeerStarted { peer, addr, files: 0 } }
    }

    fn recording() -> String {
        let overview = Overview::new(10, true);
        let entries = vec![started(1, 5000), started(2, 5010), started(3, 9000)];
        let frames = [StreamFrame::snapshot(overview), StreamFrame::Batch { entries }];
        serde_json::to_string(&frames).unwrap()
    }

    #[test]
    fn seeking_restores_state_and_shortens_pauses() {
        let mut replay = Replay::read(&recording()).unwrap();
        assert_eq!((replay.end(), replay.counts(4, |_| true)), (Duration::from_millis(1010), vec![2, 0, 0, 1]));
        assert_eq!(replay.counts(4, |event| event.topic() == "file"), [0; 4]);
        let mut model = Model::default();
        let mut at = |ms| {
            let to = Duration::from_millis(ms);
            if to < replay.now() {
                replay.rewind();
            }
            replay.advance(to, &|| true);
            replay.tell(&mut model, true);
            (model.overview().unwrap().peers.len(), replay.clock_ms())
        };
        let seen = [0, 9, 10, 1009, 99_999, 10, 0].map(&mut at);
        assert_eq!(seen, [(1, 5000), (1, 5000), (2, 5010), (2, 5010), (3, 9000), (2, 5010), (1, 5000)]);
        let moments = [4999, 5000, 5011, 9000, u64::MAX].map(|at_ms| replay.moment(at_ms).map(|at| at.as_millis()));
        assert_eq!(moments, [None, Some(0), Some(10), Some(1010), Some(1010)]);
    }

    #[test]
    fn live_recording_grows_and_trims_oldest_frames() {
        assert!(
            matches!(Replay::default().extend(vec![started(1, 1)]), Err(ReplayError::Gap)),
            "a snapshot must come first"
        );
        let mut overview = Overview::new(10, true);
        overview.apply(started(1, 5000));
        let mut live = Replay::after_state(overview);
        live.hear("").unwrap();
        let batch = serde_json::to_string(&StreamFrame::Batch { entries: vec![started(2, 5001)] }).unwrap();
        live.hear(&format!("{batch},{batch},")).unwrap();
        live.advance(live.end(), &|| true);
        live.tell(&mut Model::default(), true);
        assert_eq!(live.newest_first(|_| true).map(|entry| entry.seq).collect::<Vec<_>>(), [2, 1]);

        let mut replay = Replay::read(&recording()).unwrap();
        let shown = |replay: &mut Replay, model: &mut Model| {
            replay.advance(replay.end(), &|| true);
            replay.tell(model, false);
            let newest = replay.newest_first(|event| event.is_about(&PeerId([2; 32]))).map(|entry| entry.seq);
            (replay.last_ms(), newest.collect::<Vec<_>>())
        };
        let mut model = Model::default();
        replay.extend(vec![started(3, 9000), started(4, 9001)]).unwrap();
        assert_eq!(shown(&mut replay, &mut model), (9001, vec![2]));
        assert!(matches!(replay.extend(vec![started(6, 9002)]), Err(ReplayError::Gap)));

        let many = u64::try_from(2 * RETAINED_FRAMES).unwrap() + 3;
        let again = |seq| Entry { seq, ..started(2, 9002) };
        replay.extend((5..=many).map(again).collect()).unwrap();
        assert_eq!((replay.frames.len(), replay.applied), (RETAINED_FRAMES + 1, 0), "the played frames were trimmed");
        assert_eq!(shown(&mut replay, &mut model).1.len(), RETAINED_FRAMES + LOG_LIMIT);
        assert_eq!(model.overview().map(|overview| (overview.seq, overview.peers.len())), Some((many, 4)));
        replay.rewind();
        let mut fresh = Model::default();
        shown(&mut replay, &mut fresh);
        assert_eq!(fresh.overview(), model.overview());
    }

    #[test]
    fn history_survives_server_restart() {
        let mut playback = Replay::read(&recording()).unwrap().of_run(7, Replay::default());
        let snapshot = |began_ms, last| {
            let mut overview = Overview::new(10, true);
            (1..=last).for_each(|seq| overview.apply(started(seq, 9000 + seq)));
            let overview = Box::new(overview);
            serde_json::to_string(&StreamFrame::Snapshot { format: VERSION, began_ms, missed: 0, overview }).unwrap()
        };
        // A second snapshot from the same run, as sent when a peer restarts with stored state.
        playback.hear(&snapshot(7, 5)).unwrap();
        assert_eq!((playback.seq(), playback.counts(1, |_| true)), (5, vec![5]));
        assert!(matches!(playback.hear(&snapshot(8, 6)), Err(ReplayError::Gap)), "different server run");

        let mut playback = Replay::read(&recording()).unwrap().of_run(8, playback);
        assert_eq!((playback.seq(), playback.counts(1, |_| true)), (3, vec![8]));
        let mut model = Model::default();
        playback.advance(playback.end(), &|| true);
        playback.tell(&mut model, false);
        assert_eq!(model.overview().map(|overview| (overview.seq, overview.peers.len())), Some((3, 3)));
    }

    #[test]
    fn history_survives_a_restart_that_the_stream_has_not_seen_and_a_second_download() {
        let of_second_run = || Replay::read(&recording().replace(r#""began_ms":0"#, r#""began_ms":8"#)).unwrap();
        let mut playback = Replay::read(&recording()).unwrap().of_run(7, Replay::default());
        for known_to_stream in [7, 8] {
            playback = of_second_run().of_run(known_to_stream, playback);
            assert_eq!((playback.seq(), playback.counts(1, |_| true)), (3, vec![6]));
        }
    }

    #[test]
    fn invalid_recordings_are_rejected() {
        for (text, expected) in [("", "invalid recording"), ("[]", "is empty"), ("{}", "invalid recording")] {
            assert!(Replay::read(text).unwrap_err().to_string().contains(expected), "{text}");
        }
        let older = format!("[{{\"type\":\"snapshot\",\"format\":{},\"overview\":{{}}}}]", VERSION - 1);
        assert!(matches!(Replay::read(&older), Err(ReplayError::Format)));
        let gap = recording().replacen("\"seq\":2", "\"seq\":3", 1);
        assert!(matches!(Replay::read(&gap), Err(ReplayError::Gap)), "{gap}");
    }

    fn routine(seq: u64, at_ms: u64) -> Entry {
        Entry {
            seq,
            at_ms,
            event: Event::RolloutChanged { file: "f".parse().unwrap(), version: Version(1), counts: None },
        }
    }

    #[test]
    fn backdated_events_do_not_move_the_clock_and_routine_ones_are_not_listed() {
        let overview = Box::new(Overview::new(10, true));
        let snapshot = StreamFrame::Snapshot { format: FLEET_VERSION, began_ms: 0, missed: 0, overview };
        let entries = vec![started(1, 5000), routine(2, 5100), started(3, 5010), started(4, 5110), started(5, 5020)];
        let mut replay =
            Replay::read(&serde_json::to_string(&[snapshot, StreamFrame::Batch { entries }]).unwrap()).unwrap();
        assert_eq!((replay.end(), replay.last_ms()), (Duration::from_millis(110), 5110));
        assert_eq!(replay.moment(5010), Some(Duration::from_millis(100)));
        replay.advance(replay.end(), &|| true);
        replay.tell(&mut Model::default(), false);
        assert_eq!(replay.newest_first(|_| true).map(|entry| entry.seq).collect::<Vec<_>>(), [5, 4, 3, 1]);
    }

    #[test]
    fn snapshot_log_replays_across_omitted_events() {
        let mut overview = Overview::new(10, true);
        let mut replay = Replay::after_state(overview.clone());
        for entry in [routine(1, 5000), started(2, 5000), started(3, 5010)] {
            overview.apply(entry);
        }
        replay.hear(&serde_json::to_string(&StreamFrame::snapshot(overview)).unwrap()).unwrap();
        let mut model = Model::default();
        replay.tell(&mut model, false);
        assert_eq!(model.overview().unwrap().peers.len(), 1);
    }
}
