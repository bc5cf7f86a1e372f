//! Streams a source from a blocking thread into a request body, with bounded memory.

use std::io::{self, Write};
use std::sync::Arc;

use futures_util::stream;
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use reqwest::Body;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::sync::{CancellationToken, DropGuard};

const CHUNK_BYTES: usize = 256 * 1024;
const QUEUED_CHUNKS: usize = 4;

#[derive(Debug)]
pub(super) struct Upload {
    pub(super) body: Body,
    /// The number of bytes handed to the connection.
    pub(super) sent: watch::Receiver<u64>,
    /// Ends with the content's BLAKE3 hash. [`TreeError::Output`] means that the request ended first.
    pub(super) reader: JoinHandle<Result<String, TreeError>>,
    /// Makes the reader stop when dropped, even if the connection still holds the body.
    pub(super) guard: DropGuard,
}

/// The body stays incomplete unless the whole source was read without a change, so the server commits nothing else.
pub(super) fn start(source: Arc<Source>) -> Upload {
    let (chunks, queue) = mpsc::channel::<Vec<u8>>(QUEUED_CHUNKS);
    let (progress, sent) = watch::channel(0);
    let token = CancellationToken::new();
    let (guard, runtime) = (token.clone().drop_guard(), Handle::current());
    let reader = spawn_blocking(move || {
        let deliver =
            |chunk| runtime.block_on(token.run_until_cancelled(chunks.send(chunk))).is_some_and(|sent| sent.is_ok());
        let mut out = Chunker { send: deliver, held: Vec::new(), hasher: blake3::Hasher::new() };
        source.write(&mut out)?;
        out.release().map_err(TreeError::Output)?;
        Ok(out.hasher.finalize().to_string())
    });
    let body = stream::unfold((queue, progress), async |(mut queue, progress)| {
        let chunk = queue.recv().await?;
        progress.send_modify(|sent| *sent += chunk.len() as u64);
        Some((Ok::<_, io::Error>(chunk), (queue, progress)))
    });
    Upload { body: Body::wrap_stream(body), sent, reader, guard }
}

/// Sends a chunk only when more data follows it.
struct Chunker<F> {
    send: F,
    held: Vec<u8>,
    hasher: blake3::Hasher,
}

impl<F: Fn(Vec<u8>) -> bool> Chunker<F> {
    fn release(&mut self) -> io::Result<()> {
        self.hasher.update(&self.held);
        let is_sent = self.held.is_empty() || (self.send)(std::mem::take(&mut self.held));
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

impl<F: Fn(Vec<u8>) -> bool> Write for Chunker<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.held.len() + bytes.len() > CHUNK_BYTES && !bytes.is_empty() {
            self.release()?;
            self.held.reserve(CHUNK_BYTES);
        }
        self.held.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
