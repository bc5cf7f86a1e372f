//! The file that stores a blob. Peers in one process that download the same blob write each chunk only once.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_blob::damage::Inode;
use grapevine_blob::{Blob, digest, directory, sharing};
use grapevine_tree::direct;
use parking_lot::{Mutex, RwLock};
use shared::content::bitset::BitSet;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::content::sharing::Match;
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::content::Run;
use shared::wire::layout::Extent;

use crate::transfer::file_io::{copy_range, is_data_loss};

/// Bytes that are moved while the download waits.
const MOVE_BYTES: usize = 2 << 20;

/// An open blob file, complete or partial.
#[derive(Debug)]
pub(super) struct BlobFile {
    /// Locked for each read and write, because a download moves data to its placed files.
    blob: RwLock<Blob>,
    /// Whether the inherited chunks come from a release, or from a blob that has failed verification.
    is_repair: bool,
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

    pub(super) fn repairing(self, is_repair: bool) -> Self {
        Self { is_repair, ..self }
    }

    fn new(blob: Blob, written: Written) -> Self {
        Self {
            blob: RwLock::new(blob),
            is_repair: false,
            written: Mutex::new(written),
            verified: Mutex::default(),
            checked: Mutex::new(false),
            dirty: AtomicBool::default(),
            syncing: Mutex::new(()),
            failed: AtomicBool::default(),
        }
    }

    /// Returns the blob as it is now. Data that moves afterwards reads as zeros there.
    pub(super) fn blob(&self) -> Blob {
        self.blob.read().clone()
    }

    /// Changes the blob's layout.
    pub(super) fn modify<T>(&self, change: impl FnOnce(&mut Blob) -> T) -> T {
        change(&mut self.blob.write())
    }

    pub(super) fn has_placed_files(&self) -> bool {
        !self.blob.read().placed().is_empty()
    }

    /// Whether a chunk is in the files of an earlier version.
    pub(super) fn inherits(&self, location: &ChunkLocation) -> bool {
        self.blob.read().is_inherited(range_of(location))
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
    fn has_verified(&self, chunk: u32) -> bool {
        self.verified.lock().contains(chunk)
    }

    /// Whether a chunk may be served without hashing it. Releases, in which it could be edited, follow the final check.
    pub(super) fn is_trusted(&self, chunk: u32) -> bool {
        self.has_verified(chunk) && self.checked.try_lock().is_some_and(|checked| !*checked)
    }

    /// Reads exactly `len_bytes` bytes at `offset`. Blocking.
    pub(super) fn read(&self, offset: u64, len_bytes: u32) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(len_bytes).unwrap_or_default()];
        self.read_into(&mut bytes, offset)?;
        Ok(bytes)
    }

    pub(super) fn read_into(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.blob.read().read_exact_at(buffer, offset)
    }

    /// Writes a verified chunk unless it is already present. Blocking.
    pub(super) fn write(&self, chunk: u32, location: &ChunkLocation, bytes: &[u8]) -> io::Result<()> {
        let write = |file: &File, part: Extent| {
            let within = |offset: u64| usize::try_from(offset - location.offset).unwrap_or(usize::MAX);
            file.write_all_at(bytes.get(within(part.start)..within(part.end())).unwrap_or_default(), part.offset)
        };
        self.fill(chunk, location, true, write)
    }

    /// Calls `write` for each part of a missing chunk that is not inherited.
    fn fill(
        &self,
        chunk: u32,
        location: &ChunkLocation,
        is_verified: bool,
        write: impl Fn(&File, Extent) -> io::Result<()>,
    ) -> io::Result<()> {
        let blob = self.blob.read();
        if self.has(chunk) {
            return Ok(());
        }
        for part in blob.layout().extents_in(range_of(location)).filter(|part| blob.is_writable(part.pack)) {
            write(&*blob.open_writable(part.pack).inspect_err(|error| self.note_failure(error))?, part)?;
        }
        if is_verified && blob.inherited(range_of(location)).next().is_none() {
            self.verified.lock().insert(chunk);
        }
        self.mark_written(chunk);
        Ok(())
    }

    /// Makes the download start again if one of its placed files is gone.
    pub(super) fn note_failure(&self, error: &io::Error) {
        self.failed.fetch_or(error.kind() == io::ErrorKind::NotFound, Ordering::AcqRel);
    }

    /// Copies a chunk from offset `from` of `other` unless it is already present. Blocking.
    pub(super) fn copy(&self, chunk: u32, location: &ChunkLocation, other: &Blob, from: u64) -> io::Result<()> {
        let copy = |target: &File, part: Extent| {
            let from = from + (part.start - location.offset);
            let mut to = part.offset;
            for slice in other.slices(from..from + part.len) {
                let (file, range) = slice?;
                let len = range.end - range.start;
                copy_range(&file, range.start, target, to, u32::try_from(len).unwrap_or(u32::MAX))?;
                to += len;
            }
            Ok(())
        };
        self.fill(chunk, location, false, copy)
    }

    /// Moves a range to `target`, with the chunks that are present. Data that is lost fails the verification. Blocking.
    pub(super) fn relocate(&self, manifest: &Manifest, target: Extent) -> io::Result<()> {
        let file = self.blob.read().open_writable(target.pack)?;
        let starts = (target.start..target.end()).step_by(MOVE_BYTES);
        for step in starts.filter_map(|start| target.within(&(start..start + MOVE_BYTES as u64))) {
            let mut blob = self.blob.write();
            let present = chunks_in(manifest, step.start..step.end()).filter(|chunk| self.has(*chunk));
            for moved in present.filter_map(|chunk| step.within(&range_of(&manifest.chunk(chunk)?))) {
                match sharing::copy(&blob, Match { to: moved.offset, from: moved.start, len: moved.len }, &file) {
                    Err(error) if is_data_loss(&error) => self.distrust(manifest, moved.start..moved.end()),
                    copied => copied?,
                }
            }
            blob.remap(step);
        }
        self.dirty.store(true, Ordering::Release);
        Ok(())
    }

    /// Fills the empty placed file of `target` in one pass, which also verifies its chunks. All of them must be present, because
    /// direct I/O must not run beside other writes. Blocking.
    pub(super) fn copy_out(&self, manifest: &Manifest, target: Extent) -> io::Result<()> {
        let file = self.blob.read().open_writable(target.pack)?;
        self.distrust(manifest, target.start..target.end());
        let mut hasher = blake3::Hasher::new();
        let mut intact = BitSet::default();
        direct::write(target.len, &file, |buffer, offset| {
            let step = Extent { start: target.start + offset, len: buffer.len() as u64, ..target };
            match self.blob.read().read_exact_at(buffer, step.start) {
                // The chunks stay unverified, and are downloaded again.
                Err(error) if is_data_loss(&error) => {}
                read => read?,
            }
            let mut left = &*buffer;
            for chunk in chunks_in(manifest, step.start..step.end()) {
                let Some(location) = manifest.chunk(chunk) else { break };
                let Some(part) = step.within(&range_of(&location)) else { break };
                hasher.update(left.split_off(..usize::try_from(part.len).unwrap_or_default()).unwrap_or_default());
                if part.end() == range_of(&location).end && std::mem::take(&mut hasher).finalize() == location.hash.0 {
                    intact.insert(chunk);
                }
            }
            Ok(())
        })?;
        self.blob.write().remap(target);
        for run in intact.runs() {
            self.verified.lock().insert_run(run);
        }
        self.dirty.store(true, Ordering::Release);
        Ok(())
    }

    /// Forgets that the chunks in `range` were verified.
    pub(super) fn distrust(&self, manifest: &Manifest, range: Range<u64>) {
        let mut verified = self.verified.lock();
        for chunk in chunks_in(manifest, range) {
            verified.remove(chunk);
        }
    }

    /// Marks a chunk of zeros as present without writing it. The file starts as one hole.
    pub(super) fn keep_hole(&self, chunk: u32) {
        if !self.has(chunk) {
            self.mark_written(chunk);
        }
    }

    /// Allows `corrupt` chunks to be written again. Returns `false` if they may be in a read-only file.
    pub(super) fn discard(&self, manifest: &Manifest, corrupt: &[Run]) -> bool {
        let mut blob = self.blob.write();
        if blob.as_plain().is_none() && blob.placed().is_empty() {
            return false;
        }
        let Written::Chunks(chunks) = &mut *self.written.lock() else { return false };
        for chunk in corrupt.iter().flat_map(|run| run.first..run.end()) {
            chunks.remove(chunk);
            self.verified.lock().remove(chunk);
            let inherited: Vec<_> = manifest.chunk(chunk).iter().flat_map(|it| blob.inherited(range_of(it))).collect();
            for part in inherited {
                blob.remap(Extent { pack: 0, offset: part.start, ..part });
            }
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
        directory::link(self.blob.read().own_file(), path)
    }

    /// Whether `path` refers to this file's inode. Blocking.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        let id = |found: std::fs::Metadata| (found.dev(), found.ino());
        let (Ok(own), Ok(there)) = (self.blob.read().metadata(), path.symlink_metadata()) else { return false };
        id(own) == id(there)
    }

    /// Whether the whole file has the hash `content`. Blocking.
    pub(super) fn verify(&self, content: ContentHash) -> io::Result<bool> {
        let mut checked = self.checked.lock();
        if !*checked {
            *checked = digest::hash(&self.blob(), &[])? == Some(content);
        }
        Ok(*checked)
    }

    /// Whether the chunks that were copied or resumed match their hashes. Those that arrived were verified then, and
    /// inherited ones are left to the scrub, except in a repair. Blocking.
    pub(super) fn verify_unchecked(&self, manifest: &Manifest) -> io::Result<bool> {
        let mut checked = self.checked.lock();
        let is_trusted = |location: ChunkLocation| !self.is_repair && self.inherits(&location);
        let is_unchecked = |chunk: &u32| !self.has_verified(*chunk) && !manifest.chunk(*chunk).is_some_and(is_trusted);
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
        let blob = self.blob();
        let own = if self.dirty.swap(false, Ordering::AcqRel) { blob.own_file().sync_data() } else { Ok(()) };
        let synced = own.and_then(|()| blob.placed().iter().try_for_each(|placed| placed.sync()));
        synced.inspect_err(|_| self.failed.store(true, Ordering::Release))
    }

    /// Fails if a sync has failed or the file was deleted. The blob must then be written to a new file.
    pub(super) fn check_usable(&self) -> io::Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier write to the blob has been lost"));
        }
        if self.blob.read().metadata()?.nlink() == 0 {
            Err(io::Error::other("the blob file was removed"))
        } else {
            Ok(())
        }
    }

    pub(super) fn inode(&self) -> Option<Inode> {
        self.blob.read().metadata().ok().as_ref().map(Inode::of)
    }
}

fn range_of(location: &ChunkLocation) -> Range<u64> {
    location.offset..location.offset + u64::from(location.len_bytes)
}

/// Returns the chunks that overlap a range, which is not empty.
pub(super) fn chunks_in(manifest: &Manifest, range: Range<u64>) -> Range<u32> {
    manifest.chunk_at(range.start)..manifest.chunk_at(range.end.saturating_sub(1)) + 1
}
