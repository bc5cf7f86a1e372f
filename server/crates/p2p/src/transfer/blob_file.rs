//! The file that stores a blob. Peers in one process that download the same blob write each chunk only once.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_blob::{Blob, digest, directory};
use grapevine_storage::blobs::damage::Inode;
use parking_lot::Mutex;
use shared::content::bitset::BitSet;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::content::Run;

use crate::transfer::file_io::{copy_range, is_data_loss};

/// An open blob file, complete or partial.
#[derive(Debug)]
pub(super) struct BlobFile {
    blob: Blob,
    written: Mutex<Written>,
    /// The chunks that were verified when they were written.
    verified: Mutex<BitSet>,
    /// Whether the file has been verified. Locked while hashing, so that concurrent callers hash it once.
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
    /// Wraps a complete, durable blob.
    pub(super) fn complete(blob: Blob) -> Self {
        Self::new(blob, Written::All)
    }

    /// Creates a sparse file of `size_bytes` at `path`. Blocking.
    pub(super) fn create(path: &Path, size_bytes: u64) -> io::Result<File> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        file.set_len(size_bytes).map(|()| file)
    }

    /// Wraps a partial blob that has `chunks`.
    pub(super) fn partial(blob: Blob, chunks: BitSet) -> Self {
        Self::new(blob, Written::Chunks(chunks))
    }

    fn new(blob: Blob, written: Written) -> Self {
        Self {
            blob,
            written: Mutex::new(written),
            verified: Mutex::default(),
            checked: Mutex::new(false),
            dirty: AtomicBool::default(),
            syncing: Mutex::new(()),
            failed: AtomicBool::default(),
        }
    }

    pub(super) fn blob(&self) -> &Blob {
        &self.blob
    }

    /// Whether a chunk is in the packs of an earlier version.
    pub(super) fn inherits(&self, location: &ChunkLocation) -> bool {
        self.blob.is_inherited(location.offset..location.offset + u64::from(location.len_bytes))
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

    /// Whether a chunk was verified when it was written.
    pub(super) fn has_verified(&self, chunk: u32) -> bool {
        self.verified.lock().contains(chunk)
    }

    /// Reads exactly `len_bytes` bytes at `offset`. Blocking.
    ///
    /// # Errors
    /// Fails on an I/O error or an early end of file.
    pub(super) fn read(&self, offset: u64, len_bytes: u32) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(len_bytes).unwrap_or_default()];
        self.blob.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    /// Writes a verified chunk unless it is already present. Blocking.
    pub(super) fn write(&self, chunk: u32, location: &ChunkLocation, bytes: &[u8]) -> io::Result<()> {
        if !self.has(chunk) {
            self.blob.own_file().write_all_at(bytes, location.offset)?;
            self.verified.lock().insert(chunk);
            self.mark_written(chunk);
        }
        Ok(())
    }

    /// Copies a chunk from offset `from` of `other` unless it is already present. Blocking.
    ///
    /// # Errors
    /// Fails on an I/O error or an early end of file.
    pub(super) fn copy(&self, chunk: u32, location: &ChunkLocation, other: &Blob, from: u64) -> io::Result<()> {
        if !self.has(chunk) {
            let mut to = location.offset;
            for (file, range) in other.slices(from..from + u64::from(location.len_bytes)) {
                let len = range.end - range.start;
                copy_range(file, range.start, self.blob.own_file(), to, u32::try_from(len).unwrap_or(u32::MAX))?;
                to += len;
            }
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

    /// Allows `corrupt` chunks to be written again. Returns `false` if they may be in a read-only file.
    pub(super) fn discard(&self, corrupt: &[Run]) -> bool {
        if self.blob.as_plain().is_none() {
            return false;
        }
        let Written::Chunks(chunks) = &mut *self.written.lock() else { return false };
        for chunk in corrupt.iter().flat_map(|run| run.first..run.end()) {
            chunks.remove(chunk);
            self.verified.lock().remove(chunk);
        }
        true
    }

    /// Makes the next [`Self::verify`] read the file again. Blocking.
    pub(super) fn reset_verification(&self) {
        *self.checked.lock() = false;
        *self.verified.lock() = BitSet::default();
    }

    fn mark_written(&self, chunk: u32) {
        self.dirty.store(true, Ordering::Release);
        if let Written::Chunks(chunks) = &mut *self.written.lock() {
            chunks.insert(chunk);
        }
    }

    /// Creates a hard link to the file at `path`. Blocking.
    pub(super) fn link(&self, path: &Path) -> io::Result<()> {
        directory::link(self.blob.own_file(), path)
    }

    /// Whether `path` refers to this file's inode. Blocking.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        let id = |found: std::fs::Metadata| (found.dev(), found.ino());
        let (Ok(own), Ok(there)) = (self.blob.metadata(), path.symlink_metadata()) else { return false };
        id(own) == id(there)
    }

    /// Whether the whole file has the hash `content`. Blocking.
    pub(super) fn verify(&self, content: ContentHash) -> io::Result<bool> {
        let mut checked = self.checked.lock();
        if !*checked {
            *checked = digest::hash(&self.blob, &[])? == Some(content);
        }
        Ok(*checked)
    }

    /// Whether the chunks that were copied or resumed match their hashes. Those that arrived were verified then, and
    /// inherited ones are left to the scrub. Blocking.
    pub(super) fn verify_unchecked(&self, manifest: &Manifest) -> io::Result<bool> {
        let mut checked = self.checked.lock();
        let is_unchecked =
            |chunk: &u32| !self.has_verified(*chunk) && manifest.chunk(*chunk).is_some_and(|it| !self.inherits(&it));
        for chunk in (0..manifest.chunks()).filter(|chunk| !*checked && is_unchecked(chunk)) {
            if !self.verify_chunk(manifest, chunk)? {
                return Ok(false);
            }
        }
        *checked = true;
        Ok(true)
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
            && let Err(error) = self.blob.own_file().sync_data()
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
        if self.blob.metadata()?.nlink() == 0 { Err(io::Error::other("the blob file was removed")) } else { Ok(()) }
    }

    pub(super) fn inode(&self) -> Option<Inode> {
        self.blob.metadata().ok().as_ref().map(Inode::of)
    }
}
