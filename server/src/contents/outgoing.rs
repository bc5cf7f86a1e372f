//! Streams a byte range of a blob, verifying each chunk first. Damage ends the stream with an error, so a client that
//! resumes has received only correct bytes.

use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{Stream, stream};
use shared::content::manifest::{Manifest, Place};
use shared::ids::{ChunkHash, ContentHash, ManifestHash};
use tokio::task::{self, JoinHandle};

use crate::contents::error::ContentsError;
use crate::contents::fault::{Fault, Inode};
use crate::contents::{manifests, open_file};

/// Identifies a blob and the byte range to read.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub hash: ContentHash,
    /// Manifest hash, if the blob has been chunked.
    pub manifest: Option<ManifestHash>,
    /// Size of the whole blob.
    pub size_bytes: u64,
    /// Byte range to read.
    pub part: Range<u64>,
}

/// A verifying blob reader that prefetches one chunk.
#[derive(Debug)]
pub struct Outgoing {
    /// The next block, or `None` at the end.
    ahead: Option<Ahead>,
}

#[derive(Debug)]
enum Ahead {
    Here(Reading),
    Coming(JoinHandle<Result<Reading, ContentsError>>),
}

/// A verified block and the source of the remaining ones.
#[derive(Debug)]
struct Reading {
    block: Bytes,
    source: Source,
}

#[derive(Debug)]
struct Source {
    file: File,
    inode: Inode,
    manifest: Manifest,
    part: Range<u64>,
    /// Index of the next chunk.
    next: u32,
}

impl Outgoing {
    /// Opens a blob in the directory `contents` and reads the first chunk of the range.
    pub(super) async fn open(contents: PathBuf, wanted: Wanted) -> Result<Self, ContentsError> {
        let first = task::spawn_blocking(move || Source::open(&contents, &wanted)?.read()).await;
        Ok(Self { ahead: Some(Ahead::Here(first.map_err(|_panicked| ContentsError::Interrupted)??)) })
    }

    /// Converts the reader to a stream of blocks. The first error is passed to `report` and ends the stream.
    pub fn into_blocks(
        self,
        report: impl Fn(&ContentsError) + Send + 'static,
    ) -> impl Stream<Item = Result<Bytes, ContentsError>> + Send {
        stream::unfold((self, report), async |(mut outgoing, report)| {
            let block = outgoing.next().await?;
            Some((block.inspect_err(&report), (outgoing, report)))
        })
    }

    async fn next(&mut self) -> Option<Result<Bytes, ContentsError>> {
        let read = match self.ahead.take()? {
            Ahead::Here(first) => Ok(first),
            Ahead::Coming(reading) => reading.await.unwrap_or(Err(ContentsError::Interrupted)),
        };
        let Reading { block, source } = match read {
            Ok(reading) => reading,
            Err(error) => return Some(Err(error)),
        };
        if source.place().is_some() {
            self.ahead = Some(Ahead::Coming(task::spawn_blocking(move || source.read())));
        }
        Some(Ok(block))
    }
}

impl Source {
    fn open(contents: &Path, wanted: &Wanted) -> Result<Self, ContentsError> {
        let (file, found) = open_file(&contents.join(wanted.hash.to_string()))?;
        if found.len() != wanted.size_bytes {
            return Err(ContentsError::Bad(Fault::Length { found: found.len(), expected: wanted.size_bytes }));
        }
        let manifest = manifests::read(contents, wanted.manifest, wanted.hash, wanted.size_bytes)?;
        let (part, next) = (wanted.part.clone(), manifest.chunk_at(wanted.part.start));
        Ok(Self { file, inode: Inode::of(&found), manifest, part, next })
    }

    /// Returns the location of the next chunk, or `None` past the end of the range.
    fn place(&self) -> Option<Place> {
        self.manifest.chunk(self.next).filter(|place| place.offset < self.part.end)
    }

    fn read(mut self) -> Result<Reading, ContentsError> {
        let Some(place) = self.place() else { return Ok(Reading { block: Bytes::new(), source: self }) };
        let mut chunk = vec![0; usize::try_from(place.len_bytes).unwrap_or_default()];
        self.file.read_exact_at(&mut chunk, place.offset).map_err(|error| self.unreadable(error))?;
        if place.hash != ChunkHash(*blake3::hash(&chunk).as_bytes()) {
            return Err(ContentsError::Bad(Fault::Bytes { read: self.inode }));
        }
        self.next += 1;
        let within = |offset: u64| {
            let offset = offset.saturating_sub(place.offset).min(u64::from(place.len_bytes));
            usize::try_from(offset).unwrap_or_default()
        };
        let block = Bytes::from(chunk).slice(within(self.part.start)..within(self.part.end));
        Ok(Reading { block, source: self })
    }

    fn unreadable(&self, error: std::io::Error) -> ContentsError {
        if error.kind() != ErrorKind::UnexpectedEof {
            return ContentsError::io("read a blob")(error);
        }
        let found = self.file.metadata().map_or(0, |now| now.len());
        ContentsError::Bad(Fault::Length { found, expected: self.manifest.size_bytes() })
    }
}
