//! Streams a source from a blocking thread into a request body, with bounded memory.

use std::io::{self, Write};
use std::sync::Arc;

use futures_util::stream;
use grapevine_base::blocking::{Blocking, spawn_blocking};
use grapevine_control::publish_rules::KeySearch;
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use reqwest::Body;
use shared::ids::ContentHash;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::publish::delta::Delta;

const QUEUED_PARTS: usize = 4;

#[derive(Debug)]
pub(super) struct Upload {
    pub(super) body: Body,
    pub(super) sent: watch::Receiver<Sent>,
    /// Ends with the content's BLAKE3 hash, if it was computed. [`TreeError::Output`] means that the request ended first.
    pub(super) reader: Blocking<Result<Option<ContentHash>, TreeError>>,
    /// Makes the reader stop when dropped, even if the connection still holds the body.
    pub(super) guard: DropGuard,
}

/// Progress of an upload, counted as the connection accepts its bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sent {
    /// The source's bytes, as data or as references.
    pub(super) source_bytes: u64,
    pub(super) body_bytes: u64,
}

/// The body stays incomplete unless the whole source was read without a change, so the server commits nothing else.
/// Without a `delta`, the source must be small enough to be held in memory.
pub(super) fn start(source: Arc<Source>, delta: Option<Delta>, mut keys: KeySearch) -> Upload {
    let (parts, queue) = mpsc::channel::<(Vec<u8>, u64)>(QUEUED_PARTS);
    let (progress, sent) = watch::channel(Sent::default());
    let token = CancellationToken::new();
    let guard = token.clone().drop_guard();
    let runtime = Handle::current();
    let reader = spawn_blocking(move || {
        let enqueue = |part, position| match runtime.block_on(token.run_until_cancelled(parts.send((part, position)))) {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
        };
        if let Some(delta) = delta {
            return delta.encode(&source, &runtime, keys, enqueue);
        }
        let mut content = Vec::new();
        source.write(&mut content)?;
        keys.feed(&content);
        let hash = ContentHash(blake3::hash(&content).into());
        if !content.is_empty() {
            enqueue(content, source.size_bytes()).map_err(TreeError::Output)?;
        }
        Ok(Some(hash))
    });
    let body = stream::unfold((queue, progress), async |(mut queue, progress)| {
        let (part, source_bytes) = queue.recv().await?;
        progress.send_modify(|sent| *sent = Sent { source_bytes, body_bytes: sent.body_bytes + part.len() as u64 });
        Some((Ok::<_, io::Error>(part), (queue, progress)))
    });
    Upload { body: Body::wrap_stream(body), sent, reader, guard }
}

/// Reads the whole source. Blocking.
pub(super) fn hash(source: &Source) -> Result<ContentHash, TreeError> {
    let mut hasher = blake3::Hasher::new();
    source.write(&mut hasher as &mut dyn Write).map(|()| ContentHash(hasher.finalize().into()))
}
