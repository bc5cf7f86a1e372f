//! A frame of the event stream, encoded once for all subscribers.

use std::io::{self, Write as _};
use std::sync::OnceLock;

use axum::extract::ws::Utf8Bytes;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::DeflateEncoder;
use shared::wire::event::Entry;
use shared::wire::stream::StreamFrame;

/// A stream frame with lazily cached wire encodings.
#[derive(Debug)]
pub struct Frame {
    content: StreamFrame,
    json: OnceLock<Utf8Bytes>,
    compressed: OnceLock<Bytes>,
}

impl Frame {
    pub fn new(content: StreamFrame) -> Self {
        Self { content, json: OnceLock::new(), compressed: OnceLock::new() }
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
