//! Streams a source from a blocking thread into a request body, with bounded memory.

use std::io::{self, Write};
use std::sync::Arc;

use futures_util::stream;
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use reqwest::Body;
use shared::ids::ContentHash;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::publish::delta::DeltaEncoder;

const CHUNK_BYTES: usize = 256 * 1024;
/// A delta is sent at least once per this many bytes of the source, so that the connection does not appear stalled.
const MAX_UNSENT_BYTES: u64 = 4 << 20;
const QUEUED_CHUNKS: usize = 4;

#[derive(Debug)]
pub(super) struct Upload {
    pub(super) body: Body,
    /// The number of the source's bytes that the connection has been handed, as data or as references.
    pub(super) sent: watch::Receiver<u64>,
    /// Ends with the content's BLAKE3 hash. [`TreeError::Output`] means that the request ended first.
    pub(super) reader: JoinHandle<Result<String, TreeError>>,
    /// Makes the reader stop when dropped, even if the connection still holds the body.
    pub(super) guard: DropGuard,
}

/// The body stays incomplete unless the whole source was read without a change, so the server commits nothing else.
/// Given the server's `known` chunks, the body is a delta.
pub(super) fn start(source: Arc<Source>, known: Option<Vec<[u8; 32]>>) -> Upload {
    let (chunks, queue) = mpsc::channel::<(Vec<u8>, u64)>(QUEUED_CHUNKS);
    let (progress, sent) = watch::channel(0);
    let token = CancellationToken::new();
    let (guard, runtime) = (token.clone().drop_guard(), Handle::current());
    let reader = spawn_blocking(move || {
        let deliver =
            |chunk| runtime.block_on(token.run_until_cancelled(chunks.send(chunk))).is_some_and(|sent| sent.is_ok());
        let mut held = Vec::new();
        let delta = known.map(|known| DeltaEncoder::start(known, source.size_bytes(), &mut held));
        let mut out = Sender { send: deliver, delta, held, sent_bytes: 0, hasher: blake3::Hasher::new() };
        source.write(&mut out)?;
        let hash = ContentHash(*out.hasher.finalize().as_bytes());
        if let Some(delta) = out.delta.take() {
            delta.finish(hash, &mut out.held);
        }
        out.release().map_err(TreeError::Output)?;
        Ok(hash.to_string())
    });
    let body = stream::unfold((queue, progress), async |(mut queue, progress)| {
        let (chunk, position) = queue.recv().await?;
        progress.send_replace(position);
        Some((Ok::<_, io::Error>(chunk), (queue, progress)))
    });
    Upload { body: Body::wrap_stream(body), sent, reader, guard }
}

/// Sends a chunk, with the position in the source that it reaches, only when more data follows it.
struct Sender<F> {
    send: F,
    delta: Option<DeltaEncoder>,
    held: Vec<u8>,
    sent_bytes: u64,
    hasher: blake3::Hasher,
}

impl<F: Fn((Vec<u8>, u64)) -> bool> Sender<F> {
    fn release(&mut self) -> io::Result<()> {
        self.sent_bytes = self.hasher.count();
        let is_sent = self.held.is_empty() || (self.send)((std::mem::take(&mut self.held), self.sent_bytes));
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

impl<F: Fn((Vec<u8>, u64)) -> bool> Write for Sender<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_due = self.held.len() >= CHUNK_BYTES || self.hasher.count() - self.sent_bytes >= MAX_UNSENT_BYTES;
        if is_due && !bytes.is_empty() {
            self.release()?;
            self.held.reserve(CHUNK_BYTES);
        }
        self.hasher.update(bytes);
        match &mut self.delta {
            Some(delta) => delta.push(bytes, &mut self.held),
            None => self.held.extend_from_slice(bytes),
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
