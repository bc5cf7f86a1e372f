//! Upload progress and speed measurement.

use std::collections::VecDeque;

use shared::ids::{FileId, Version};
use shared::wire::rest::FileOut;

/// Sliding window for the upload speed. An untuned compromise between a steady and a responsive reading.
const WINDOW_MS: u64 = 2000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UploadPhase {
    /// Queued behind other uploads.
    Waiting,
    Sending {
        /// Bytes sent.
        sent: u64,
        /// Total size in bytes.
        total: u64,
        /// Upload speed in bytes per second. `None` until enough time has passed to measure it.
        speed: Option<u64>,
    },
    /// All bytes are sent and the server is writing them to stable storage.
    Storing,
    /// The server acknowledged the upload.
    Stored(Box<FileOut>),
    /// The request failed. If only the response was lost, the file may still have been stored.
    Failed {
        detail: String,
        /// Whether another client changed the file in the meantime.
        conflict: bool,
    },
    Cancelled {
        /// Whether sending had started. If so, the file may have been stored: browsers do not report how much arrived.
        has_begun: bool,
    },
}

impl UploadPhase {
    /// Returns whether the upload has succeeded, failed or been cancelled.
    pub fn is_over(&self) -> bool {
        matches!(self, Self::Stored(_) | Self::Failed { .. } | Self::Cancelled { .. })
    }

    /// Returns the file ID and version that the server assigned, once stored.
    pub fn stored(&self) -> Option<(FileId, Version)> {
        let Self::Stored(file) = self else { return None };
        Some((file.id.parse().ok()?, Version(file.version)))
    }

    pub fn is_stored(&self) -> bool {
        matches!(self, Self::Stored(_))
    }

    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Failed { conflict: true, .. })
    }

    /// Returns the retry button's label, or `None` if the upload cannot be retried.
    pub fn retry_words(&self) -> Option<&'static str> {
        match self {
            Self::Failed { conflict: true, .. } => Some("Replace the newer version"),
            Self::Failed { conflict: false, .. } | Self::Cancelled { .. } => Some("Retry"),
            Self::Waiting | Self::Sending { .. } | Self::Storing | Self::Stored(_) => None,
        }
    }
}

/// Estimates the seconds remaining at `speed` bytes per second, rounded up. `None` if `speed` is zero.
pub fn remaining_secs(sent: u64, total: u64, speed: u64) -> Option<u64> {
    (speed > 0).then(|| total.saturating_sub(sent).div_ceil(speed))
}

/// Measures the speed of one upload from its progress.
#[derive(Debug, Clone)]
pub struct SpeedMeter {
    /// Pairs of (time in milliseconds, total bytes sent).
    samples: VecDeque<(u64, u64)>,
}

impl SpeedMeter {
    pub fn new(now_ms: u64) -> Self {
        Self { samples: [(now_ms, 0)].into() }
    }

    /// Records the total bytes sent and returns the speed in bytes per second, once the samples span 100 ms.
    pub fn note(&mut self, now_ms: u64, sent: u64) -> Option<u64> {
        while self.samples.len() > 1 && self.samples.get(1).is_some_and(|(at, _)| at + WINDOW_MS <= now_ms) {
            self.samples.pop_front();
        }
        let (since_ms, before) = self.samples.front().copied().unwrap_or((now_ms, sent));
        self.samples.push_back((now_ms, sent));
        let elapsed_ms = now_ms.checked_sub(since_ms).filter(|elapsed| *elapsed >= 100)?;
        Some(sent.saturating_sub(before).saturating_mul(1000) / elapsed_ms)
    }
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::{SpeedMeter as Meter, remaining_secs as left_s};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_uses_two_second_window() {
        let mut meter = SpeedMeter::new(0);
        assert_eq!(meter.note(1000, 5000), Some(5000));
        let speeds: Vec<_> = (2..10).map(|s| meter.note(s * 1000, 5000 + (s - 1) * 1000)).collect();
        assert_eq!(speeds.last(), Some(&Some(1000)));
        assert!(meter.samples.len() <= 4);
    }

    #[test]
    fn remaining_time_follows_speed() {
        assert_eq!(
            [remaining_secs(0, 1000, 100), remaining_secs(950, 1000, 100), remaining_secs(1000, 1000, 100)],
            [Some(10), Some(1), Some(0)]
        );
        assert_eq!(remaining_secs(0, 1000, 0), None, "a stalled upload has no estimate");
    }

    #[test]
    fn short_interval_gives_no_speed() {
        let mut meter = SpeedMeter::new(0);
        assert_eq!(meter.note(20, 1_000_000), None);
    }
}
