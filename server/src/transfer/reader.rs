//! Reads a transfer connection. Verifies and stores chunks, passes requests to the responder and forwards other
//! messages to the transfer actor.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use shared::content::io::{RequestId, SourceId};
use shared::content::leaves;
use shared::content::manifest::Place;
use shared::ids::ChunkHash;
use shared::wire::content::{ContentMessage, Run};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::transfer::answering::Answering;
use crate::transfer::holding::Holding;
use crate::transfer::incoming::Incoming;
use crate::transfer::talk::{Asked, Came, Coming, Event, LinkError};

/// Interval between progress events while a chunk arrives slowly. Well below the fetcher's stall timeout.
const TELL_EVERY: Duration = Duration::from_millis(200);
/// Idle time after which a connection is closed, to free the slots of vanished peers. Either side can reconnect.
const QUIET: Duration = Duration::from_mins(10);

/// The reading half of a transfer connection.
#[derive(Debug)]
pub(super) struct Reader {
    /// Identifies this connection to the fetcher.
    pub(super) source: SourceId,
    pub(super) incoming: Incoming,
    pub(super) asked: Arc<Asked>,
    pub(super) answering: Answering,
    pub(super) events: mpsc::Sender<Event>,
}

impl Reader {
    /// Reads until the connection ends and returns the reason.
    pub(super) async fn run(mut self) -> LinkError {
        loop {
            let done = match timeout(QUIET, self.incoming.message()).await {
                Ok(Ok(message)) => self.heard(message).await,
                Ok(Err(error)) => Err(error),
                Err(_elapsed) => Err(LinkError::Quiet),
            };
            if let Err(error) = done {
                return error;
            }
        }
    }

    async fn heard(&mut self, message: ContentMessage) -> Result<(), LinkError> {
        match message {
            ContentMessage::Chunks { len_bytes, request, chunks } => {
                match self.asked.comes(RequestId(request), chunks, len_bytes, None)? {
                    Some(coming) => self.chunks(RequestId(request), chunks, &coming.holding).await,
                    None => self.incoming.pass_over(len_bytes).await,
                }
            }
            ContentMessage::Leaves { len_bytes, request, chunk, leaves } => {
                let chunks = Run { first: chunk, count: 1 };
                match self.asked.comes(RequestId(request), chunks, len_bytes, Some(&leaves))? {
                    Some(coming) => self.leaves(RequestId(request), chunk, &coming, &leaves).await,
                    None => self.incoming.pass_over(len_bytes).await,
                }
            }
            ContentMessage::Unknown { len_bytes, .. } => self.incoming.pass_over(len_bytes).await,
            ContentMessage::AskRoot { request, manifest } => self.answering.root(request, manifest),
            ContentMessage::AskPages { request, manifest, pages } => self.answering.pages(request, manifest, pages),
            ContentMessage::AskChunks { request, manifest, chunks, near } => {
                self.answering.chunks(request, manifest, chunks, near)
            }
            ContentMessage::AskReceipt { request, manifest } => self.answering.receipt(request, manifest),
            ContentMessage::Cancel { request } => {
                self.answering.cancel(request);
                Ok(())
            }
            ContentMessage::Goodbye { reason } => Err(LinkError::Goodbye(reason)),
            ContentMessage::Hello(_) => Err(LinkError::NoHello),
            ContentMessage::Receipt { .. } => Err(LinkError::Unasked),
            ContentMessage::Refused { request, .. } => {
                self.asked.end(RequestId(request));
                self.tell(Event::Said { source: self.source, message }).await
            }
            ContentMessage::Interest { .. }
            | ContentMessage::NoInterest { .. }
            | ContentMessage::Have { .. }
            | ContentMessage::Gone { .. }
            | ContentMessage::Root { .. }
            | ContentMessage::Page { .. }
            | ContentMessage::Damaged { .. } => self.tell(Event::Said { source: self.source, message }).await,
        }
    }

    async fn tell(&self, event: Event) -> Result<(), LinkError> {
        // Close the connection if the transfer actor has stopped.
        self.events.send(event).await.map_err(|_gone| LinkError::Closed)
    }

    async fn chunks(&mut self, request: RequestId, chunks: Run, holding: &Holding) -> Result<(), LinkError> {
        for number in chunks.first..chunks.end() {
            let place = holding.manifest.chunk(number).ok_or(LinkError::Unasked)?;
            let told = self.gather(request, place.len_bytes).await?;
            let bytes = self.incoming.first(place.len_bytes);
            let kept = keep(holding, number, &place, bytes);
            self.incoming.use_up(bytes.len());
            self.came(request, place.len_bytes - told, holding, number, place.len_bytes, kept).await?;
        }
        Ok(())
    }

    /// Receives a chunk as a delta: only the leaves that differ from the previous version.
    async fn leaves(
        &mut self,
        request: RequestId,
        number: u32,
        coming: &Coming,
        leaves: &[Run],
    ) -> Result<(), LinkError> {
        let holding = &coming.holding;
        let place = holding.manifest.chunk(number).ok_or(LinkError::Unasked)?;
        let len_bytes = leaves::len_bytes(leaves, place.len_bytes);
        let told = self.gather(request, len_bytes).await?;
        let new = self.incoming.first(len_bytes);
        let kept = holding.former_bytes(number).and_then(|mut bytes| {
            leaves::put(&mut bytes, leaves, new);
            let is_right = keep(holding, number, &place, &bytes)?;
            // Do not blame the sender if the local delta base has changed.
            if !is_right && holding.near(number) != coming.near {
                return Err(io::Error::other("the previous version changed on disk during a delta transfer"));
            }
            Ok(is_right)
        });
        self.incoming.use_up(new.len());
        // Credit the source with the whole chunk, for its throughput estimate and request window.
        self.came(request, place.len_bytes - told, holding, number, len_bytes, kept).await
    }

    /// Reports the result of verifying and storing a chunk to the transfer actor.
    async fn came(
        &self,
        request: RequestId,
        bytes: u32,
        holding: &Holding,
        number: u32,
        moved_bytes: u32,
        kept: io::Result<bool>,
    ) -> Result<(), LinkError> {
        let manifest = holding.manifest.name();
        match kept {
            Ok(is_right) => {
                let chunk = Some(Came { manifest, number, moved_bytes, is_right });
                self.tell(Event::Came { source: self.source, request, bytes, chunk }).await
            }
            Err(error) => {
                self.tell(Event::DiskFailed { manifest, error }).await?;
                Err(LinkError::Closed)
            }
        }
    }

    /// Waits until `len_bytes` bytes are buffered. Returns how many were already reported as progress.
    async fn gather(&mut self, request: RequestId, len_bytes: u32) -> Result<u32, LinkError> {
        let wanted = usize::try_from(len_bytes).unwrap_or(usize::MAX);
        let (mut told, mut told_at) = (0, Instant::now());
        while self.incoming.get().len() < wanted {
            self.incoming.more(wanted).await?;
            let here = u32::try_from(self.incoming.get().len()).unwrap_or(u32::MAX);
            if here < len_bytes && told_at.elapsed() >= TELL_EVERY {
                self.tell(Event::Came { source: self.source, request, bytes: here - told, chunk: None }).await?;
                (told, told_at) = (here, Instant::now());
            }
        }
        Ok(told)
    }
}

/// Stores a chunk if it matches its hash, and returns whether it did. Blocking.
fn keep(holding: &Holding, number: u32, place: &Place, bytes: &[u8]) -> io::Result<bool> {
    let is_right = place.hash == ChunkHash(*blake3::hash(bytes).as_bytes());
    if is_right {
        holding.body.write(number, place, bytes)?;
        holding.add(number);
    }
    Ok(is_right)
}
