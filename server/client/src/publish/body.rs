//! Streams a source from a blocking thread into a request body, with bounded memory.

use std::io::{self, Write};
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use grapevine_base::blocking::{Blocking, spawn_blocking};
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use reqwest::Body;
use shared::ids::ContentHash;
use shared::wire::delta_upload::{BLOCK_TAG, LANES};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::publish::delta::Delta;

const QUEUED_PARTS: usize = 4;

#[derive(Debug)]
pub(super) struct Upload {
    pub(super) body: Body,
    /// The bodies that share the parts with `body`, if the upload is divided.
    pub(super) lanes: Vec<Body>,
    pub(super) sent: watch::Receiver<Sent>,
    /// Ends with the content's BLAKE3 hash, if it was computed. [`TreeError::Output`] means that the request ended first.
    pub(super) reader: Blocking<Result<Option<ContentHash>, TreeError>>,
    /// Makes the reader stop when dropped, even if the connection still holds the body.
    pub(super) guard: DropGuard,
}

#[derive(Debug)]
struct Part {
    number: u64,
    bytes: Vec<u8>,
    /// The position in the source that it reaches.
    source_bytes: u64,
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
pub(super) fn start(source: Arc<Source>, delta: Option<Delta>) -> Upload {
    let is_divided = delta.as_ref().is_some_and(|delta| delta.known.has_lanes);
    let (parts, queue) = mpsc::channel(QUEUED_PARTS);
    let (progress, sent) = watch::channel(Sent::default());
    let token = CancellationToken::new();
    let guard = token.clone().drop_guard();
    let runtime = Handle::current();
    let reader = spawn_blocking(move || {
        let mut numbers = 0..;
        let mut enqueue = |bytes, source_bytes| {
            let part = Part { number: numbers.next().unwrap_or_default(), bytes, source_bytes };
            match runtime.block_on(token.run_until_cancelled(parts.send(part))) {
                Some(Ok(())) => Ok(()),
                Some(Err(_)) | None => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
            }
        };
        if let Some(delta) = delta {
            return delta.encode(&source, &runtime, enqueue);
        }
        let mut content = Vec::new();
        source.write(&mut content)?;
        let hash = ContentHash(blake3::hash(&content).into());
        if !content.is_empty() {
            enqueue(content, source.size_bytes()).map_err(TreeError::Output)?;
        }
        Ok(Some(hash))
    });

    let queue = Arc::new(Mutex::new(queue));
    let new_body = || into_body(Arc::clone(&queue), progress.clone(), is_divided);
    let lanes = if is_divided { (1..LANES).map(|_| new_body()).collect() } else { Vec::new() };
    Upload { body: new_body(), lanes, sent, reader, guard }
}

/// Takes a part from the `queue` whenever its connection has room, so that a faster lane carries more.
fn into_body(queue: Arc<Mutex<mpsc::Receiver<Part>>>, progress: watch::Sender<Sent>, is_lane: bool) -> Body {
    let parts = stream::unfold(queue, async |queue| {
        let part = queue.lock().await.recv().await?;
        Some((part, queue))
    });
    Body::wrap_stream(parts.flat_map(move |Part { number, bytes, source_bytes }| {
        let len = bytes.len() as u64;
        progress.send_modify(|sent| {
            *sent = Sent { source_bytes: source_bytes.max(sent.source_bytes), body_bytes: sent.body_bytes + len };
        });
        let head = is_lane.then(|| [&[BLOCK_TAG][..], &number.to_be_bytes(), &len.to_be_bytes()].concat());
        stream::iter(head.into_iter().chain([bytes]).map(io::Result::Ok))
    }))
}

/// Reads the whole source. Blocking.
pub(super) fn hash(source: &Source) -> Result<ContentHash, TreeError> {
    let mut hasher = blake3::Hasher::new();
    source.write(&mut hasher as &mut dyn Write).map(|()| ContentHash(hasher.finalize().into()))
}
