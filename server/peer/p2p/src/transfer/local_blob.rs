//! A peer's copy of one blob: its manifest, data and available chunks.

use std::io;
use std::sync::{Arc, OnceLock};

use grapevine_blob::Blob;
use grapevine_deploy::deploy::destination::Destination;
use parking_lot::Mutex;
use shared::content::bitset::BitSet;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::content::patch::Base;
use shared::content::sharing::Matches;
use shared::wire::content::Run;

use crate::transfer::blob_file::BlobFile;
use crate::transfer::kept_releases;
use crate::transfer::placer::{Awaited, Finish, Placer};

/// A complete or partially downloaded blob at one peer.
#[derive(Debug)]
pub(super) struct LocalBlob {
    pub(super) manifest: Manifest,
    pub(super) data: Data,
    /// Set for a download whose large files are to be deployed.
    placer: Option<Arc<Mutex<Placer>>>,
    availability: Mutex<Availability>,
    old: Mutex<Option<OldVersion>>,
}

#[derive(Debug)]
pub(super) enum Data {
    /// May be shared with other peers in this process.
    File(Arc<BlobFile>),
    /// The only chunk of a small download, once it has arrived. Its commit creates the file.
    Memory(OnceLock<Vec<u8>>),
}

/// The previous version against which a download's missing chunks can be patched.
#[derive(Debug)]
pub(super) struct OldVersion {
    pub(super) blob: Arc<LocalBlob>,
    /// See [`Base::choose`].
    pub(super) anchors: Matches,
}

#[derive(Debug)]
enum Availability {
    /// All chunks are present and verified.
    All,
    /// Only `checked` chunks may be served. Chunks from an earlier run or a previous version are not verified until the
    /// blob is complete.
    Some { chunks: BitSet, checked: BitSet },
}

impl LocalBlob {
    pub(super) fn complete(manifest: Manifest, file: Arc<BlobFile>) -> Self {
        let availability = Mutex::new(Availability::All);
        Self { manifest, data: Data::File(file), placer: None, availability, old: Mutex::default() }
    }

    /// Creates a partial blob with the unverified `chunks` present.
    pub(super) fn partial(manifest: Manifest, file: Arc<BlobFile>, chunks: BitSet, old: Option<OldVersion>) -> Self {
        let availability = Mutex::new(Availability::Some { chunks, checked: BitSet::default() });
        Self { manifest, data: Data::File(file), placer: None, availability, old: Mutex::new(old) }
    }

    /// Begins the download of a blob that has at most one chunk.
    pub(super) fn in_memory(manifest: Manifest) -> Self {
        let availability = Mutex::new(Availability::Some { chunks: BitSet::default(), checked: BitSet::default() });
        Self { manifest, data: Data::Memory(OnceLock::new()), placer: None, availability, old: Mutex::default() }
    }

    pub(super) fn file(&self) -> Option<&Arc<BlobFile>> {
        match &self.data {
            Data::File(file) => Some(file),
            Data::Memory(_) => None,
        }
    }

    /// See [`BlobFile::blob`].
    pub(super) fn on_disk(&self) -> Option<Blob> {
        self.file().map(|file| file.blob())
    }

    /// Whether the blob was complete on disk when it was opened.
    pub(super) fn is_stored(&self) -> bool {
        self.file().is_some_and(|file| file.is_complete())
    }

    pub(super) fn has_placed_files(&self) -> bool {
        self.file().is_some_and(|file| file.has_placed_files())
    }

    /// See [`BlobFile::check_usable`].
    pub(super) fn is_unusable(&self) -> bool {
        self.file().is_some_and(|file| file.check_usable().is_err())
    }

    /// Reads exactly `len_bytes` bytes at `offset`. Blocking.
    pub(super) fn read(&self, offset: u64, len_bytes: u32) -> io::Result<Vec<u8>> {
        match &self.data {
            Data::File(file) => file.read(offset, len_bytes),
            Data::Memory(chunk) => {
                let start = usize::try_from(offset).map_err(io::Error::other)?;
                let bytes = chunk.get().and_then(|chunk| chunk.get(start..)?.get(..len_bytes as usize));
                Ok(bytes.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
            }
        }
    }

    /// Stores a verified chunk, which may then be served. Blocking.
    pub(super) fn write(&self, chunk: u32, location: &ChunkLocation, bytes: &[u8]) -> io::Result<()> {
        match &self.data {
            Data::File(file) => file.write(chunk, location, bytes)?,
            Data::Memory(only) => _ = only.get_or_init(|| bytes.to_vec()),
        }
        self.add(chunk);
        Ok(())
    }

    pub(super) fn placing(self, placer: Option<Placer>) -> Self {
        Self { placer: placer.map(|placer| Arc::new(Mutex::new(placer))), ..self }
    }

    pub(super) fn is_placing(&self) -> bool {
        self.placer.is_some()
    }

    /// See [`Placer::placed_bytes`]. A placer that is busy counts on placing everything.
    pub(super) fn placed_bytes(&self, is_hopeful: bool) -> Option<u64> {
        let size_bytes = self.manifest.size_bytes();
        Some(self.placer.as_ref()?.try_lock().map_or(size_bytes, |placer| placer.placed_bytes(size_bytes, is_hopeful)))
    }

    /// Takes the missing chunks that a release has, and returns the others. Blocking.
    pub(super) fn refill(&self, destination: &Destination) -> io::Result<Vec<Run>> {
        let mut have = BitSet::default();
        for run in self.runs() {
            have.insert_run(run);
        }
        if let Some(file) = self.file() {
            kept_releases::refill(&self.manifest, destination, file, &mut have)?;
        }
        let mut missing = BitSet::default();
        for chunk in (0..self.manifest.chunks()).filter(|chunk| !self.has(*chunk)) {
            if have.contains(chunk) {
                self.add(chunk);
            } else {
                missing.insert(chunk);
            }
        }
        Ok(missing.runs().collect())
    }

    /// Places the large files whose headers have arrived. Blocking.
    pub(super) fn place_arrived(&self) -> io::Result<Option<Awaited>> {
        let Some((placer, file)) = self.placer.as_ref().zip(self.file()) else { return Ok(None) };
        placer.lock().advance(file, &self.manifest).inspect_err(|error| file.note_failure(error))
    }

    /// Places the remaining large files, once every chunk is present. Blocking.
    pub(super) fn place_all(&self) -> io::Result<Finish> {
        let Some((placer, file)) = self.placer.as_ref().zip(self.file()) else { return Ok(Finish::Done) };
        placer.lock().finish(file, &self.manifest).inspect_err(|error| file.note_failure(error))
    }

    /// Reads a run of chunks, and fails unless they match their hashes. Blocking.
    pub(super) fn read_verified(&self, chunks: Run, len_bytes: u32) -> io::Result<Vec<u8>> {
        let bytes = self.read(self.manifest.chunk(chunks.first).map_or(0, |first| first.offset), len_bytes)?;
        let mut left = bytes.as_slice();
        let is_intact = (chunks.first..chunks.end()).all(|chunk| {
            let Some(location) = self.manifest.chunk(chunk) else { return false };
            let Some(data) = left.split_off(..location.len_bytes as usize) else { return false };
            self.file().is_some_and(|file| file.is_trusted(chunk)) || blake3::hash(data) == location.hash.0
        });
        if is_intact { Ok(bytes) } else { Err(io::Error::new(io::ErrorKind::InvalidData, "a chunk has been modified")) }
    }

    /// Returns the base for a patch of `chunk`, and the file that has it.
    pub(super) fn base(&self, chunk: u32) -> Option<(Base, Arc<BlobFile>)> {
        let old = self.old.lock();
        let OldVersion { blob, anchors } = old.as_ref()?;
        let chunk = self.manifest.chunk(chunk)?;
        let base = Base::choose(&chunk, self.manifest.size_bytes(), &blob.manifest, anchors)?;
        Some((base.with_moves(&blob.manifest, chunk.hash), Arc::clone(blob.file()?)))
    }

    /// Ends the use of patches, and closes the previous version so that deleting it frees its space. Returns whether it
    /// was open.
    pub(super) fn close_old_version(&self) -> bool {
        self.old.lock().take().is_some()
    }

    /// Returns the blob without the `corrupt` chunks, to be repaired in the same file. `None` if that is read-only.
    pub(super) fn without(&self, corrupt: &[Run]) -> Option<Self> {
        let mut chunks = BitSet::below(self.manifest.chunks());
        for chunk in corrupt.iter().flat_map(|run| run.first..run.end()) {
            chunks.remove(chunk);
        }
        let file = self.file()?;
        let is_writable = file.discard(&self.manifest, corrupt);
        let intact = Self::partial(self.manifest.clone(), Arc::clone(file), chunks, None);
        is_writable.then(|| Self { placer: self.placer.clone(), ..intact })
    }

    /// Marks a chunk as present and verified.
    pub(super) fn add(&self, chunk: u32) {
        if let Availability::Some { chunks, checked } = &mut *self.availability.lock() {
            chunks.insert(chunk);
            checked.insert(chunk);
        }
    }

    /// Marks the whole blob as present and verified.
    pub(super) fn mark_complete(&self) {
        *self.availability.lock() = Availability::All;
    }

    /// Whether a chunk is present, verified or not.
    pub(super) fn has(&self, chunk: u32) -> bool {
        match &*self.availability.lock() {
            Availability::All => chunk < self.manifest.chunks(),
            Availability::Some { chunks, .. } => chunks.contains(chunk),
        }
    }

    /// Whether a chunk is verified and may be served.
    pub(super) fn can_serve(&self, chunk: u32) -> bool {
        match &*self.availability.lock() {
            Availability::All => chunk < self.manifest.chunks(),
            Availability::Some { checked, .. } => checked.contains(chunk),
        }
    }

    /// Returns the chunks that are present.
    pub(super) fn runs(&self) -> Vec<Run> {
        match &*self.availability.lock() {
            Availability::All => all_runs(&self.manifest),
            Availability::Some { chunks, .. } => chunks.runs().collect(),
        }
    }

    /// Returns the chunks that are present in the blob's own files, which is all that a restart finds.
    pub(super) fn own_runs(&self) -> Vec<Run> {
        let mut own = BitSet::default();
        for chunk in self.runs().into_iter().flat_map(|run| run.first..run.end()) {
            if self.manifest.chunk(chunk).zip(self.file()).is_some_and(|(location, file)| !file.inherits(&location)) {
                own.insert(chunk);
            }
        }
        own.runs().collect()
    }

    /// Returns the chunks that may be served, or `None` if the blob is complete.
    pub(super) fn servable_runs(&self) -> Option<Vec<Run>> {
        match &*self.availability.lock() {
            Availability::All => None,
            Availability::Some { checked, .. } => Some(checked.runs().collect()),
        }
    }

    /// Returns the total size of a run of chunks.
    pub(super) fn len_bytes(&self, chunks: Run) -> u64 {
        (chunks.first..chunks.end()).map(|chunk| u64::from(self.manifest.len_bytes(chunk))).sum()
    }
}

fn all_runs(manifest: &Manifest) -> Vec<Run> {
    // Runs must not be empty.
    let all = Run { first: 0, count: manifest.chunks() };
    if all.count > 0 { vec![all] } else { Vec::new() }
}
