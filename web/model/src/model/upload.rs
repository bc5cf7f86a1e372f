//! Upload progress and speed measurement.

use std::collections::VecDeque;
use std::fmt;

use shared::ids::{FileId, Version};
use shared::wire::fleet::RolloutCounts;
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

/// Returns whether an upload has started a staged rollout. `response` then describes a version that does not exist yet.
pub fn is_candidate(response: &FileOut) -> bool {
    response.version > 1 && response.rollout.is_none()
}

/// Numbers of uploads by outcome, for the tray's summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UploadTotals {
    failed: u32,
    /// Stored, but an expected machine has failed or is offline.
    incomplete: u32,
    uploading: u32,
    /// Stored, with a rollout that is in progress, superseded or unknown.
    stored: u32,
    complete: u32,
    cancelled: u32,
}

impl UploadTotals {
    /// Counts one more upload. `counts` looks up the rollout of a stored file.
    pub fn add(&mut self, phase: &UploadPhase, counts: impl FnOnce(&FileOut) -> Option<RolloutCounts>) {
        match phase {
            UploadPhase::Waiting | UploadPhase::Sending { .. } | UploadPhase::Storing => self.uploading += 1,
            UploadPhase::Failed { .. } => self.failed += 1,
            UploadPhase::Cancelled { .. } => self.cancelled += 1,
            UploadPhase::Stored(file) => match counts(file) {
                Some(counts) if counts.is_complete() => self.complete += 1,
                Some(counts) if counts.is_alarm() => self.incomplete += 1,
                Some(_) | None => self.stored += 1,
            },
        }
    }

    pub fn is_alarm(&self) -> bool {
        self.failed > 0 || self.incomplete > 0
    }
}

impl fmt::Display for UploadTotals {
    /// Writes a summary such as `Uploads: 1 failed, 2 complete`, with problems first.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = [
            (self.failed, "failed"),
            (self.incomplete, "not on all machines"),
            (self.uploading, "in progress"),
            (self.stored, "stored"),
            (self.complete, "complete"),
            (self.cancelled, "cancelled"),
        ];
        let parts = totals.iter().filter(|(count, _)| *count > 0).map(|(count, label)| format!("{count} {label}"));
        write!(f, "Uploads: {}", parts.collect::<Vec<_>>().join(", "))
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
