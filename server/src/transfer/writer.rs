//! Writes to a transfer connection. Control messages take priority over responses. Large chunks are sent directly from
//! the file to the socket.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use shared::content::io::RequestId;
use shared::content::leaves;
use shared::wire::content::frame::encode;
use shared::wire::content::{ContentMessage, Near, Run};
use tokio::sync::mpsc::{self, error::TryRecvError};

use crate::connection::bulk::Bulk;
use crate::transfer::answering::{Answer, Open};
use crate::transfer::holding::Holding;
use crate::transfer::talk::{Asked, LinkError};
use crate::transfer::throttle::Throttle;

/// Chunk data up to this size is buffered with its header, which saves a system call.
const FEW_BYTES: u64 = 16 * 1024;
/// Buffer size at which output is flushed.
const GATHERED_BYTES: usize = 64 * 1024;
/// Chunk bytes sent between checks for control messages: about a millisecond's worth.
const PART_BYTES: u64 = 1 << 20;

/// The writing half of a transfer connection.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) bulk: Arc<Bulk>,
    /// Outgoing control messages. Closing this channel closes the connection.
    pub(super) talk: mpsc::Receiver<ContentMessage>,
    pub(super) asked: Arc<Asked>,
    /// Responses to the remote peer's requests.
    pub(super) answers: mpsc::Receiver<Answer>,
    /// Remote requests that are neither answered nor cancelled.
    pub(super) open: Arc<Open>,
    /// Upload bandwidth limit.
    pub(super) up: Arc<Throttle>,
    /// Output buffer.
    pub(super) out: Vec<u8>,
}

impl Writer {
    /// Writes until the control message channel closes.
    ///
    /// # Errors
    /// Fails on a socket, disk or encoding error.
    pub(super) async fn run(mut self) -> Result<(), LinkError> {
        loop {
            tokio::select! {
                biased;
                message = self.talk.recv() => match message {
                    Some(message) => self.buffer_control(message)?,
                    None => return self.flush().await,
                },
                Some(answer) = self.answers.recv() => self.answer(answer).await?,
            }
            self.gather().await?;
            self.flush().await?;
        }
    }

    /// Adds already queued messages and responses to the output buffer.
    async fn gather(&mut self) -> Result<(), LinkError> {
        while self.out.len() < GATHERED_BYTES {
            match self.talk.try_recv() {
                Ok(message) => self.buffer_control(message)?,
                // Send no responses after a goodbye.
                Err(TryRecvError::Disconnected) => break,
                Err(TryRecvError::Empty) => match self.answers.try_recv() {
                    Ok(answer) => self.answer(answer).await?,
                    Err(_) => break,
                },
            }
        }
        Ok(())
    }

    fn buffer_control(&mut self, mut message: ContentMessage) -> Result<(), LinkError> {
        if let ContentMessage::AskChunks { request, near, .. } = &mut message {
            *near = self.asked.near(RequestId(*request));
        }
        self.say(&message)
    }

    fn say(&mut self, message: &ContentMessage) -> Result<(), LinkError> {
        self.out.extend(encode(message)?);
        Ok(())
    }

    async fn answer(&mut self, answer: Answer) -> Result<(), LinkError> {
        if answer.request().is_some_and(|request| !self.open.take(request)) {
            return Ok(());
        }
        match answer {
            Answer::Chunks(request, holding, chunks, near) => self.chunks(request, &holding, chunks, &near).await,
            answer => answer.messages().iter().try_for_each(|message| self.say(message)),
        }
    }

    async fn chunks(&mut self, request: u32, holding: &Holding, chunks: Run, near: &[Near]) -> Result<(), LinkError> {
        let mut first = chunks.first;
        while first < chunks.end() {
            if let Some(near) = near.iter().find(|near| near.chunk == first) {
                self.leaves(request, holding, near).await?;
                first += 1;
                continue;
            }
            let next_near = near.iter().map(|near| near.chunk).filter(|chunk| *chunk > first).min();
            let (part, len_bytes) = part_from(holding, first, next_near.unwrap_or(u32::MAX).min(chunks.end()));
            first = part.end();
            let Some(offset) = holding.manifest.chunk(part.first).map(|place| place.offset) else { return Ok(()) };
            self.say(&ContentMessage::Chunks { len_bytes, request, chunks: part })?;
            let file = holding.body.file();
            // When throttled, buffering would delay the data and make this peer appear stalled.
            if u64::from(len_bytes) <= FEW_BYTES && !self.up.is_limited() {
                let start = self.out.len();
                self.out.resize(start + usize::try_from(len_bytes).unwrap_or_default(), 0);
                file.read_exact_at(self.out.get_mut(start..).unwrap_or_default(), offset)?;
                continue;
            }
            self.flush().await?;
            self.send(file, offset..offset + u64::from(len_bytes)).await?;
            while let Ok(message) = self.talk.try_recv() {
                self.buffer_control(message)?;
            }
        }
        Ok(())
    }

    /// Sends only the leaves of a chunk that differ from the requester's delta base.
    async fn leaves(&mut self, request: u32, holding: &Holding, near: &Near) -> Result<(), LinkError> {
        let Some(place) = holding.manifest.chunk(near.chunk) else { return Ok(()) };
        let bytes = holding.body.read(place.offset, place.len_bytes)?;
        let leaves = leaves::changed(&bytes, &near.sums.0);
        let (len_bytes, moved) = (leaves::len_bytes(&leaves, place.len_bytes), leaves::take(&bytes, &leaves));
        self.say(&ContentMessage::Leaves { len_bytes, request, chunk: near.chunk, leaves })?;
        let mut left = moved.as_slice();
        while !left.is_empty() {
            let piece = self.up.piece(u64::try_from(left.len()).unwrap_or(u64::MAX));
            let (piece, rest) = left.split_at(usize::try_from(piece).unwrap_or(usize::MAX).min(left.len()));
            if self.up.is_limited() {
                self.flush().await?;
            }
            self.up.pass(u64::try_from(piece.len()).unwrap_or(u64::MAX)).await;
            self.out.extend(piece);
            left = rest;
        }
        if self.out.len() < GATHERED_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn send(&self, file: &File, part: Range<u64>) -> Result<(), LinkError> {
        let mut from = part.start;
        while from < part.end {
            let end = part.end.min(from + self.up.piece(PART_BYTES));
            self.up.pass(end - from).await;
            self.bulk.send_file(file, from..end).await?;
            from = end;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), LinkError> {
        if !self.out.is_empty() {
            self.bulk.write_all(&self.out).await?;
            self.out.clear();
        }
        Ok(())
    }
}

/// Returns the next run of chunks to send in one message, and its size in bytes.
fn part_from(holding: &Holding, first: u32, end: u32) -> (Run, u32) {
    let (mut count, mut bytes) = (0, 0);
    for chunk in first..end {
        let len_bytes = holding.manifest.len_bytes(chunk);
        if count > 0 && u64::from(bytes) + u64::from(len_bytes) > PART_BYTES {
            break;
        }
        (count, bytes) = (count + 1, bytes + len_bytes);
    }
    (Run { first, count }, bytes)
}
