//! Recent event history, stored as stream frames for lagging subscribers and for playback.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use shared::wire::event::Entry;
use shared::wire::overview::{Overview, RestoredFiles, SNAPSHOT_FILES};
use shared::wire::stream::{FLEET_VERSION, StreamFrame};
use tokio::time::Instant;

use crate::events::format::StreamFormat;
use crate::events::frame::Frame;

/// Maximum number of recorded events and restored file versions. About 12 MB: an estimated few minutes of a busy
/// overlay, or days of a quiet one.
const LIMIT: usize = 20_000;
/// How long events are collected into one batch. The dashboard cannot show more than 20 batches a second.
const BATCH_TIME: Duration = Duration::from_millis(50);
/// Maximum events per batch: as many as the dashboard can apply in one animation frame.
const BATCH_LIMIT: usize = 1000;

/// A bounded history of recent events. Cloning copies one pointer per batch.
#[derive(Debug, Clone)]
pub(super) struct Recording {
    /// The overview of peers and files just before the oldest recorded frame.
    before: Arc<Overview>,
    frames: VecDeque<Recorded>,
    /// Events of the batch that is still being collected.
    open: Vec<Entry>,
    due: Option<Instant>,
    size: usize,
}

#[derive(Debug, Clone)]
struct Recorded {
    frame: Arc<Frame>,
    /// Sequence number of the last event in or before this frame.
    last: u64,
    size: usize,
}

impl Recording {
    pub(super) fn starting_from(overview: &Overview) -> Self {
        let before = Arc::new(Overview { file_limit: SNAPSHOT_FILES, ..overview.clone() });
        Self { before, frames: VecDeque::new(), open: Vec::new(), due: None, size: 0 }
    }

    /// Appends an event and returns whether it started a new batch.
    pub(super) fn record(&mut self, entry: Entry) -> bool {
        let begins = self.open.is_empty();
        if begins {
            self.due = Some(Instant::now() + BATCH_TIME);
        }
        self.open.push(entry);
        if self.open.len() >= BATCH_LIMIT {
            self.close_batch();
        }
        begins
    }

    /// Records a peer's restored file versions after the event numbered `last`. See [`newest_of`].
    pub(super) fn record_restored(&mut self, kept: RestoredFiles, last: u64) {
        self.close_batch();
        let size = 1 + kept.versions.len();
        self.push(StreamFrame::Kept(kept), last, size);
    }

    /// Returns when the open batch should be closed, or `None` if it is empty.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether the event numbered `seq` is in the open batch, which no subscriber has received.
    pub(super) fn is_open(&self, seq: u64) -> bool {
        self.open.first().is_some_and(|first| first.seq <= seq)
    }

    pub(super) fn close_batch(&mut self) {
        self.due = None;
        let entries = std::mem::take(&mut self.open);
        if let Some(last) = entries.last().map(|entry| entry.seq) {
            let size = entries.len();
            self.push(StreamFrame::Batch { entries }, last, size);
        }
    }

    /// Returns the first batch with events after `seen`, and its last sequence number.
    pub(super) fn after(&self, seen: u64) -> Option<(Arc<Frame>, u64)> {
        let first = self.frames.partition_point(|recorded| recorded.last <= seen);
        let batch = self.frames.range(first..).find(|recorded| !recorded.frame.entries().is_empty())?;
        Some((Arc::clone(&batch.frame), batch.last))
    }

    /// Iterates over the events of all closed batches, newest first.
    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Entry> {
        self.frames.iter().rev().flat_map(|recorded| recorded.frame.entries().iter().rev())
    }

    /// Returns whether every event after sequence number `seen` is still recorded.
    pub(super) fn goes_back_to(&self, seen: u64) -> bool {
        seen >= self.before.seq
    }

    fn push(&mut self, content: StreamFrame, last: u64, size: usize) {
        self.size += size;
        self.frames.push_back(Recorded { frame: Arc::new(Frame::new(content)), last, size });
        while self.size > LIMIT
            && let Some(oldest) = self.frames.pop_front()
        {
            self.size -= oldest.size;
            let before = Arc::make_mut(&mut self.before);
            oldest.frame.entries().iter().for_each(|entry| before.apply(entry.clone()));
            if let StreamFrame::Kept(kept) = oldest.frame.content() {
                before.load(kept.clone());
            }
        }
    }

    /// Encodes the recording as a JSON array: the initial snapshot, then the frames. `began_ms` identifies the run.
    pub(super) fn json(&self, began_ms: u64, format: StreamFormat) -> io::Result<Vec<u8>> {
        let overview = Box::new(Overview::clone(&self.before));
        let snapshot = Frame::new(StreamFrame::Snapshot { format: FLEET_VERSION, began_ms, missed: 0, overview });
        let mut json = serde_json::to_vec(&[Arc::new(snapshot).in_format(format).content()])?;
        json.pop(); // the closing bracket
        for recorded in &self.frames {
            json.push(b',');
            json.extend_from_slice(recorded.frame.in_format(format).json()?.as_bytes());
        }
        json.push(b']');
        Ok(json)
    }
}

/// Truncates a peer's restored versions to the file limit of a snapshot, keeping the highest IDs, which are the newest
/// files.
pub(super) fn newest_of(kept: &RestoredFiles) -> RestoredFiles {
    let mut versions: Vec<_> = kept.versions.iter().collect();
    versions.sort_unstable();
    let files = usize::try_from(SNAPSHOT_FILES).unwrap_or(usize::MAX);
    let older = versions.len().saturating_sub(files);
    RestoredFiles { versions: versions.into_iter().skip(older).cloned().collect(), ..*kept }
}

#[cfg(test)]
mod tests {
    use shared::ids::{FileId, PeerId, Version};
    use shared::wire::event::Event;

    use super::*;

    fn started(seq: usize) -> Entry {
        let seq = u64::try_from(seq).unwrap();
        let event = Event::PeerStarted { peer: PeerId([1; 32]), addr: ([127, 0, 0, 1], 9001).into(), files: 0 };
        Entry { seq, at_ms: seq, event }
    }

    fn kept(count: u32) -> RestoredFiles {
        let versions = (0..count).map(|file| (format!("{file:06}").parse().unwrap(), Version(1), false)).collect();
        RestoredFiles { peer: PeerId([1; 32]), versions, contents: false }
    }

    fn frames(recording: &Recording) -> Vec<StreamFrame> {
        serde_json::from_slice(&recording.json(1, StreamFormat::Fleet).unwrap()).unwrap()
    }

    #[test]
    fn evicted_entries_fold_into_initial_state() {
        let mut recording = Recording::starting_from(&Overview::new(10, true));
        recording.record_restored(kept(2), 0);
        for seq in 1..=LIMIT + 5 {
            recording.record(started(seq));
        }
        recording.close_batch();
        let frames = frames(&recording);
        let [StreamFrame::Snapshot { overview, .. }, StreamFrame::Batch { entries }, ..] = frames.as_slice() else {
            panic!("{} frames", frames.len())
        };
        let before = u64::try_from(BATCH_LIMIT).unwrap();
        assert_eq!((overview.seq, overview.files.len(), overview.peers.len()), (before, 2, 1));
        assert_eq!((entries[0].seq, recording.size), (before + 1, LIMIT + 5 - BATCH_LIMIT));
        assert!(recording.goes_back_to(before) && !recording.goes_back_to(before - 1));
    }

    #[test]
    fn lagging_reader_gets_batches_in_order() {
        let mut recording = Recording::starting_from(&Overview::new(10, true));
        for last in [2, 5, 9] {
            let first = recording.frames.back().map_or(0, |recorded| recorded.last) + 1;
            for seq in first..=last {
                recording.record(started(usize::try_from(seq).unwrap()));
            }
            recording.record_restored(kept(1), last);
        }
        let ends = |seen| recording.after(seen).map(|(batch, last)| (batch.entries()[0].seq, last));
        assert_eq!(
            [0, 1, 2, 5, 8, 9].map(ends),
            [Some((1, 2)), Some((1, 2)), Some((3, 5)), Some((6, 9)), Some((6, 9)), None]
        );
    }

    #[test]
    fn restored_versions_are_ordered_and_bounded() {
        let mut recording = Recording::starting_from(&Overview::new(10, true));
        recording.record(started(1));
        let mut many = kept(SNAPSHOT_FILES + 7);
        many.versions.reverse();
        recording.record_restored(newest_of(&many), 1);
        recording.record(started(2));
        recording.close_batch();
        let frames = frames(&recording);
        let [_, StreamFrame::Batch { .. }, StreamFrame::Kept(restored), StreamFrame::Batch { .. }] = frames.as_slice()
        else {
            panic!("{frames:?}")
        };
        let first: FileId = "000007".parse().unwrap();
        assert_eq!((restored.versions.len(), &restored.versions[0].0), (SNAPSHOT_FILES.try_into().unwrap(), &first));
        (0..1000).for_each(|_| recording.record_restored(kept(SNAPSHOT_FILES), 2));
        assert!(recording.size <= LIMIT && recording.frames.len() < 40);
    }
}
