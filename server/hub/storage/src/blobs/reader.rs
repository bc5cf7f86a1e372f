//! Streams a byte range of a blob, verifying each chunk first. Damage ends the stream with an error, so a client that
//! resumes has received only correct bytes.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use grapevine_base::blocking::{Blocking, spawn_blocking};
use grapevine_base::error_chain::explain;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests;
use grapevine_blob::{Blob, directory};
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::ids::{ChunkHash, ContentHash, ManifestHash};
use tokio::sync::watch;

/// Identifies a blob and the byte range to read.
#[derive(Debug, Clone)]
pub struct BlobRange {
    pub hash: ContentHash,
    /// Manifest hash, if the blob has been chunked.
    pub manifest: Option<ManifestHash>,
    /// Size of the whole blob.
    pub size_bytes: u64,
    /// Byte range to read.
    pub part: Range<u64>,
}

/// Waits until `is_ready` holds or the download has ended.
pub(super) async fn await_arrival(
    arrival: &mut watch::Receiver<Arrival>,
    is_ready: impl Fn(&Arrival) -> bool,
) -> Result<Arrival, BlobError> {
    let now = arrival.wait_for(|now| now.result.is_some() || is_ready(now)).await;
    let now = now.map_err(|_cancelled| BlobError::Interrupted)?.clone();
    match now.result.as_ref().and_then(|result| result.as_ref().err()).map(|error| &**error) {
        None => Ok(now),
        Some(BlobError::Bad(fault)) => Err(BlobError::Bad(*fault)),
        Some(error) if error.is_disk_full() => Err(BlobError::NoRoom),
        Some(error) => Err(BlobError::Unavailable(explain(error))),
    }
}

/// A verifying blob reader that prefetches one chunk.
#[derive(Debug)]
pub struct BlobReader {
    /// The next block, or `None` at the end.
    prefetch: Option<Prefetch>,
}

#[derive(Debug)]
enum Prefetch {
    Ready(ReadBlock),
    Pending(Blocking<Result<ReadBlock, BlobError>>),
    /// The next chunk may not have been downloaded yet.
    Waiting(Source),
}

/// A verified block and the source of the remaining ones.
#[derive(Debug)]
struct ReadBlock {
    block: Bytes,
    source: Source,
}

#[derive(Debug)]
struct Source {
    blob: Blob,
    inode: Inode,
    manifest: Arc<Manifest>,
    /// Set if the file is still being written.
    arrival: Option<watch::Receiver<Arrival>>,
    part: Range<u64>,
    /// Index of the next chunk.
    next: u32,
}

impl BlobReader {
    /// Opens a blob and reads the first chunk of the range.
    pub(super) async fn open(blob_dir: PathBuf, range: BlobRange) -> Result<Self, BlobError> {
        let first = spawn_blocking(move || Source::open(&blob_dir, &range)?.read()).await;
        Ok(Self { prefetch: Some(Prefetch::Ready(first.map_err(|_panicked| BlobError::Interrupted)??)) })
    }

    /// Reads the first chunk of `part` from a blob that is being downloaded.
    pub(super) async fn follow(mut arrival: watch::Receiver<Arrival>, part: Range<u64>) -> Result<Self, BlobError> {
        let opened = await_arrival(&mut arrival, |now| now.opened.is_some()).await?.opened;
        let (blob, manifest) = opened.ok_or(BlobError::Interrupted)?;
        let inode = Inode::of(&blob.metadata().map_err(BlobError::io("read a blob"))?);
        let next = manifest.chunk_at(part.start);
        let source = Source { blob, inode, manifest, arrival: Some(arrival), part, next };
        Ok(Self { prefetch: Some(Prefetch::Ready(source.read_on_arrival().await?)) })
    }

    /// Converts the reader to a stream of blocks. The first error is passed to `report` and ends the stream.
    pub fn into_blocks(
        self,
        report: impl Fn(&BlobError) + Send + 'static,
    ) -> impl Stream<Item = Result<Bytes, BlobError>> + Send {
        stream::unfold((self, report), async |(mut reader, report)| {
            let block = reader.next().await?;
            Some((block.inspect_err(&report), (reader, report)))
        })
    }

    async fn next(&mut self) -> Option<Result<Bytes, BlobError>> {
        let read = match self.prefetch.take()? {
            Prefetch::Ready(first) => Ok(first),
            Prefetch::Pending(reading) => reading.await.unwrap_or(Err(BlobError::Interrupted)),
            Prefetch::Waiting(source) => source.read_on_arrival().await,
        };
        let ReadBlock { block, source } = match read {
            Ok(reading) => reading,
            Err(error) => return Some(Err(error)),
        };
        if source.next_chunk().is_some() {
            self.prefetch = Some(match source.arrival {
                Some(_) => Prefetch::Waiting(source),
                None => Prefetch::Pending(spawn_blocking(move || source.read())),
            });
        }
        Some(Ok(block))
    }
}

impl Source {
    fn open(blob_dir: &Path, range: &BlobRange) -> Result<Self, BlobError> {
        let blob = directory::open(blob_dir, range.hash)?;
        if blob.size_bytes() != range.size_bytes {
            return Err(BlobError::Bad(BlobFault::Length { found: blob.size_bytes(), expected: range.size_bytes }));
        }
        let inode = Inode::of(&blob.metadata().map_err(BlobError::io("read a blob"))?);
        let manifest = Arc::new(manifests::read(blob_dir, range.manifest, range.hash, range.size_bytes)?);
        let next = manifest.chunk_at(range.part.start);
        Ok(Self { blob, inode, manifest, arrival: None, part: range.part.clone(), next })
    }

    async fn read_on_arrival(mut self) -> Result<ReadBlock, BlobError> {
        let end = self.next_chunk().map_or(0, |chunk| chunk.offset + u64::from(chunk.len_bytes));
        if let Some(arrival) = &mut self.arrival {
            await_arrival(arrival, |now| now.bytes >= end).await?;
        }
        spawn_blocking(move || self.read()).await.map_err(|_panicked| BlobError::Interrupted)?
    }

    /// Returns the location of the next chunk, or `None` past the end of the range.
    fn next_chunk(&self) -> Option<ChunkLocation> {
        self.manifest.chunk(self.next).filter(|location| location.offset < self.part.end)
    }

    fn read(mut self) -> Result<ReadBlock, BlobError> {
        let Some(location) = self.next_chunk() else { return Ok(ReadBlock { block: Bytes::new(), source: self }) };
        let mut chunk = vec![0; usize::try_from(location.len_bytes).unwrap_or_default()];
        self.blob.read_exact_at(&mut chunk, location.offset).map_err(|error| self.read_error(error))?;
        if location.hash != ChunkHash(*blake3::hash(&chunk).as_bytes()) {
            return Err(BlobError::Bad(BlobFault::Bytes { read: self.inode }));
        }
        self.next += 1;
        let within = |offset: u64| {
            let offset = offset.saturating_sub(location.offset).min(u64::from(location.len_bytes));
            usize::try_from(offset).unwrap_or_default()
        };
        let block = Bytes::from(chunk).slice(within(self.part.start)..within(self.part.end));
        Ok(ReadBlock { block, source: self })
    }

    fn read_error(&self, error: std::io::Error) -> BlobError {
        if error.kind() != ErrorKind::UnexpectedEof {
            return BlobError::io("read a blob")(error);
        }
        let actual = self.blob.packs().filter_map(|pack| Some(pack.metadata().ok()?.len())).min().unwrap_or(0);
        BlobError::Bad(BlobFault::Length { found: actual, expected: self.manifest.size_bytes() })
    }
}
