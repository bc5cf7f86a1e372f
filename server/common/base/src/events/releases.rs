//! Records release events beside the other events. See [`shared::wire::release_event`].

use std::ops::Range;

use shared::ids::{FileId, Version};
use shared::wire::event::Event;
use shared::wire::release_event::{ReleaseEntry, ReleaseEvent};

use crate::clock;
use crate::events::Hub;

/// Maximum number of recorded release events. It exceeds the lag at which a subscriber gets a snapshot instead.
const LIMIT: usize = 5000;

impl Hub {
    /// Publishes a release event with the current time.
    pub fn emit_release(&self, file: FileId, version: Version, event: ReleaseEvent) {
        let mut state = self.inner.state.lock();
        let entry = ReleaseEntry { seq: state.overview.seq + 1, at_ms: clock::now_ms(), file, version, event };
        // One cue per file and batch is enough, however many machines report.
        let mut unsent = state.releases.iter().rev().take_while(|earlier| state.recording.is_open(earlier.seq));
        if state.is_closed || (entry.is_routine() && unsent.any(|earlier| earlier.file == entry.file)) {
            return;
        }
        if state.releases.len() == LIMIT {
            state.releases.pop_front();
        }
        let at_ms = entry.at_ms;
        state.releases.push_back(entry);
        self.append(state, at_ms, Event::Hidden { peer: None, files: None });
    }

    /// Returns the recorded release events with these sequence numbers, oldest first.
    pub fn releases(&self, numbers: Range<u64>) -> Vec<ReleaseEntry> {
        let state = self.inner.state.lock();
        let first = state.releases.partition_point(|entry| entry.seq < numbers.start);
        state.releases.range(first..).take_while(|entry| entry.seq < numbers.end).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;

    use super::*;

    #[test]
    fn release_events_are_numbered_with_the_others_and_cues_are_coalesced() {
        let hub = Hub::new(10, true);
        let emit = |file: &str, event| hub.emit_release(file.parse().unwrap(), Version(1), event);
        hub.emit(Event::PeerBack { peer: PeerId([1; 32]) });
        emit("a", ReleaseEvent::Progress);
        emit("a", ReleaseEvent::Progress);
        emit("b", ReleaseEvent::Progress);
        emit("a", ReleaseEvent::Health { peer: PeerId([1; 32]), error: None });
        assert_eq!(hub.recorded(u64::MAX, 10, Event::is_hidden).len(), 3);
        emit("a", ReleaseEvent::Progress);
        let numbers = |range| hub.releases(range).iter().map(|entry| entry.seq).collect::<Vec<_>>();
        assert_eq!(numbers(0..u64::MAX), [2, 3, 4, 5], "a cue after its batch was closed must be sent");
        assert_eq!(numbers(3..5), [3, 4]);
    }
}
