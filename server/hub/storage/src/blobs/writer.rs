//! Streams a new blob to a temporary file, hashing and chunking it as it arrives.
//!
//! Each buffer is processed on two threads while the next one fills, because computing the hashes sequentially is
//! slower than the disk. A small blob stays in memory until its commit, so it needs no blocking thread. The
//! limit on connections bounds the number of such blobs.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::{io, thread};

use bytes::Bytes;
use grapevine_base::blocking::{Blocking, spawn_blocking};
use grapevine_blob::Blob;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::directory::MAX_SMALL_BYTES;
use grapevine_blob::error::BlobError;
use sha2::{Digest as _, Sha256};
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::content::scanner::{Scanned, Scanner};
use shared::content::sharing::Match;
use shared::ids::ContentHash;
use tempfile::NamedTempFile;
use tokio::sync::watch;

use crate::blobs::disk_space::DiskSpace;
use crate::blobs::objects::Objects;
use crate::blobs::sharing::{Completed, Sharing};
use crate::blobs::staged::{Data, StagedBlob};
use crate::blobs::temporary::{self, Temporary};
use crate::blobs::upload::Upload;

/// Stands for the SHA-256 of a blob from a delta upload, until it is computed for a download.
pub const UNCOMPUTED_SHA256: [u8; 32] = [0; 32];

/// Bytes buffered before hashing and writing. Larger writes showed no gain in an external measurement.
const WRITE_BYTES: usize = 256 * 1024;
/// Bytes between background syncs, which let the disk work while the upload continues.
const SYNC_BYTES: u64 = 32 << 20;
static ZERO_BLOCK: [u8; 4096] = [0; 4096];

/// A blob being received. Dropping it deletes the temporary file.
#[derive(Debug)]
pub struct BlobWriter {
    /// The temporary file and hashers, or `None` after an error or cancellation.
    work: Option<Work>,
    temp_dir: PathBuf,
    space: Arc<DiskSpace>,
    needs_sha256: bool,
    buffer: Vec<Bytes>,
    /// Short pieces that follow `buffer`, joined so that each does not cost an allocation and a system call.
    tail: Vec<u8>,
    buffered_bytes: usize,
    received_bytes: u64,
    bytes_max: u64,
    upload: Option<Upload>,
}

/// The file and hashers, either idle or owned by the tasks processing the last buffer.
#[derive(Debug)]
enum Work {
    /// No buffer has filled, so there is no file yet.
    Unopened,
    Idle(PartialFile, Box<Hashes>),
    Running(Blocking<Result<PartialFile, BlobError>>, Blocking<Result<Box<Hashes>, BlobError>>),
}

/// The temporary file with its running size and SHA-256.
#[derive(Debug)]
struct PartialFile {
    file: NamedTempFile,
    space: Arc<DiskSpace>,
    sha256: Option<Box<Sha256>>,
    /// Set once bytes were left out. The blob is then hashed at the end.
    sharing: Option<Box<Sharing>>,
    size_bytes: u64,
    ends_in_hole: bool,
    /// Whether an upload reads the file. The bucket then provides durability, so the file is not synced.
    is_uploaded: bool,
    /// The last background sync. Its result must be checked, because the kernel reports a write error only once.
    sync: Option<thread::JoinHandle<io::Result<()>>>,
    next_sync_bytes: u64,
    arrival: Option<watch::Sender<Arrival>>,
}

/// Running BLAKE3 hashes of the blob and its chunks.
#[derive(Debug, Default)]
struct Hashes {
    is_abandoned: bool,
    content: blake3::Hasher,
    scanner: Scanner,
}

impl BlobWriter {
    pub(super) fn new(temp_dir: PathBuf, bytes_max: u64, space: Arc<DiskSpace>) -> Self {
        Self {
            work: Some(Work::Unopened),
            temp_dir,
            space,
            needs_sha256: true,
            buffer: Vec::new(),
            tail: Vec::new(),
            buffered_bytes: 0,
            received_bytes: 0,
            bytes_max,
            upload: None,
        }
    }

    /// Leaves the SHA-256 for later. Without SHA instructions, it takes longer than all other work on an upload.
    pub(crate) fn skip_sha256(&mut self) {
        self.needs_sha256 = false;
        if let Some(Work::Idle(partial, _)) = &mut self.work {
            partial.sha256 = None;
        }
    }

    /// Also streams the blob to the shared bucket. Must be called before the first write.
    pub(crate) async fn uploading_to(mut self, objects: Arc<Objects>) -> Result<Self, BlobError> {
        let (mut partial, hashes) = self.wait_idle().await?;
        let file = partial.file.as_file().try_clone().map_err(BlobError::io("open a temporary file"))?;
        partial.is_uploaded = true;
        let read = move |buffer: &mut [u8], offset| file.read_exact_at(buffer, offset);
        self.upload = Some(Upload::new(objects, read, self.bytes_max));
        self.work = Some(Work::Idle(partial, hashes));
        Ok(self)
    }

    /// Lets others read the blob as it is written, apart from the `skipped` chunks.
    pub(crate) async fn watch(
        &mut self,
        manifest: Arc<Manifest>,
        skipped: BitSet,
    ) -> Result<watch::Receiver<Arrival>, BlobError> {
        let (mut partial, mut hashes) = self.wait_idle().await?;
        hashes.scanner.expect(Arc::clone(&manifest));
        let file = partial.file.as_file().try_clone().map_err(BlobError::io("open a temporary file"))?;
        let opened = Some((Blob::growing(file, manifest.size_bytes()), manifest));
        let (sender, receiver) = watch::channel(Arrival { opened, skipped: Arc::new(skipped), ..Arrival::default() });
        partial.arrival = Some(sender);
        self.work = Some(Work::Idle(partial, hashes));
        Ok(receiver)
    }

    /// Appends `piece`, waiting for the previous buffer if the current one is full. Not cancel safe: discard `self` if
    /// the future is dropped.
    ///
    /// # Errors
    /// Fails if the size limit is exceeded, if the disk is full, or on an I/O error.
    pub async fn write(&mut self, piece: Bytes) -> Result<(), BlobError> {
        self.received_bytes = self.received_bytes.saturating_add(u64::try_from(piece.len()).unwrap_or(u64::MAX));
        if self.received_bytes > self.bytes_max {
            return Err(BlobError::TooLarge { bytes_max: self.bytes_max });
        }
        self.buffered_bytes += piece.len();
        // Longer pieces stay separate, because they may become holes.
        if piece.len() < ZERO_BLOCK.len() {
            self.tail.extend_from_slice(&piece);
        } else {
            self.end_tail();
            self.buffer.push(piece);
        }
        if self.buffered_bytes < WRITE_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    /// Appends a range of `base` by reference, without reading it. Every call must pass the same base. Not cancel safe.
    pub(crate) async fn repeat(
        &mut self,
        base: &Blob,
        manifest: &Arc<Manifest>,
        range: Range<u64>,
    ) -> Result<(), BlobError> {
        let len = range.end - range.start;
        self.received_bytes = self.received_bytes.saturating_add(len);
        if self.received_bytes > self.bytes_max {
            return Err(BlobError::TooLarge { bytes_max: self.bytes_max });
        }
        // The bucket will get only the data that it lacks.
        self.upload = None;
        if self.buffered_bytes > 0 {
            self.flush().await?;
        }
        let (mut partial, mut hashes) = self.wait_idle().await?;
        let repeated = Match { to: partial.size_bytes, from: range.start, len };
        partial.sharing.get_or_insert_with(|| Box::new(Sharing::new(base, manifest))).matches.push(repeated);
        partial.size_bytes += len;
        partial.next_sync_bytes += len;
        partial.ends_in_hole = true;
        hashes.is_abandoned = true;
        self.work = Some(Work::Idle(partial, hashes));
        Ok(())
    }

    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Flushes and syncs the blob, and finalizes its hashes.
    pub async fn finish(self) -> Result<StagedBlob, BlobError> {
        self.finish_with(false).await
    }

    /// With `trusts_repeat`, a blob that only repeats its base is not read.
    pub(crate) async fn finish_with(mut self, trusts_repeat: bool) -> Result<StagedBlob, BlobError> {
        self.end_tail();
        if matches!(self.work, Some(Work::Unopened)) && self.received_bytes <= MAX_SMALL_BYTES {
            return self.finish_in_memory();
        }

        let (mut partial, mut hashes) = self.wait_idle().await?;
        let finish = move || {
            if let Some(upload) = self.upload.as_mut().filter(|_| partial.size_bytes == 0) {
                upload.content = Some(self.buffer.concat().into());
            }
            partial.add(&self.buffer)?;
            hashes.add(&self.buffer)?;
            partial.announce(&hashes);
            partial.finish(*hashes, self.upload, trusts_repeat)
        };
        join_task(spawn_blocking(finish)).await
    }

    fn finish_in_memory(self) -> Result<StagedBlob, BlobError> {
        let size_bytes = self.received_bytes;
        let mut hashes = Hashes::default();
        hashes.add(&self.buffer)?;
        let (hash, manifest) = hashes.finish()?;
        let bytes = self.buffer.concat();
        let sha256 = if self.needs_sha256 { Sha256::digest(&bytes).into() } else { UNCOMPUTED_SHA256 };

        let data = Data::Memory { bytes, temp_dir: self.temp_dir };
        Ok(StagedBlob { data, hash, sha256, size_bytes, manifest, upload: None, base: None, is_unread: false })
    }

    fn end_tail(&mut self) {
        if !self.tail.is_empty() {
            self.buffer.push(std::mem::take(&mut self.tail).into());
        }
    }

    /// Starts writing and hashing the buffered data in the background.
    async fn flush(&mut self) -> Result<(), BlobError> {
        let (mut partial, mut hashes) = self.wait_idle().await?;
        let written_bytes = partial.size_bytes;
        self.end_tail();
        let pieces: Arc<[Bytes]> = std::mem::take(&mut self.buffer).into();
        self.buffered_bytes = 0;
        let same = Arc::clone(&pieces);
        self.work = Some(Work::Running(
            spawn_blocking(move || partial.add(&pieces).map(|()| partial)),
            spawn_blocking(move || hashes.add(&same).map(|()| hashes)),
        ));
        if let Some(upload) = &mut self.upload {
            upload.advance(written_bytes).await?;
        }
        Ok(())
    }

    /// Waits for the previous buffer to be written and hashed.
    async fn wait_idle(&mut self) -> Result<(PartialFile, Box<Hashes>), BlobError> {
        match self.work.take().ok_or(BlobError::Interrupted)? {
            Work::Unopened => {
                let temp_dir = self.temp_dir.clone();
                let file = join_task(spawn_blocking(move || temporary::create(&temp_dir))).await?;
                Ok((PartialFile::new(file, Arc::clone(&self.space), self.needs_sha256), Box::default()))
            }
            Work::Idle(partial, hashes) => Ok((partial, hashes)),
            Work::Running(partial, hashes) => {
                let partial = join_task(partial).await?;
                let hashes = join_task(hashes).await?;
                partial.announce(&hashes);
                Ok((partial, hashes))
            }
        }
    }
}

impl PartialFile {
    fn new(file: NamedTempFile, space: Arc<DiskSpace>, needs_sha256: bool) -> Self {
        Self {
            file,
            space,
            sha256: needs_sha256.then(Box::default),
            sharing: None,
            size_bytes: 0,
            ends_in_hole: false,
            is_uploaded: false,
            sync: None,
            next_sync_bytes: SYNC_BYTES,
            arrival: None,
        }
    }

    fn add(&mut self, pieces: &[Bytes]) -> Result<(), BlobError> {
        let bytes = pieces.iter().map(|piece| u64::try_from(piece.len()).unwrap_or(u64::MAX)).sum();
        self.space.check(bytes)?;
        for piece in pieces {
            if let Some(sha256) = self.sha256.as_mut().filter(|_| self.sharing.is_none()) {
                sha256.update(piece);
            }
            let is_hole = is_hole(piece);
            if !is_hole {
                self.file.as_file().write_all_at(piece, self.size_bytes).map_err(BlobError::io("write a blob"))?;
            }
            self.ends_in_hole = is_hole || (self.ends_in_hole && piece.is_empty());
            self.size_bytes = self.size_bytes.saturating_add(piece.len() as u64);
        }
        // Its readers must not meet the end of the file.
        if self.is_uploaded || self.arrival.is_some() {
            self.extend_over_hole()?;
        }
        if self.is_uploaded {
            return Ok(());
        }
        if self.size_bytes >= self.next_sync_bytes && self.sync.as_ref().is_none_or(thread::JoinHandle::is_finished) {
            self.join_sync()?;
            self.next_sync_bytes = self.size_bytes.saturating_add(SYNC_BYTES);
            // Without a thread, the final sync does all the work.
            let spawn = |file: std::fs::File| thread::Builder::new().spawn(move || file.sync_data());
            self.sync = self.file.as_file().try_clone().and_then(spawn).ok();
        }
        Ok(())
    }

    /// The file and `hashes` must have taken the same bytes.
    fn announce(&self, hashes: &Hashes) {
        if let Some(arrival) = &self.arrival {
            arrival.send_modify(|arrival| {
                arrival.bytes = self.size_bytes;
                arrival.verified = hashes.scanner.verified();
            });
        }
    }

    fn join_sync(&mut self) -> Result<(), BlobError> {
        let Some(sync) = self.sync.take() else { return Ok(()) };
        sync.join().map_err(|_panicked| BlobError::Interrupted)?.map_err(BlobError::io("sync a blob"))
    }

    fn extend_over_hole(&self) -> Result<(), BlobError> {
        if self.ends_in_hole {
            self.file.as_file().set_len(self.size_bytes).map_err(BlobError::io("write a blob"))?;
        }
        Ok(())
    }

    fn finish(mut self, hashes: Hashes, upload: Option<Upload>, trusts_repeat: bool) -> Result<StagedBlob, BlobError> {
        if let Some(sharing) = self.sharing.take() {
            self.join_sync()?;
            self.extend_over_hole()?;
            let repeat = trusts_repeat.then(|| sharing.unchanged(&self.file)).flatten();
            let is_unread = repeat.is_some();
            let Completed { temporary, hash, manifest } =
                repeat.map_or_else(|| sharing.complete(self.file, &self.space, !self.is_uploaded), Ok)?;
            let size_bytes = self.size_bytes;
            let base = Some(sharing.base());
            return Ok(StagedBlob {
                data: Data::Synced(temporary),
                hash,
                sha256: UNCOMPUTED_SHA256,
                size_bytes,
                manifest,
                upload,
                base,
                is_unread,
            });
        }
        if !self.is_uploaded {
            self.join_sync()?;
            self.extend_over_hole()?;
            self.file.as_file().sync_all().map_err(BlobError::io("sync a blob"))?;
        }
        let (hash, manifest) = hashes.finish()?;
        Ok(StagedBlob {
            data: Data::Synced(Temporary::Plain(self.file.into_temp_path())),
            hash,
            sha256: self.sha256.map_or(UNCOMPUTED_SHA256, |sha256| sha256.finalize().into()),
            size_bytes: self.size_bytes,
            manifest,
            upload,
            base: None,
            is_unread: false,
        })
    }
}

impl Hashes {
    fn add(&mut self, pieces: &[Bytes]) -> Result<(), BlobError> {
        for piece in pieces.iter().filter(|_| !self.is_abandoned) {
            self.content.update(piece);
            self.scanner.push(piece)?;
        }
        Ok(())
    }

    fn finish(self) -> Result<(ContentHash, Scanned), BlobError> {
        let hash = ContentHash(*self.content.finalize().as_bytes());
        Ok((hash, self.scanner.finish(hash)?))
    }
}

/// Whether `piece` is a run of zeros that is long enough to leave unwritten.
fn is_hole(piece: &[u8]) -> bool {
    piece.len() >= ZERO_BLOCK.len() && piece.chunks(ZERO_BLOCK.len()).all(|block| ZERO_BLOCK.starts_with(block))
}

/// Joins a blocking task, mapping a panic to [`BlobError::Interrupted`].
async fn join_task<T: 'static>(work: Blocking<Result<T, BlobError>>) -> Result<T, BlobError> {
    work.await.map_err(|_panicked| BlobError::Interrupted)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn short_pieces_are_joined_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let space = Arc::new(DiskSpace::open(dir.path(), 0));
        let mut writer = BlobWriter::new(dir.path().to_owned(), u64::MAX, space);
        let mut expected = Vec::new();
        for number in 0..=300_000_u32 {
            let len = if number % 100_000 == 7 { 5000 } else { 1 };
            let piece = vec![number.to_le_bytes()[0]; len];
            expected.extend_from_slice(&piece);
            writer.write(piece.into()).await.unwrap();
            assert!(writer.buffer.len() <= 6);
        }
        let staged = writer.finish().await.unwrap();
        let mut written = Vec::new();
        io::copy(&mut staged.open().unwrap().reader(), &mut written).unwrap();
        assert!(written == expected);
        assert_eq!(blake3::hash(&expected), staged.hash.0);
    }

    #[tokio::test]
    async fn failed_background_sync_fails_the_upload() {
        let dir = tempfile::tempdir().unwrap();
        let space = Arc::new(DiskSpace::open(dir.path(), 0));
        let mut writer = BlobWriter::new(dir.path().to_owned(), u64::MAX, space);
        let (mut partial, hashes) = writer.wait_idle().await.unwrap();
        partial.sync = Some(thread::spawn(|| Err(io::Error::other("lost write"))));
        writer.work = Some(Work::Idle(partial, hashes));
        writer.write(Bytes::from_static(b"data")).await.unwrap();
        let error = writer.finish().await.unwrap_err();
        assert!(grapevine_base::error_chain::explain(&error).contains("lost write"), "{error}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
