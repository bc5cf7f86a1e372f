//! The file that stores a blob. Peers in one process that download the same blob write each chunk only once.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_storage::blobs::damage::Inode;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, linkat};
use shared::content::bitset::BitSet;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::content::Run;

use crate::transfer::file_io::{copy_range, is_data_loss};

const READ_BYTES: usize = 256 * 1024;

/// An open blob file, complete or partial.
#[derive(Debug)]
pub(super) struct BlobFile {
    file: File,
    written: Mutex<Written>,
    /// Whether the whole file has been verified. Locked while hashing, so that concurrent callers hash it once.
    checked: Mutex<bool>,
    /// Whether the file has unsynced writes.
    dirty: AtomicBool,
    /// Held while syncing, so that a concurrent caller cannot return before the data is durable.
    syncing: Mutex<()>,
    /// Set once a sync fails. The kernel reports the failure only once, and any write may have been lost.
    failed: AtomicBool,
}

#[derive(Debug)]
enum Written {
    All,
    Chunks(BitSet),
}

impl BlobFile {
    /// Wraps the file of a complete, durable blob.
    pub(super) fn complete(file: File) -> Self {
        Self::new(file, Written::All)
    }

    /// Creates a sparse file of `size_bytes` at `path`. Blocking.
    pub(super) fn create(path: &Path, size_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        file.set_len(size_bytes)?;
        Ok(Self::new(file, Written::Chunks(BitSet::default())))
    }

    /// Wraps a partial file in which an earlier run stored `chunks`.
    pub(super) fn partial(file: File, chunks: BitSet) -> Self {
        Self::new(file, Written::Chunks(chunks))
    }

    fn new(file: File, written: Written) -> Self {
        let (written, checked, syncing) = (Mutex::new(written), Mutex::new(false), Mutex::new(()));
        Self { file, written, checked, dirty: AtomicBool::default(), syncing, failed: AtomicBool::default() }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Whether the file was complete when it was opened.
    pub(super) fn is_complete(&self) -> bool {
        matches!(*self.written.lock(), Written::All)
    }

    pub(super) fn has(&self, chunk: u32) -> bool {
        match &*self.written.lock() {
            Written::All => true,
            Written::Chunks(chunks) => chunks.contains(chunk),
        }
    }

    /// Reads exactly `len_bytes` bytes at `offset`. Blocking.
    ///
    /// # Errors
    /// Fails on an I/O error or an early end of file.
    pub(super) fn read(&self, offset: u64, len_bytes: u32) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(len_bytes).unwrap_or_default()];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    /// Writes a verified chunk unless it is already present. Blocking.
    pub(super) fn write(&self, chunk: u32, location: &ChunkLocation, bytes: &[u8]) -> io::Result<()> {
        if !self.has(chunk) {
            self.file.write_all_at(bytes, location.offset)?;
            self.mark_written(chunk);
        }
        Ok(())
    }

    /// Copies a chunk from offset `from` of `other` unless it is already present. Blocking.
    ///
    /// # Errors
    /// Fails on an I/O error or an early end of file.
    pub(super) fn copy(&self, chunk: u32, location: &ChunkLocation, other: &File, from: u64) -> io::Result<()> {
        if !self.has(chunk) {
            copy_range(other, from, &self.file, location.offset, location.len_bytes)?;
            self.mark_written(chunk);
        }
        Ok(())
    }

    /// Marks a chunk of zeros as present without writing it. The file starts as one hole.
    pub(super) fn keep_hole(&self, chunk: u32) {
        if !self.has(chunk) {
            self.mark_written(chunk);
        }
    }

    /// Allows `corrupt` chunks to be written again. Returns `false` if the file is read-only.
    pub(super) fn discard(&self, corrupt: &[Run]) -> bool {
        let Written::Chunks(chunks) = &mut *self.written.lock() else { return false };
        for chunk in corrupt.iter().flat_map(|run| run.first..run.end()) {
            chunks.remove(chunk);
        }
        true
    }

    /// Makes the next [`Self::verify`] read the file again. Blocking.
    pub(super) fn reset_verification(&self) {
        *self.checked.lock() = false;
    }

    fn mark_written(&self, chunk: u32) {
        self.dirty.store(true, Ordering::Release);
        if let Written::Chunks(chunks) = &mut *self.written.lock() {
            chunks.insert(chunk);
        }
    }

    /// Creates a hard link to the file at `path`. Blocking.
    pub(super) fn link(&self, path: &Path) -> io::Result<()> {
        let open = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        Ok(linkat(CWD, open, CWD, path, AtFlags::SYMLINK_FOLLOW)?)
    }

    /// Whether `path` refers to this file's inode. Blocking.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        let id = |found: std::fs::Metadata| (found.dev(), found.ino());
        let (Ok(own), Ok(there)) = (self.file.metadata(), path.symlink_metadata()) else { return false };
        id(own) == id(there)
    }

    /// Whether the whole file has the hash `content`. Blocking.
    pub(super) fn verify(&self, content: ContentHash) -> io::Result<bool> {
        let mut checked = self.checked.lock();
        if !*checked {
            let len = usize::try_from(self.file.metadata()?.len()).unwrap_or(usize::MAX);
            let (mut hasher, mut buffer, mut offset) = (blake3::Hasher::new(), vec![0; len.clamp(1, READ_BYTES)], 0);
            loop {
                let count = self.file.read_at(&mut buffer, offset)?;
                if count == 0 {
                    break;
                }
                hasher.update(buffer.get(..count).unwrap_or_default());
                offset += u64::try_from(count).unwrap_or_default();
            }
            *checked = hasher.finalize().as_bytes() == &content.0;
        }
        Ok(*checked)
    }

    /// Returns the chunks that do not match their hashes. Blocking.
    pub(super) fn corrupt_chunks(&self, manifest: &Manifest) -> io::Result<Vec<Run>> {
        let mut corrupt = BitSet::default();
        for chunk in 0..manifest.chunks() {
            if !self.verify_chunk(manifest, chunk)? {
                corrupt.insert(chunk);
            }
        }
        Ok(corrupt.runs().collect())
    }

    /// Whether a chunk matches its hash. Blocking.
    pub(super) fn verify_chunk(&self, manifest: &Manifest, chunk: u32) -> io::Result<bool> {
        let Some(location) = manifest.chunk(chunk) else { return Ok(false) };
        match self.read(location.offset, location.len_bytes) {
            Err(error) if is_data_loss(&error) => Ok(false),
            read => read.map(|bytes| location.hash == ChunkHash(*blake3::hash(&bytes).as_bytes())),
        }
    }

    /// Syncs all writes to disk. Blocking.
    pub(super) fn sync(&self) -> io::Result<()> {
        let _guard = self.syncing.lock();
        self.check_usable()?;
        if self.dirty.swap(false, Ordering::AcqRel)
            && let Err(error) = self.file.sync_data()
        {
            self.failed.store(true, Ordering::Release);
            return Err(error);
        }
        Ok(())
    }

    /// Fails if a sync has failed or the file was deleted. The blob must then be written to a new file.
    pub(super) fn check_usable(&self) -> io::Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier sync of the blob file failed"));
        }
        if self.file.metadata()?.nlink() == 0 { Err(io::Error::other("the blob file was removed")) } else { Ok(()) }
    }

    pub(super) fn inode(&self) -> Option<Inode> {
        self.file.metadata().ok().as_ref().map(Inode::of)
    }
}
