//! Buffered input of a transfer connection: framed messages and the chunk data that follows them.

use std::sync::Arc;
use std::time::Duration;

use shared::ids::PeerId;
use shared::wire::content::{ContentMessage, frame};
use tokio::time::{Instant, timeout};

use crate::connection::bulk::Bulk;
use crate::fault_injection::{Faults, Way};
use crate::transfer::talk::LinkError;
use crate::transfer::throttle::Throttle;

/// Buffer size while only control messages arrive.
const SMALL_BYTES: usize = 16 * 1024;
/// Read-ahead beyond the requested bytes, to reduce system calls.
const AHEAD_BYTES: usize = 256 * 1024;
/// Idle time before a large buffer is freed. Reallocating it for every response costs a sixth of the transfer time.
const KEEP_ROOM: Duration = Duration::from_secs(1);
/// A read faster than this is assumed to return data already buffered by the socket. Well below typical injected
/// latency.
const AT_ONCE: Duration = Duration::from_millis(1);

/// A contiguous receive buffer that applies the bandwidth limit and injected faults.
#[derive(Debug)]
pub(super) struct Incoming {
    from: Arc<Bulk>,
    /// Download bandwidth limit.
    down: Arc<Throttle>,
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    faults: Faults,
    way: Option<Way>,
    /// Arrival time of data that is still subject to injected latency.
    came_at: Option<Instant>,
}

impl Incoming {
    pub(super) fn new(from: Arc<Bulk>, down: Arc<Throttle>, faults: Faults) -> Self {
        Self { from, down, bytes: Vec::new(), start: 0, end: 0, faults, way: None, came_at: None }
    }

    /// Sets the link's endpoints for fault injection and waits out any delay on the hello.
    pub(super) async fn comes_from(&mut self, other: PeerId, me: PeerId) {
        self.way = self.faults.way([other, me]);
        self.came_at = Some(Instant::now());
        self.arrive().await;
    }

    /// Waits until injected faults allow the buffered data to be delivered. Cancel safe.
    async fn arrive(&mut self) {
        // Boxed to keep this rare path from enlarging the future.
        match (&mut self.way, self.came_at) {
            (Some(way), Some(came_at)) if way.is_harmed() => Box::pin(way.pass(came_at)).await,
            (Some(way), None) if way.is_harmed() => Box::pin(way.open()).await,
            _ => {}
        }
        self.came_at = None;
    }

    /// Reads the next message. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection ends or the frame is invalid.
    pub(super) async fn message(&mut self) -> Result<ContentMessage, LinkError> {
        loop {
            self.arrive().await;
            if let Some((message, taken)) = frame::read(self.get())? {
                self.use_up(taken);
                return Ok(message);
            }
            self.more_or_rest().await?;
        }
    }

    /// Returns the unconsumed bytes.
    pub(super) fn get(&self) -> &[u8] {
        self.bytes.get(self.start..self.end).unwrap_or_default()
    }

    /// Returns the first `len_bytes` unconsumed bytes, or an empty slice if there are fewer.
    pub(super) fn first(&self, len_bytes: u32) -> &[u8] {
        self.get().get(..usize::try_from(len_bytes).unwrap_or(usize::MAX)).unwrap_or_default()
    }

    /// Discards the first `count` buffered bytes.
    pub(super) fn use_up(&mut self, count: usize) {
        self.start = self.start.saturating_add(count).min(self.end);
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Reads once from the socket, after growing the buffer to hold `wanted` bytes. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection is closed or broken.
    pub(super) async fn more(&mut self, wanted: usize) -> Result<(), LinkError> {
        self.make_room(wanted);
        // Keep throttled reads small, so that the sender does not appear stalled.
        let room = u64::try_from(self.bytes.len() - self.end).unwrap_or(u64::MAX);
        let piece = usize::try_from(self.down.piece(room)).unwrap_or(usize::MAX);
        let asked_at = Instant::now();
        let count = self.from.read(self.bytes.get_mut(self.end..self.end + piece).unwrap_or_default()).await?;
        // Data already in the socket was delayed together with the preceding data.
        if self.way.is_some() && asked_at.elapsed() >= AT_ONCE {
            self.came_at = Some(Instant::now());
        }
        self.end += count;
        self.arrive().await;
        if count == 0 {
            return Err(LinkError::Closed);
        }
        self.down.pass(u64::try_from(count).unwrap_or(u64::MAX)).await;
        Ok(())
    }

    /// Reads once from the socket, freeing a large buffer if the connection is idle.
    async fn more_or_rest(&mut self) -> Result<(), LinkError> {
        let wanted = self.get().len() + 1;
        if self.bytes.len() <= SMALL_BYTES {
            return self.more(wanted).await;
        }
        let read = timeout(KEEP_ROOM, self.more(wanted)).await;
        if read.is_err() && self.get().is_empty() {
            self.bytes = Vec::new();
        }
        read.unwrap_or(Ok(()))
    }

    /// Reads and discards `len_bytes` bytes.
    ///
    /// # Errors
    /// Fails if the connection ends first.
    pub(super) async fn pass_over(&mut self, len_bytes: u32) -> Result<(), LinkError> {
        let mut left = usize::try_from(len_bytes).unwrap_or(usize::MAX);
        loop {
            let here = self.get().len().min(left);
            self.use_up(here);
            left -= here;
            if left == 0 {
                return Ok(());
            }
            self.more(1).await?;
        }
    }

    fn make_room(&mut self, wanted: usize) {
        let capacity = if wanted > SMALL_BYTES { wanted + AHEAD_BYTES } else { SMALL_BYTES };
        if self.start + wanted > self.bytes.len() || self.end == self.bytes.len() {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.bytes.len() < capacity.max(self.end + 1) {
            self.bytes.resize(capacity.max(self.end + 1), 0);
        }
    }
}
