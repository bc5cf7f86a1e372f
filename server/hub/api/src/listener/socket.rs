//! A client socket that reports I/O activity and times out stalled writes.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use grapevine_net::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::listener::connections::ConnectionSlot;
use crate::listener::malformed_request;
use crate::min_rate::MinRate;

#[derive(Debug)]
pub(super) struct Socket {
    tcp: Stream,
    slot: Arc<ConnectionSlot>,
    /// Enforces the minimum rate at which the client must read.
    min_rate: MinRate,
    stalled_since: Option<Instant>,
    /// Write timeout, allocated on the first stall.
    timer: Option<Pin<Box<Sleep>>>,
    /// Unsent part of the problem response that replaces hyper's own error.
    refusal: Bytes,
}

impl Socket {
    pub(super) fn new(tcp: Stream, slot: Arc<ConnectionSlot>, min_rate: MinRate) -> Self {
        Self { tcp, slot, min_rate, stalled_since: None, timer: None, refusal: Bytes::new() }
    }

    /// Tracks how long a write has stalled and fails it with `TimedOut` if the client reads too slowly.
    fn with_stall_timeout(
        &mut self,
        written: Poll<io::Result<usize>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(written) = written else {
            return self.poll_timer(context).map(|()| Err(ErrorKind::TimedOut.into()));
        };
        if let Some(since) = self.stalled_since.take() {
            self.min_rate.count(since.elapsed());
        }
        self.min_rate.pay_back(written.as_ref().copied().unwrap_or_default());
        Poll::Ready(written)
    }

    /// Queues a problem response and returns `true` if `bytes` is hyper's response to a malformed request. Unlike API
    /// errors, that response has no body and is written in one call while no request is active.
    fn intercept_error(&mut self, bytes: &[u8]) -> bool {
        let refusal = if self.slot.is_waiting() { malformed_request::replacement_for(bytes) } else { None };
        refusal.is_some_and(|refusal| {
            self.refusal = refusal;
            true
        })
    }

    fn poll_refusal(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.refusal.is_empty() {
            let written = Pin::new(&mut self.tcp).poll_write(context, &self.refusal);
            let written = ready!(self.with_stall_timeout(written, context))?;
            self.refusal.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_timer(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let deadline = *self.stalled_since.get_or_insert_with(Instant::now) + self.min_rate.left();
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(context)
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.tcp).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.slot.on_bytes();
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.intercept_error(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = Pin::new(&mut self.tcp).poll_write(context, bytes);
        self.with_stall_timeout(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = slices
            && self.intercept_error(only)
        {
            return Poll::Ready(Ok(only.len()));
        }
        let written = Pin::new(&mut self.tcp).poll_write_vectored(context, slices);
        self.with_stall_timeout(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_refusal(context))?;
        let mut flushed = Pin::new(&mut self.tcp).poll_flush(context);
        // TLS buffers writes, so a stall shows up in the flush.
        if matches!(self.tcp, Stream::Encrypted(_)) {
            flushed = self.with_stall_timeout(flushed.map_ok(|()| 0), context).map_ok(drop);
        }
        // hyper flushes once it has nothing left to write.
        if let Poll::Ready(Ok(())) = flushed {
            self.slot.on_written();
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_refusal(context))?;
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
