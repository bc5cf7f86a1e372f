//! A frame of the event stream, encoded once per format for all subscribers.

use std::io::{self, Write as _};
use std::sync::{Arc, OnceLock};

use axum::extract::ws::Utf8Bytes;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::DeflateEncoder;
use shared::wire::event::Entry;
use shared::wire::stream::StreamFrame;

use crate::events::format::{StreamFormat, to_basic};

/// A stream frame with lazily cached wire encodings.
#[derive(Debug)]
pub struct Frame {
    content: StreamFrame,
    json: OnceLock<Utf8Bytes>,
    compressed: OnceLock<Bytes>,
    /// This frame in [`StreamFormat::Basic`], if that differs.
    basic: OnceLock<Option<Arc<Self>>>,
}

impl Frame {
    pub fn new(content: StreamFrame) -> Self {
        Self { content, json: OnceLock::new(), compressed: OnceLock::new(), basic: OnceLock::new() }
    }

    /// Returns this frame as clients of `format` receive it. All callers share the result and its encodings.
    pub fn in_format(self: &Arc<Self>, format: StreamFormat) -> Arc<Self> {
        let converted = match format {
            StreamFormat::Basic => {
                self.basic.get_or_init(|| to_basic(&self.content).map(Self::new).map(Arc::new)).as_ref()
            }
            StreamFormat::Fleet => None,
        };
        Arc::clone(converted.unwrap_or(self))
    }

    pub fn content(&self) -> &StreamFrame {
        &self.content
    }

    /// Returns the events of a batch, or an empty slice for other frames.
    pub fn entries(&self) -> &[Entry] {
        match &self.content {
            StreamFrame::Batch { entries } => entries,
            StreamFrame::Snapshot { .. } | StreamFrame::Kept(_) | StreamFrame::Heartbeat { .. } => &[],
        }
    }

    /// Returns the frame as JSON.
    ///
    /// # Errors
    /// Fails if serialisation fails.
    pub fn json(&self) -> io::Result<Utf8Bytes> {
        get_or_try_init(&self.json, || Ok(serde_json::to_string(&self.content)?.into()))
    }

    /// Returns the frame's JSON compressed with raw deflate (RFC 1951).
    ///
    /// # Errors
    /// Fails if serialisation or compression fails.
    pub fn compressed(&self) -> io::Result<Bytes> {
        get_or_try_init(&self.compressed, || {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(self.json()?.as_bytes())?;
            Ok(encoder.finish()?.into())
        })
    }
}

/// Returns the value cached in `cell`, or computes it with `init`. Concurrent callers may each run `init`.
fn get_or_try_init<T: Clone>(cell: &OnceLock<T>, init: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if let Some(cached) = cell.get() {
        return Ok(cached.clone());
    }
    let value = init()?;
    Ok(cell.get_or_init(|| value).clone())
}

#[cfg(test)]
mod tests {
    use shared::wire::event::Event;

    use super::*;

    fn batch(event: Event) -> Arc<Frame> {
        Arc::new(Frame::new(StreamFrame::Batch { entries: vec![Entry { seq: 1, at_ms: 1, event }] }))
    }

    #[test]
    fn frames_are_converted_once_and_only_if_they_differ() {
        let frame = batch(Event::ExternalBridges { count: Some(1) });
        let basic = frame.in_format(StreamFormat::Basic);
        assert!(basic.entries()[0].event.is_hidden());
        assert!(Arc::ptr_eq(&basic, &frame.in_format(StreamFormat::Basic)));
        assert!(Arc::ptr_eq(&frame, &frame.in_format(StreamFormat::Fleet)));

        let frame = batch(Event::LabFinished { run: "run".to_owned() });
        assert!(Arc::ptr_eq(&frame, &frame.in_format(StreamFormat::Basic)));
    }
}
