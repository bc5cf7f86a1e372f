//! Tracks a subscriber's position in the event stream and schedules its next frame.

use std::sync::Arc;

use shared::wire::overview::SNAPSHOT_FILES;
use shared::wire::stream::{FLEET_VERSION, HEARTBEAT, OutboxView, StreamFrame, StreamPosition};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::clock;
use crate::events::frame::Frame;
use crate::events::{Hub, HubState};

/// A subscriber that lags by more events gets a snapshot, so that it does not show stale state as live. About one
/// second of a busy overlay.
const MAX_LAG: u64 = 4096;

/// A cursor into the event stream, with no queue of its own. A subscriber that lags too far gets a snapshot and the
/// number of missed events.
#[derive(Debug)]
pub struct Subscription {
    hub: Hub,
    wakeup: watch::Receiver<()>,
    /// Sequence number of the last event delivered.
    seen: u64,
    /// The hub's bulk load count at the last snapshot, or `None` before the first snapshot.
    loaded: Option<u64>,
    /// The outbox counts last delivered.
    outbox: Option<OutboxView>,
    heartbeat_at: Instant,
}

enum Due {
    Now(Arc<Frame>),
    At(Instant),
}

impl HubState {
    /// Returns whether a subscriber at sequence number `seen` can catch up without a snapshot.
    fn can_resume_from(&self, seen: u64) -> bool {
        let behind = self.overview.seq.checked_sub(seen);
        behind.is_some_and(|behind| behind <= MAX_LAG) && self.recording.goes_back_to(seen)
    }
}

impl Subscription {
    /// Creates a subscription, resuming at the given position if all later events are available.
    pub(super) fn new(hub: Hub, position: Option<StreamPosition>) -> Self {
        let resumed = position.filter(|position| position.began_ms == hub.inner.began_ms).and_then(|position| {
            let state = hub.inner.state.lock();
            // A subscriber that saw an event after the last bulk load also received the snapshot for that load.
            let has_loaded = state.loads == 0 || state.loaded_after < position.seq;
            (has_loaded && state.can_resume_from(position.seq)).then_some((position.seq, state.loads))
        });
        let (seen, loaded) = resumed.unzip();
        let wakeup = hub.inner.wakeup.subscribe();
        Self { hub, wakeup, seen: seen.unwrap_or(0), loaded, outbox: None, heartbeat_at: Instant::now() }
    }

    /// Returns the next frame: a snapshot at the start or after lagging, otherwise a batch of events or a heartbeat.
    /// Cancel safe.
    pub async fn next_frame(&mut self) -> Arc<Frame> {
        loop {
            self.wakeup.mark_unchanged();
            match self.due() {
                Due::Now(frame) => return frame,
                Due::At(moment) => tokio::select! {
                    () = sleep_until(moment) => {}
                    changed = self.wakeup.changed() => drop(changed), // the hub keeps the sender alive
                },
            }
        }
    }

    /// Forces the next frame to be a snapshot.
    pub fn begin_anew(&mut self) {
        self.loaded = None;
    }

    fn due(&mut self) -> Due {
        let hub = self.hub.clone();
        let mut state = hub.inner.state.lock();
        let now = Instant::now();
        let Some(loaded) = self.loaded else { return self.snapshot(&mut state, 0) };
        if !state.can_resume_from(self.seen) {
            let missed = state.overview.seq - self.seen;
            return self.snapshot(&mut state, missed);
        }
        if self.heartbeat_at <= now || self.outbox != state.outbox {
            return self.heartbeat(&state);
        }
        if state.loads != loaded && state.loaded_after <= self.seen {
            return self.snapshot(&mut state, 0);
        }
        if state.recording.due().is_some_and(|due| due <= now) {
            state.recording.close_batch();
        }
        if let Some((batch, last)) = state.recording.after(self.seen) {
            self.seen = last;
            return Due::Now(batch);
        }
        Due::At(state.recording.due().map_or(self.heartbeat_at, |due| due.min(self.heartbeat_at)))
    }

    fn snapshot(&mut self, state: &mut HubState, missed: u64) -> Due {
        // Close the batch so that events covered by the snapshot are not sent again.
        state.recording.close_batch();
        let overview = state.overview.recent(SNAPSHOT_FILES);
        (self.seen, self.loaded, self.heartbeat_at) = (overview.seq, Some(state.loads), Instant::now());
        let (began_ms, overview) = (self.hub.inner.began_ms, Box::new(overview));
        Due::Now(Arc::new(Frame::new(StreamFrame::Snapshot { format: FLEET_VERSION, began_ms, missed, overview })))
    }

    fn heartbeat(&mut self, state: &HubState) -> Due {
        (self.outbox, self.heartbeat_at) = (state.outbox, Instant::now() + HEARTBEAT);
        let beat = StreamFrame::Heartbeat { at_ms: clock::now_ms(), seq: self.seen, outbox: state.outbox };
        Due::Now(Arc::new(Frame::new(beat)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shared::ids::{PeerId, Version};
    use shared::wire::event::Event;
    use shared::wire::overview::RestoredFiles;

    use super::*;

    /// The next frame that isn't a heartbeat.
    async fn next(subscriber: &mut Subscription) -> StreamFrame {
        loop {
            match subscriber.next_frame().await.content() {
                StreamFrame::Heartbeat { .. } => {}
                frame => return frame.clone(),
            }
        }
    }

    /// Returns the sequence numbers in the next batch.
    async fn numbers(subscriber: &mut Subscription) -> Vec<u64> {
        let StreamFrame::Batch { entries } = next(subscriber).await else { panic!("expected a batch") };
        entries.iter().map(|entry| entry.seq).collect()
    }

    fn kept() -> RestoredFiles {
        RestoredFiles {
            peer: PeerId([1; 32]),
            versions: vec![("f".parse().unwrap(), Version(1), false)],
            contents: false,
        }
    }

    fn learned(port: u16) -> Event {
        Event::PeerLearned { peer: PeerId([1; 32]), addr: ([127, 0, 0, 1], port).into() }
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_is_followed_by_each_entry_once() {
        let hub = Hub::new(10, true);
        hub.emit(learned(1));
        let mut subscriber = hub.subscribe();
        assert!(
            matches!(next(&mut subscriber).await, StreamFrame::Snapshot { overview, missed: 0, .. } if overview.seq == 1)
        );
        hub.emit(learned(2));
        hub.emit(learned(3));
        assert_eq!(numbers(&mut subscriber).await, [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn subscribers_share_one_batch() {
        let hub = Hub::new(10, true);
        let mut subscribers = [hub.subscribe(), hub.subscribe()];
        for subscriber in &mut subscribers {
            next(subscriber).await;
            subscriber.next_frame().await;
        }
        hub.emit(learned(1));
        let [one, other] = &mut subscribers;
        let (one, other) = tokio::join!(one.next_frame(), other.next_frame());
        assert!(Arc::ptr_eq(&one, &other));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_misses_nothing_within_lag_limit() {
        let hub = Hub::new(10, true);
        let mut subscriber = hub.subscribe();
        next(&mut subscriber).await;
        let limit = MAX_LAG;
        (0..limit).for_each(|_| hub.emit(learned(1)));
        let mut seen = 0;
        while seen < limit {
            let batch = numbers(&mut subscriber).await;
            assert_eq!(batch[0], seen + 1);
            seen = *batch.last().unwrap();
        }
        (0..limit * 2).for_each(|_| hub.emit(learned(1)));
        let StreamFrame::Snapshot { missed, overview, .. } = next(&mut subscriber).await else { panic!("no snapshot") };
        assert_eq!((missed, overview.seq), (limit * 2, limit * 3));
        hub.emit(learned(2));
        assert_eq!(numbers(&mut subscriber).await, [limit * 3 + 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_after_load_reports_no_missed_events() {
        let hub = Hub::new(10, true);
        let mut subscriber = hub.subscribe();
        next(&mut subscriber).await;
        hub.emit(learned(1));
        hub.load(kept());
        hub.emit(learned(2));
        assert_eq!(numbers(&mut subscriber).await, [1], "earlier events must arrive first");
        let StreamFrame::Snapshot { missed, overview, .. } = next(&mut subscriber).await else { panic!("no snapshot") };
        assert_eq!((missed, overview.seq, overview.files.len()), (0, 2, 1));
        hub.emit(learned(3));
        assert_eq!(numbers(&mut subscriber).await, [3]);
    }

    #[tokio::test(start_paused = true)]
    async fn resume_continues_from_position() {
        let hub = Hub::new(10, true);
        let StreamFrame::Snapshot { began_ms, .. } = next(&mut hub.subscribe()).await else { panic!("no snapshot") };
        (1..=5).for_each(|port| hub.emit(learned(port)));
        let at = |seq| StreamPosition { began_ms, seq };
        let mut back = hub.resume(at(0));
        assert_eq!(numbers(&mut back).await, [1, 2, 3, 4, 5]);
        hub.emit(learned(6));
        assert_eq!(numbers(&mut hub.resume(at(5))).await, [6]);
        let gets_snapshot =
            async |position| matches!(next(&mut hub.resume(position)).await, StreamFrame::Snapshot { .. });
        assert!(gets_snapshot(StreamPosition { began_ms: began_ms - 1, seq: 5 }).await, "the server restarted");
        assert!(gets_snapshot(at(7)).await, "the position is in the future");
        hub.load(kept());
        assert!(gets_snapshot(at(6)).await, "the subscriber missed a bulk load");
        hub.emit(learned(7));
        next(&mut hub.subscribe()).await;
        hub.emit(learned(8));
        assert_eq!(numbers(&mut hub.resume(at(7))).await, [8]);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_hub_sends_heartbeats() {
        let hub = Hub::new(10, true);
        hub.emit(learned(1));
        let mut subscriber = hub.subscribe();
        next(&mut subscriber).await;
        let mut beats = Vec::new();
        for _ in 0..3 {
            let frame = subscriber.next_frame().await;
            assert!(matches!(frame.content(), StreamFrame::Heartbeat { seq: 1, outbox: None, .. }));
            beats.push(Instant::now());
        }
        assert_eq!(beats.windows(2).map(|pair| pair[1] - pair[0]).collect::<Vec<_>>(), [HEARTBEAT, HEARTBEAT]);
    }

    #[tokio::test(start_paused = true)]
    async fn busy_hub_sends_heartbeats() {
        let hub = Hub::new(10, true);
        let mut subscriber = hub.subscribe();
        next(&mut subscriber).await;
        let end = Instant::now() + HEARTBEAT * 3;
        let mut beats = 0;
        while Instant::now() < end {
            hub.emit(learned(1));
            beats += u32::from(matches!(subscriber.next_frame().await.content(), StreamFrame::Heartbeat { .. }));
        }
        assert_eq!(beats, 4, "expected one at the start and one per interval");
    }

    #[tokio::test(start_paused = true)]
    async fn outbox_changes_are_sent_immediately() {
        let hub = Hub::new(10, true);
        let mut subscriber = hub.subscribe();
        next(&mut subscriber).await;
        subscriber.next_frame().await;
        let counted = OutboxView { waiting: 13, set_aside: 0 };
        let began = Instant::now();
        hub.count_outbox(counted);
        hub.count_outbox(counted);
        let frame = subscriber.next_frame().await;
        assert!(matches!(frame.content(), StreamFrame::Heartbeat { outbox, .. } if *outbox == Some(counted)));
        assert_eq!(began.elapsed(), Duration::ZERO);
        subscriber.next_frame().await;
        assert_eq!(began.elapsed(), HEARTBEAT, "unchanged counts must wait for the next heartbeat");
    }
}
