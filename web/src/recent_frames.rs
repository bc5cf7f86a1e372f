//! A buffer of recently received stream frames.

use shared::wire::stream::StreamFrame;

/// Buffer limit in bytes, roughly the size of the server's recording. After an overflow the recording is fetched again.
const BUFFER_LIMIT: usize = 5_000_000;

#[derive(Debug, Default)]
pub struct RecentFrames {
    /// When the last frame arrived, in Unix milliseconds by the browser's clock.
    pub at_ms: Option<u64>,
    /// The JSON of the frames received since the buffer was last taken, or `None` if any are missing.
    pub latest: Option<String>,
}

impl RecentFrames {
    /// Records a received frame and its JSON `text`.
    pub fn note(&mut self, frame: &StreamFrame, text: &str) {
        self.at_ms = Some(now_ms());
        match (frame, &mut self.latest) {
            (StreamFrame::Heartbeat { .. }, _) => {}
            (_, Some(before)) if before.len() < BUFFER_LIMIT => {
                before.push_str(text);
                before.push(',');
            }
            _ => self.latest = None,
        }
    }
}

/// Returns the browser's wall clock in Unix milliseconds.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "whole milliseconds since 1970")]
pub fn now_ms() -> u64 {
    js_sys::Date::now() as u64
}

/// Returns the seconds since an RFC 3339 time, by the browser's clock.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a time in the future saturates to 0")]
pub(crate) fn age_s(time: &str) -> u64 {
    ((js_sys::Date::now() - js_sys::Date::parse(time)) / 1000.0) as u64
}

/// Returns the seconds until an RFC 3339 time, by the browser's clock and rounded up.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a time in the past saturates to 0")]
pub(crate) fn remaining_s(time: &str) -> u64 {
    ((js_sys::Date::parse(time) - js_sys::Date::now()) / 1000.0).ceil() as u64
}
