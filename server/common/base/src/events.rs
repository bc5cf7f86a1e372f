//! The in-process event hub. Maintains the [`Overview`] and recent history, and fans events out in frames that are
//! encoded once for all subscribers.

pub mod format;
pub mod frame;
mod recording;
mod releases;
pub mod subscription;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use shared::wire::condition::Condition;
use shared::wire::event::{Entry, Event};
use shared::wire::overview::{Overview, RestoredFiles};
use shared::wire::release_event::ReleaseEntry;
use shared::wire::stream::{OutboxView, StreamPosition};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::blocking::spawn_blocking;
use crate::clock;
use crate::events::format::StreamFormat;
use crate::events::recording::Recording;
use crate::events::subscription::Subscription;

/// How long the JSON of recent events is cached, so that a burst of requests serialises them only once.
const RECORDING_CACHE_TTL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct HubState {
    overview: Overview,
    recording: Recording,
    releases: VecDeque<ReleaseEntry>,
    outbox: Option<OutboxView>,
    /// Number of bulk loads, which change the overview without emitting an event.
    loads: u64,
    /// Sequence number of the last event before the latest bulk load.
    loaded_after: u64,
    /// Number of updates that a bridge has forwarded.
    forwarded: u64,
    /// Whether new events are discarded.
    is_closed: bool,
}

/// Collects events and distributes them to subscribers. Clones share state.
#[derive(Debug, Clone)]
pub struct Hub {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// When sequence numbering started, in Unix milliseconds.
    began_ms: u64,
    /// Locked briefly, never across an await.
    state: Mutex<HubState>,
    /// The cached JSON recording in each format, and its creation time.
    cached_recording: tokio::sync::Mutex<BTreeMap<StreamFormat, (Instant, Bytes)>>,
    /// Wakes subscribers when there is something to send.
    wakeup: watch::Sender<()>,
}

impl Hub {
    /// Creates an empty hub that tracks at most `file_limit` files.
    pub fn new(file_limit: u32, bridge: bool) -> Self {
        Self::from_overview(Overview::new(file_limit, bridge))
    }

    /// Creates a hub for a standalone peer, which has no broker or bridge.
    pub fn of_a_peer(file_limit: u32) -> Self {
        Self::from_overview(Overview { broker: None, ..Overview::new(file_limit, false) })
    }

    fn from_overview(overview: Overview) -> Self {
        let recording = Recording::starting_from(&overview);
        let state = Mutex::new(HubState {
            overview,
            recording,
            releases: VecDeque::new(),
            outbox: None,
            loads: 0,
            loaded_after: 0,
            forwarded: 0,
            is_closed: false,
        });
        let (began_ms, wakeup) = (clock::now_ms(), watch::Sender::new(()));
        Self { inner: Arc::new(Inner { began_ms, state, cached_recording: tokio::sync::Mutex::default(), wakeup }) }
    }

    /// Publishes an event with the current time.
    pub fn emit(&self, event: Event) {
        self.publish(event, clock::now_ms);
    }

    /// Publishes an event that happened on another machine at `at_ms`, by this machine's clock.
    pub fn emit_at(&self, at_ms: u64, event: Event) {
        self.publish(event, || at_ms);
    }

    fn publish(&self, event: Event, at_ms: impl FnOnce() -> u64) {
        let mut state = self.inner.state.lock();
        if state.is_closed {
            return;
        }
        state.forwarded += u64::from(matches!(event, Event::FileForwarded { .. }));
        self.append(state, at_ms(), event);
    }

    fn append(&self, mut state: MutexGuard<'_, HubState>, at_ms: u64, event: Event) {
        let entry = Entry { seq: state.overview.seq + 1, at_ms, event };
        state.overview.apply(entry.clone());
        let is_first = state.recording.record(entry);
        drop(state);
        // Wake subscribers only once per batch.
        if is_first {
            self.inner.wakeup.send_replace(());
        }
    }

    /// Discards all further events. Called at shutdown, so that subscribers do not mistake stopping components for
    /// network failures.
    pub fn close(&self) {
        self.inner.state.lock().is_closed = true;
    }

    /// Raises a health condition. Publishes and logs it only if it is new or its human-readable `detail` changed.
    pub fn raise(&self, condition: Condition, detail: impl Into<String>) {
        let detail = detail.into();
        if self.begin(condition, detail.clone()) {
            warn!("{condition}: {detail}");
        }
    }

    /// Clears a health condition. Publishes and logs the change if the condition was active.
    pub fn clear(&self, condition: Condition) {
        if self.end(condition) {
            info!("condition cleared: {condition}");
        }
    }

    /// Like [`Hub::raise`], without logging. Returns whether the condition is new or changed.
    pub fn begin(&self, condition: Condition, detail: String) -> bool {
        let known = self.read(|overview| overview.conditions.get(&condition).is_some_and(|now| now.detail == detail));
        if !known {
            self.emit(Event::ConditionRaised { condition, detail });
        }
        !known
    }

    /// Like [`Hub::clear`], without logging. Returns whether the condition was active.
    pub fn end(&self, condition: Condition) -> bool {
        let was_active = self.is_active(condition);
        if was_active {
            self.emit(Event::ConditionCleared { condition });
        }
        was_active
    }

    pub fn is_active(&self, condition: Condition) -> bool {
        self.read(|overview| overview.conditions.contains_key(&condition))
    }

    /// Returns the number of updates that a bridge has forwarded.
    pub fn forwarded(&self) -> u64 {
        self.inner.state.lock().forwarded
    }

    /// Updates the outbox counts. Subscribers receive changed counts immediately.
    pub fn count_outbox(&self, counts: OutboxView) {
        self.inner.state.lock().outbox = Some(counts);
        self.inner.wakeup.send_replace(());
    }

    /// Loads the file versions that a peer restored from disk into the overview, without emitting an event for each.
    pub fn load(&self, restored: RestoredFiles) {
        let recorded = recording::newest_of(&restored);
        let mut state = self.inner.state.lock();
        let last = state.overview.seq;
        state.recording.record_restored(recorded, last);
        state.overview.load(restored);
        state.loads += 1;
        state.loaded_after = last;
        drop(state);
        self.inner.wakeup.send_replace(());
    }

    /// Lowers a file in the overview to the signed `update` that replaced a forged version.
    pub fn roll_back(&self, update: &FileUpdate) {
        let mut state = self.inner.state.lock();
        state.overview.roll_back(&update.file, update.version, update.deleted);
        state.loads += 1;
        state.loaded_after = state.overview.seq;
        drop(state);
        self.inner.wakeup.send_replace(());
    }

    /// Returns recent history as a JSON array of frames. The result is large, so it is cached briefly.
    ///
    /// # Errors
    /// Fails if serialisation fails.
    pub async fn recording(&self, format: StreamFormat) -> io::Result<Bytes> {
        // Hold the lock while encoding, so that concurrent callers share the result.
        let mut cached = self.inner.cached_recording.lock().await;
        if let Some((at, json)) = cached.get(&format)
            && at.elapsed() < RECORDING_CACHE_TTL
        {
            return Ok(json.clone());
        }
        let recording = self.recent_history();
        let began_ms = self.inner.began_ms;
        let json = Bytes::from(spawn_blocking(move || recording.json(began_ms, format)).await??);
        cached.insert(format, (Instant::now(), json.clone()));
        Ok(json)
    }

    /// Returns up to `limit` matching entries with sequence numbers below `before`, newest first.
    pub fn recorded(&self, before: u64, limit: u32, predicate: impl Fn(&Event) -> bool) -> Vec<Entry> {
        let recording = self.recent_history();
        let wanted = recording.newest_first().filter(|entry| entry.seq < before && predicate(&entry.event));
        wanted.take(usize::try_from(limit).unwrap_or(usize::MAX)).cloned().collect()
    }

    fn recent_history(&self) -> Recording {
        let mut state = self.inner.state.lock();
        state.recording.close_batch();
        state.recording.clone()
    }

    /// Calls `read` on the overview under the hub's lock, so it must return quickly.
    pub fn read<T>(&self, read: impl FnOnce(&Overview) -> T) -> T {
        read(&self.inner.state.lock().overview)
    }

    /// Subscribes to events, starting with a snapshot.
    pub fn subscribe(&self) -> Subscription {
        Subscription::new(self.clone(), None)
    }

    /// Resumes the stream at an earlier position, or starts with a snapshot if that position is unavailable.
    pub fn resume(&self, position: StreamPosition) -> Subscription {
        Subscription::new(self.clone(), Some(position))
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;
    use shared::wire::stream::StreamFrame;

    use super::*;

    fn learned(port: u16) -> Event {
        Event::PeerLearned { peer: PeerId([1; 32]), addr: ([127, 0, 0, 1], port).into() }
    }

    #[tokio::test(start_paused = true)]
    async fn recording_is_cached_briefly() {
        let hub = Hub::new(10, true);
        hub.emit(learned(1));
        let first = hub.recording(StreamFormat::Basic).await.unwrap();
        hub.emit(learned(2));
        assert_eq!(hub.recording(StreamFormat::Basic).await.unwrap(), first);
        tokio::time::advance(RECORDING_CACHE_TTL).await;
        let frames: Vec<StreamFrame> =
            serde_json::from_slice(&hub.recording(StreamFormat::Basic).await.unwrap()).unwrap();
        assert!(matches!(
            &frames[..],
            [StreamFrame::Snapshot { began_ms, .. }, StreamFrame::Batch { .. }, StreamFrame::Batch { .. }]
                if *began_ms == hub.inner.began_ms
        ));
    }

    #[test]
    fn conditions_emit_events_only_on_change() {
        let hub = Hub::new(10, true);
        hub.raise(Condition::LostContents, "two");
        hub.raise(Condition::LostContents, "two");
        assert_eq!(hub.read(|overview| (overview.seq, overview.conditions.len())), (1, 1));
        hub.raise(Condition::LostContents, "three");
        assert_eq!(hub.read(|overview| overview.conditions[&Condition::LostContents].detail.clone()), "three");
        hub.clear(Condition::LostContents);
        hub.clear(Condition::LostContents);
        assert_eq!(hub.read(|overview| (overview.seq, overview.conditions.len())), (3, 0));
    }
}
