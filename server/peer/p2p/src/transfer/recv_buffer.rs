//! Buffered input of a transfer connection: framed messages and the chunk data that follows them.

use std::sync::Arc;
use std::time::Duration;

use grapevine_base::throttle::Throttle;
use grapevine_net::connection::bulk::Bulk;
use shared::ids::PeerId;
use shared::wire::content::{ContentMessage, frame};
use tokio::time::{Instant, timeout};

use crate::fault_injection::{InjectedFaults, LinkFaults};
use crate::transfer::session::LinkError;

/// Buffer size while only control messages arrive.
const SMALL_BYTES: usize = 16 * 1024;
/// Read-ahead beyond the requested bytes, to reduce system calls.
const READ_AHEAD_BYTES: usize = 256 * 1024;
/// Idle time before a large buffer is freed. Reallocating it for every response costs a sixth of the transfer time.
const SHRINK_AFTER: Duration = Duration::from_secs(1);
/// A read faster than this is assumed to return data already buffered by the socket. Well below typical injected
/// latency.
const BUFFERED_READ_TIME: Duration = Duration::from_millis(1);

/// A contiguous receive buffer that applies the bandwidth limit and injected faults.
#[derive(Debug)]
pub(super) struct RecvBuffer {
    from: Arc<Bulk>,
    /// Download bandwidth limit.
    down: Arc<Throttle>,
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    faults: InjectedFaults,
    link_faults: Option<LinkFaults>,
    /// Arrival time of data that is still subject to injected latency.
    received_at: Option<Instant>,
}

impl RecvBuffer {
    pub(super) fn new(from: Arc<Bulk>, down: Arc<Throttle>, faults: InjectedFaults) -> Self {
        Self { from, down, bytes: Vec::new(), start: 0, end: 0, faults, link_faults: None, received_at: None }
    }

    /// Sets the link's endpoints for fault injection and waits out any delay on the hello.
    pub(super) async fn set_remote(&mut self, other: PeerId, me: PeerId) {
        self.link_faults = self.faults.way([other, me]);
        self.received_at = Some(Instant::now());
        self.apply_faults().await;
    }

    /// Waits until injected faults allow the buffered data to be delivered. Cancel safe.
    async fn apply_faults(&mut self) {
        // Boxed to keep this rare path from enlarging the future.
        match (&mut self.link_faults, self.received_at) {
            (Some(link), Some(received_at)) if link.is_harmed() => Box::pin(link.pass(received_at)).await,
            (Some(link), None) if link.is_harmed() => Box::pin(link.open()).await,
            _ => {}
        }
        self.received_at = None;
    }

    /// Reads the next message. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection ends or the frame is invalid.
    pub(super) async fn message(&mut self) -> Result<ContentMessage, LinkError> {
        loop {
            self.apply_faults().await;
            if let Some((message, taken)) = frame::read(self.buffered())? {
                self.consume(taken);
                return Ok(message);
            }
            self.fill_or_shrink().await?;
        }
    }

    pub(super) fn buffered(&self) -> &[u8] {
        self.bytes.get(self.start..self.end).unwrap_or_default()
    }

    /// Returns the first `len_bytes` unconsumed bytes, or an empty slice if there are fewer.
    pub(super) fn first(&self, len_bytes: u32) -> &[u8] {
        self.buffered().get(..usize::try_from(len_bytes).unwrap_or(usize::MAX)).unwrap_or_default()
    }

    pub(super) fn consume(&mut self, count: usize) {
        self.start = self.start.saturating_add(count).min(self.end);
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Reads once from the socket, after growing the buffer to hold `wanted` bytes. Cancel safe.
    pub(super) async fn fill(&mut self, wanted: usize) -> Result<(), LinkError> {
        self.reserve(wanted);
        // Keep throttled reads small, so that the sender does not appear stalled.
        let spare = u64::try_from(self.bytes.len() - self.end).unwrap_or(u64::MAX);
        let piece = usize::try_from(self.down.batch_size(spare)).unwrap_or(usize::MAX);
        let started_at = Instant::now();
        let count = self.from.read(self.bytes.get_mut(self.end..self.end + piece).unwrap_or_default()).await?;
        // Data already in the socket was delayed together with the preceding data.
        if self.link_faults.is_some() && started_at.elapsed() >= BUFFERED_READ_TIME {
            self.received_at = Some(Instant::now());
        }
        self.end += count;
        self.apply_faults().await;
        if count == 0 {
            return Err(LinkError::Closed);
        }
        self.down.record(count as u64);
        self.down.acquire(u64::try_from(count).unwrap_or(u64::MAX)).await;
        Ok(())
    }

    /// Reads once from the socket, freeing a large buffer if the connection is idle.
    async fn fill_or_shrink(&mut self) -> Result<(), LinkError> {
        let wanted = self.buffered().len() + 1;
        if self.bytes.len() <= SMALL_BYTES {
            return self.fill(wanted).await;
        }
        let read = timeout(SHRINK_AFTER, self.fill(wanted)).await;
        if read.is_err() && self.buffered().is_empty() {
            self.bytes = Vec::new();
        }
        read.unwrap_or(Ok(()))
    }

    /// Reads and discards `len_bytes` bytes.
    pub(super) async fn skip(&mut self, len_bytes: u32) -> Result<(), LinkError> {
        let mut left = usize::try_from(len_bytes).unwrap_or(usize::MAX);
        loop {
            let available = self.buffered().len().min(left);
            self.consume(available);
            left -= available;
            if left == 0 {
                return Ok(());
            }
            self.fill(1).await?;
        }
    }

    fn reserve(&mut self, wanted: usize) {
        let capacity = if wanted > SMALL_BYTES { wanted + READ_AHEAD_BYTES } else { SMALL_BYTES };
        if self.start + wanted > self.bytes.len() || self.end == self.bytes.len() {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.bytes.len() < capacity.max(self.end + 1) {
            self.bytes.resize(capacity.max(self.end + 1), 0);
        }
    }
}
