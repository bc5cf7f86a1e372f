//! Streams a new blob to a temporary file, hashing and chunking it as it arrives.
//!
//! Each buffer is processed on two threads while the next one fills, because computing the hashes sequentially is
//! slower than the disk.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use shared::content::scanner::{Scanned, Scanner};
use shared::ids::ContentHash;
use tempfile::{NamedTempFile, TempPath};
use tokio::task::{self, JoinHandle};

use crate::contents::error::ContentsError;
use crate::contents::space::Space;

/// Bytes buffered before hashing and writing. Larger writes showed no gain in an external measurement.
const WRITE_BYTES: usize = 256 * 1024;

/// A blob being received. Dropping it deletes the temporary file.
#[derive(Debug)]
pub struct Incoming {
    /// `None` after an error or cancellation.
    work: Option<Work>,
    gathered: Vec<Bytes>,
    gathered_bytes: usize,
    taken_bytes: u64,
    bytes_max: u64,
}

/// The file and hashers, either idle or owned by the tasks processing the last buffer.
#[derive(Debug)]
enum Work {
    Done(Written, Box<Hashes>),
    UnderWay(JoinHandle<Result<Written, ContentsError>>, JoinHandle<Result<Box<Hashes>, ContentsError>>),
}

/// The temporary file with its running size and SHA-256.
#[derive(Debug)]
struct Written {
    file: NamedTempFile,
    space: Arc<Space>,
    sha256: Sha256,
    size_bytes: u64,
}

/// Running BLAKE3 hashes of the blob and its chunks.
#[derive(Debug, Default)]
struct Hashes {
    content: blake3::Hasher,
    scanner: Scanner,
}

/// A complete blob, synced to a temporary file. Dropping it deletes the file.
#[derive(Debug)]
pub struct Received {
    pub(super) temporary: TempPath,
    /// BLAKE3 hash of the blob.
    pub hash: ContentHash,
    pub sha256: [u8; 32],
    pub size_bytes: u64,
    pub manifest: Scanned,
}

impl Incoming {
    /// Creates a file in the directory `temporary` for a blob of at most `bytes_max` bytes.
    pub(super) async fn begin(temporary: PathBuf, bytes_max: u64, space: Arc<Space>) -> Result<Self, ContentsError> {
        let make = move || NamedTempFile::new_in(temporary).map_err(ContentsError::io("create a temporary file"));
        let written =
            Written { file: ended(task::spawn_blocking(make)).await?, space, sha256: Sha256::new(), size_bytes: 0 };
        let work = Some(Work::Done(written, Box::default()));
        Ok(Self { work, gathered: Vec::new(), gathered_bytes: 0, taken_bytes: 0, bytes_max })
    }

    /// Appends `piece`, waiting for the previous buffer if the current one is full. Not cancel safe: discard `self` if
    /// the future is dropped.
    ///
    /// # Errors
    /// Fails if the size limit is exceeded, if the disk is full, or on an I/O error.
    pub async fn write(&mut self, piece: Bytes) -> Result<(), ContentsError> {
        self.taken_bytes = self.taken_bytes.saturating_add(u64::try_from(piece.len()).unwrap_or(u64::MAX));
        if self.taken_bytes > self.bytes_max {
            return Err(ContentsError::TooLarge { bytes_max: self.bytes_max });
        }
        self.gathered_bytes += piece.len();
        self.gathered.push(piece);
        if self.gathered_bytes < WRITE_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    /// Flushes and syncs the blob, and finalizes its hashes.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn finish(mut self) -> Result<Received, ContentsError> {
        self.flush().await?;
        let (written, hashes) = self.settle().await?;
        ended(task::spawn_blocking(move || written.finish(*hashes))).await
    }

    /// Starts writing and hashing the buffered data in the background.
    async fn flush(&mut self) -> Result<(), ContentsError> {
        let (mut written, mut hashes) = self.settle().await?;
        let pieces: Arc<[Bytes]> = std::mem::take(&mut self.gathered).into();
        self.gathered_bytes = 0;
        let same = Arc::clone(&pieces);
        self.work = Some(Work::UnderWay(
            task::spawn_blocking(move || written.add(&pieces).map(|()| written)),
            task::spawn_blocking(move || hashes.add(&same).map(|()| hashes)),
        ));
        Ok(())
    }

    /// Waits for the previous buffer to be written and hashed.
    async fn settle(&mut self) -> Result<(Written, Box<Hashes>), ContentsError> {
        match self.work.take().ok_or(ContentsError::Interrupted)? {
            Work::Done(written, hashes) => Ok((written, hashes)),
            Work::UnderWay(written, hashes) => Ok((ended(written).await?, ended(hashes).await?)),
        }
    }
}

impl Written {
    fn add(&mut self, pieces: &[Bytes]) -> Result<(), ContentsError> {
        let bytes = pieces.iter().map(|piece| u64::try_from(piece.len()).unwrap_or(u64::MAX)).sum();
        self.space.check(bytes)?;
        for piece in pieces {
            self.sha256.update(piece);
            self.file.as_file_mut().write_all(piece).map_err(ContentsError::io("write a blob"))?;
        }
        self.size_bytes = self.size_bytes.saturating_add(bytes);
        Ok(())
    }

    fn finish(self, hashes: Hashes) -> Result<Received, ContentsError> {
        self.file.as_file().sync_all().map_err(ContentsError::io("sync a blob"))?;
        let hash = ContentHash(*hashes.content.finalize().as_bytes());
        Ok(Received {
            temporary: self.file.into_temp_path(),
            hash,
            sha256: self.sha256.finalize().into(),
            size_bytes: self.size_bytes,
            manifest: hashes.scanner.finish(hash)?,
        })
    }
}

impl Hashes {
    fn add(&mut self, pieces: &[Bytes]) -> Result<(), ContentsError> {
        for piece in pieces {
            self.content.update(piece);
            self.scanner.push(piece)?;
        }
        Ok(())
    }
}

/// Joins a blocking task, mapping a panic to [`ContentsError::Interrupted`].
async fn ended<T>(work: JoinHandle<Result<T, ContentsError>>) -> Result<T, ContentsError> {
    work.await.map_err(|_panicked| ContentsError::Interrupted)?
}
