//! Streams a byte range of a blob, verifying each chunk first. Damage ends the stream with an error, so a client that
//! resumes has received only correct bytes.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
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

/// One block is being read, and the connection holds the end of one and all of the next.
pub const BLOCKS_IN_MEMORY: usize = 3;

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

/// A verifying blob reader that prefetches one block, which has one chunk or a run of them.
#[derive(Debug)]
pub struct BlobReader {
    /// The next block, or `None` at the end.
    prefetch: Option<Prefetch>,
    block_bytes: usize,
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
    /// The latest large buffers, oldest first. A new one costs more than verifying its data.
    buffers: VecDeque<Bytes>,
}

impl BlobReader {
    /// Opens a blob and reads the first chunk of the range.
    pub(super) async fn open(blob_dir: PathBuf, range: BlobRange) -> Result<Self, BlobError> {
        let first = spawn_blocking(move || Source::open(&blob_dir, &range)?.read(0)).await;
        Ok(Self::starting_with(first.map_err(|_panicked| BlobError::Interrupted)??))
    }

    /// Reads the first chunk of `part` from a blob that is being downloaded.
    pub(super) async fn follow(mut arrival: watch::Receiver<Arrival>, part: Range<u64>) -> Result<Self, BlobError> {
        let opened = await_arrival(&mut arrival, |now| now.opened.is_some()).await?.opened;
        let (blob, manifest) = opened.ok_or(BlobError::Interrupted)?;
        let inode = Inode::of(&blob.metadata().map_err(BlobError::io("read a blob"))?);
        let next = manifest.chunk_at(part.start);
        let source = Source { blob, inode, manifest, arrival: Some(arrival), part, next, buffers: VecDeque::new() };
        Ok(Self::starting_with(source.read_on_arrival().await?))
    }

    fn starting_with(first: ReadBlock) -> Self {
        Self { prefetch: Some(Prefetch::Ready(first)), block_bytes: 0 }
    }

    /// Reads as many chunks at once as fit in `block_bytes`. A hand-off to a blocking thread costs as much as verifying a chunk.
    #[must_use]
    pub fn with_blocks_of(self, block_bytes: usize) -> Self {
        Self { block_bytes, ..self }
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
            let block_bytes = self.block_bytes;
            self.prefetch = Some(match source.arrival {
                Some(_) => Prefetch::Waiting(source),
                None => Prefetch::Pending(spawn_blocking(move || source.read(block_bytes))),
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
        Ok(Self { blob, inode, manifest, arrival: None, part: range.part.clone(), next, buffers: VecDeque::new() })
    }

    async fn read_on_arrival(mut self) -> Result<ReadBlock, BlobError> {
        let end = self.next_chunk().map_or(0, |chunk| chunk.offset + u64::from(chunk.len_bytes));
        if let Some(arrival) = &mut self.arrival {
            await_arrival(arrival, |now| now.bytes >= end).await?;
        }
        spawn_blocking(move || self.read(0)).await.map_err(|_panicked| BlobError::Interrupted)?
    }

    /// Returns the location of the next chunk, or `None` past the end of the range.
    fn next_chunk(&self) -> Option<ChunkLocation> {
        self.manifest.chunk(self.next).filter(|location| location.offset < self.part.end)
    }

    /// Reads the next chunk, and those after it that fit in `block_bytes`.
    fn read(mut self, block_bytes: usize) -> Result<ReadBlock, BlobError> {
        let Some(first) = self.next_chunk() else { return Ok(ReadBlock { block: Bytes::new(), source: self }) };
        let mut buffer = self.buffer(block_bytes.max(first.len_bytes as usize));
        let mut len = self.read_chunk(&first, &mut buffer)?;

        // After damage, the client gets the chunks before it, and the next read fails.
        while let Some(location) = self.next_chunk()
            && let Some(free) = buffer.get_mut(len..len + location.len_bytes as usize)
            && let Ok(count) = self.read_chunk(&location, free)
        {
            len += count;
        }

        let buffer = buffer.freeze();
        let within = |offset: u64| usize::try_from(offset.saturating_sub(first.offset)).unwrap_or(len).min(len);
        let block = buffer.slice(within(self.part.start)..within(self.part.end));
        if buffer.len() == block_bytes {
            self.buffers.push_back(buffer);
        }
        Ok(ReadBlock { block, source: self })
    }

    fn buffer(&mut self, len: usize) -> BytesMut {
        let is_full = self.buffers.len() >= BLOCKS_IN_MEMORY;
        let oldest = self.buffers.pop_front_if(|oldest| is_full || oldest.is_unique());
        let unused = oldest.and_then(|oldest| oldest.try_into_mut().ok()).filter(|unused| unused.len() == len);
        unused.unwrap_or_else(|| BytesMut::zeroed(len))
    }

    /// Verifies the next chunk in the front of `buffer`, and returns its length.
    fn read_chunk(&mut self, location: &ChunkLocation, buffer: &mut [u8]) -> Result<usize, BlobError> {
        let chunk = buffer.get_mut(..location.len_bytes as usize).unwrap_or_default();
        self.blob.read_exact_at(chunk, location.offset).map_err(|error| self.read_error(error))?;
        if location.hash != ChunkHash(*blake3::hash(chunk).as_bytes()) {
            return Err(BlobError::Bad(BlobFault::Bytes { read: self.inode }));
        }
        self.next += 1;
        Ok(chunk.len())
    }

    fn read_error(&self, error: std::io::Error) -> BlobError {
        if error.kind() != ErrorKind::UnexpectedEof {
            return BlobError::io("read a blob")(error);
        }
        let actual = self.blob.packs().filter_map(|pack| Some(pack.metadata().ok()?.len())).min().unwrap_or(0);
        BlobError::Bad(BlobFault::Length { found: actual, expected: self.manifest.size_bytes() })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::*;

    const SIZE_BYTES: usize = 3 << 20;
    const BLOCK_BYTES: usize = 512 << 10;

    /// Stores a blob and its manifest.
    fn store(dir: &Path) -> (Vec<u8>, Manifest) {
        let mut content = vec![0; SIZE_BYTES];
        blake3::Hasher::new().finalize_xof().fill(&mut content);
        let hash = ContentHash(*blake3::hash(&content).as_bytes());
        std::fs::write(directory::plain_path(dir, hash), &content).unwrap();
        (content, manifests::create(dir, hash).unwrap())
    }

    async fn read(dir: &Path, manifest: &Manifest, part: Range<usize>) -> Vec<Result<Bytes, BlobError>> {
        let part = part.start as u64..part.end as u64;
        let range = BlobRange { hash: manifest.content(), manifest: None, size_bytes: manifest.size_bytes(), part };
        let reader = BlobReader::open(dir.to_owned(), range).await.unwrap();
        reader.with_blocks_of(BLOCK_BYTES).into_blocks(|_error| ()).collect().await
    }

    #[tokio::test]
    async fn large_blocks_have_exactly_the_range() {
        let dir = tempfile::tempdir().unwrap();
        let (content, manifest) = store(dir.path());
        for part in [0..SIZE_BYTES, 1..SIZE_BYTES - 1, 700_001..2_000_003, 5..6] {
            let blocks: Vec<_> = read(dir.path(), &manifest, part.clone()).await.into_iter().flatten().collect();
            assert!(blocks.concat() == content[part.clone()], "{part:?}");
            assert!(blocks.len() <= 10 && blocks.iter().all(|block| block.len() <= BLOCK_BYTES), "{part:?}");
        }
    }

    #[tokio::test]
    async fn damage_inside_a_block_ends_the_stream_after_the_intact_chunks() {
        let dir = tempfile::tempdir().unwrap();
        let (content, manifest) = store(dir.path());
        for chunk in 1..5 {
            let offset = usize::try_from(manifest.chunk(chunk).unwrap().offset).unwrap();
            let mut damaged = content.clone();
            damaged[offset + 9] ^= 1;
            std::fs::write(directory::plain_path(dir.path(), manifest.content()), damaged).unwrap();

            let mut blocks = read(dir.path(), &manifest, 0..SIZE_BYTES).await;
            assert!(matches!(blocks.pop(), Some(Err(BlobError::Bad(BlobFault::Bytes { .. })))), "{chunk}");
            assert!(blocks.into_iter().flatten().collect::<Vec<_>>().concat() == content[..offset], "{chunk}");
        }
    }
}
