//! Detects a dashboard that processes the event stream more slowly than the server sends it.

use shared::wire::stream::StreamFrame;

/// Frames that are older are dropped in favour of a snapshot.
const MAX_LAG_MS: i128 = 2000;

/// Measures the age of one connection's frames, without assuming that the browser's and the server's clocks agree.
#[derive(Debug, Clone, Copy, Default)]
pub struct LagMeter {
    /// The smallest difference between a heartbeat's arrival and its server time.
    offset_ms: Option<i128>,
    /// The latest server time in any frame. Entries from machines can be backdated.
    server_ms: u64,
}

impl LagMeter {
    /// Records a frame that is processed at `now_ms`, by the browser's clock, and returns whether it is too old to show.
    pub fn is_late(&mut self, frame: &StreamFrame, now_ms: u64) -> bool {
        let at_ms = match frame {
            StreamFrame::Heartbeat { at_ms, .. } => {
                let offset_ms = i128::from(now_ms) - i128::from(*at_ms);
                self.offset_ms = Some(self.offset_ms.map_or(offset_ms, |least| least.min(offset_ms)));
                *at_ms
            }
            StreamFrame::Batch { entries } => entries.iter().map(|entry| entry.at_ms).max().unwrap_or(0),
            StreamFrame::Snapshot { .. } | StreamFrame::Kept(_) => return false,
        };
        self.server_ms = self.server_ms.max(at_ms);
        self.offset_ms.is_some_and(|offset_ms| i128::from(now_ms) - i128::from(self.server_ms) - offset_ms > MAX_LAG_MS)
    }
}

#[cfg(test)]
mod tests {
    use shared::wire::event::{Entry, Event};

    use super::*;

    fn heartbeat(at_ms: u64) -> StreamFrame {
        StreamFrame::Heartbeat { at_ms, seq: 0, outbox: None }
    }

    fn batch(at_ms: u64) -> StreamFrame {
        StreamFrame::Batch { entries: vec![Entry { seq: 1, at_ms, event: Event::FaultHealed { number: 1 } }] }
    }

    #[test]
    fn backlog_is_detected_after_two_seconds_whatever_the_browsers_clock() {
        for start_ms in [0, 50_000, 3_600_000] {
            let mut meter = LagMeter::default();
            assert!(!meter.is_late(&heartbeat(50_000), start_ms));
            assert!(!meter.is_late(&batch(50_100), start_ms + 2100));
            assert!(meter.is_late(&batch(50_200), start_ms + 2201));
            assert!(meter.is_late(&heartbeat(52_000), start_ms + 26_000));
        }
    }

    #[test]
    fn backdated_entries_and_a_slow_first_frame_are_not_a_backlog() {
        let mut meter = LagMeter::default();
        assert!(!meter.is_late(&heartbeat(50_000), 55_000));
        assert!(!meter.is_late(&heartbeat(56_000), 56_000));
        assert!(!meter.is_late(&batch(1000), 57_900));
    }
}
