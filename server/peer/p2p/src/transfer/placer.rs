//! Finds the large files of a download while it arrives, and stores each as a placed file. All functions block.
//!
//! Chunks arrive in any order, but an archive can only be parsed from its start. Data that arrives before its header
//! therefore goes to the download's own file, and is moved afterwards.

use std::collections::BTreeSet;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use grapevine_base::free_space::{FreeSpace, check_free_space};
use grapevine_blob::Blob;
use grapevine_blob::placed::{self, Placed};
use grapevine_deploy::deploy::destination::Destination;
use shared::content::manifest::Manifest;
use shared::content::tree_index::Listed;
use shared::wire::directory::{Entry, is_directory, read_entry};
use shared::wire::layout::Extent;
use tracing::debug;

use crate::transfer::blob_file::{BlobFile, chunks_in};
use crate::transfer::placed_dir;

/// A header within this distance from a large file, or from the start, probably leads to another.
const URGENT_BYTES: u64 = 1 << 20;
const COMPARE_BYTES: usize = 256 << 10;
/// The modification time of a new file is at most this far in the future, whatever that of its predecessor.
const MAX_LEAD: Duration = Duration::from_mins(1);

/// Where the large files of a download belong.
#[derive(Debug, Clone)]
pub(super) struct Placement {
    pub(super) destination: Destination,
    /// Whether that is on another disk than the blob directory.
    pub(super) is_elsewhere: bool,
    pub(super) keep_free_bytes: Option<u64>,
}

impl Placement {
    pub(super) fn room_bytes(&self) -> u64 {
        let space = FreeSpace::of(self.destination.dir(), self.keep_free_bytes);
        space.map_or(u64::MAX, FreeSpace::available_bytes)
    }
}

/// The chunk that has the next header.
#[derive(Debug, Clone, Copy)]
pub(super) struct Awaited {
    pub(super) chunk: u32,
    /// Whether it should be requested before the others.
    pub(super) is_urgent: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Finish {
    Done,
    /// Files of this total size do not fit. The next attempt leaves them in the download's own file if that is still so.
    NeedsRoom(u64),
}

#[derive(Debug, Clone)]
pub(super) struct LargeFile {
    pub(super) range: Range<u64>,
    entry: u64,
}

#[derive(Debug)]
pub(super) enum Found {
    /// An entry, or the end of the archive.
    Entry { large: Option<LargeFile>, next_header: Option<u64> },
    /// The header is awaited, or else invalid.
    Nothing(Option<Awaited>),
}

#[derive(Debug)]
pub(super) struct Placer {
    /// The peer's blob directory.
    contents: Arc<Path>,
    placement: Placement,
    /// The space for further files. Those that do not fit stay in the download's own file.
    room_bytes: u64,
    /// The total size of those.
    unplaced_bytes: u64,
    /// Whether the last attempt to finish has asked for room.
    has_asked: bool,
    /// New files must be later than those of the previous version.
    earliest: SystemTime,
    /// `None` once the whole archive has been parsed.
    next_header: Option<u64>,
    files: Vec<LargeFile>,
}

impl Placer {
    /// Returns `None` if `blob` has too few new bytes for a large file. `earlier` are its previous versions.
    pub(super) fn new(contents: Arc<Path>, placement: Placement, blob: &Blob, earlier: &[Blob]) -> Option<Self> {
        let packed_bytes = packed_bytes(blob, 0..blob.size_bytes());
        if blob.placed().is_empty() && blob.size_bytes() - packed_bytes < placed::MIN_BYTES / 2 {
            return None;
        }
        let room_bytes = placement.room_bytes();
        let latest = earlier.iter().flat_map(Blob::placed).filter_map(|placed| placed.modified()).max();
        let earliest = latest.map_or(SystemTime::UNIX_EPOCH, |it| it.min(SystemTime::now() + MAX_LEAD));
        let earliest = earliest + Duration::from_secs(1);
        Some(Self {
            contents,
            placement,
            room_bytes,
            unplaced_bytes: 0,
            has_asked: false,
            earliest,
            next_header: Some(0),
            files: Vec::new(),
        })
    }

    /// Returns how many bytes of a blob of `size_bytes` go to placed files. With `is_hopeful`, all that it has yet to parse do.
    pub(super) fn placed_bytes(&self, size_bytes: u64, is_hopeful: bool) -> u64 {
        let unparsed_bytes = match self.next_header {
            Some(at) if is_hopeful => size_bytes.saturating_sub(at),
            Some(_) | None => 0,
        };
        let large_bytes: u64 = self.files.iter().map(|large| large.range.end - large.range.start).sum();
        large_bytes.saturating_sub(self.unplaced_bytes) + unparsed_bytes
    }

    /// Places the files whose headers have arrived. Stops at an invalid header, which a repair may yet replace.
    pub(super) fn advance(&mut self, file: &BlobFile, manifest: &Manifest) -> io::Result<Option<Awaited>> {
        while let Some(start) = self.next_header {
            match find_large_file(file, manifest, start, self.files.last().map_or(0, |last| last.range.end)) {
                Found::Nothing(awaited) => return Ok(awaited),
                Found::Entry { large, next_header } => {
                    if let Some(large) = large {
                        self.place(file, manifest, &large, false)?;
                        self.files.push(large);
                    }
                    self.next_header = next_header;
                }
            }
        }
        Ok(None)
    }

    /// Makes a download that has every chunk independent of the previous version's placed files.
    pub(super) fn finish(&mut self, file: &BlobFile, manifest: &Manifest) -> io::Result<Finish> {
        self.advance(file, manifest)?;
        // The files that were begun are full now, and an old release may have been deleted.
        self.room_bytes = self.placement.room_bytes();
        self.unplaced_bytes = 0;
        for large in self.files.clone() {
            self.place(file, manifest, &large, true)?;
        }
        self.has_asked = self.unplaced_bytes > 0 && !self.has_asked;
        if self.has_asked {
            return Ok(Finish::NeedsRoom(self.unplaced_bytes));
        }
        let blob = file.blob();
        let dir = self.existing_dir(manifest);
        let is_borrowed =
            |it: &&Extent| blob.placed_at(it.pack).is_some() && !is_in(&blob, it.start..it.end(), dir.as_deref());
        let borrowed: Vec<_> = blob.layout().extents().iter().filter(is_borrowed).copied().collect();
        if !borrowed.is_empty() {
            check_free_space(&self.contents, borrowed.iter().map(|it| it.len).sum(), self.placement.keep_free_bytes)?;
        }
        for extent in borrowed {
            file.relocate(manifest, Extent { pack: 0, offset: extent.start, ..extent })?;
        }
        file.modify(|blob| blob.seal_placed(self.earliest.max(SystemTime::now())))?;
        let Some(dir) = dir else { return Ok(Finish::Done) };
        let used: BTreeSet<_> = file.blob().placed().iter().map(|placed| placed.record().name.clone()).collect();
        placed::names_in(&dir).filter(|it| !used.contains(it)).try_for_each(|it| std::fs::remove_file(dir.join(it)))?;
        placed_dir::sync(&dir).map(|()| Finish::Done)
    }

    /// A file that is mostly inherited, and so may be unchanged, waits until the download `is_complete`.
    fn place(&mut self, file: &BlobFile, manifest: &Manifest, large: &LargeFile, is_complete: bool) -> io::Result<()> {
        let blob = file.blob();
        let Range { start, end } = large.range;
        let len = end - start;
        // Moving a file out of the packs of a version that has it too would only take more space.
        if is_in(&blob, start..end, self.existing_dir(manifest).as_deref()) || packed_bytes(&blob, start..end) > len / 2
        {
            return Ok(());
        }
        if !is_complete && blob.inherited(start..end).map(|extent| extent.len).sum::<u64>() > len / 2 {
            return Ok(());
        }
        let Some(dir) = self.dir(manifest) else { return Ok(()) };
        let is_intact = || chunks_in(manifest, start..end).all(|it| file.verify_chunk(manifest, it).unwrap_or(false));
        if let Some(linked) = twin(&blob, large).and_then(|twin| link_if_equal(&blob, large, twin, &dir, is_intact)) {
            file.distrust(manifest, start..end);
            file.modify(|blob| {
                let pack = blob.add_placed(Arc::new(linked));
                blob.remap(Extent { start, len, pack, offset: 0 });
            });
            return Ok(());
        }
        // An earlier attempt may have failed.
        let name = Placed::name_for(start, large.entry);
        let begun = blob.placed().iter().position(|it| it.is_writable() && it.record().name == name);
        let pack = match (begun, self.room_bytes.checked_sub(len)) {
            (Some(begun), _) => blob.layout().packs().len() + begun,
            (None, Some(left_bytes)) => {
                let created = Placed::create(&dir, start, large.entry, len)?;
                self.room_bytes = left_bytes;
                file.modify(|blob| blob.add_placed(Arc::new(created)))
            }
            (None, None) => {
                self.unplaced_bytes += len;
                return Ok(());
            }
        };
        drop(blob);
        let target = Extent { start, len, pack, offset: 0 };
        if is_complete && begun.is_none() { file.copy_out(manifest, target) } else { file.relocate(manifest, target) }
    }

    fn existing_dir(&self, manifest: &Manifest) -> Option<Arc<Path>> {
        placed::owned_dir(&placed_dir::link_path(&self.contents, manifest.name()))
    }

    /// If the directory cannot be created, the deployment reports why, or copies the files.
    fn dir(&self, manifest: &Manifest) -> Option<Arc<Path>> {
        let root = &self.placement.destination.placed_root();
        let created = || placed_dir::create(&self.contents, root, manifest);
        let dir = self.existing_dir(manifest).map_or_else(created, Ok);
        dir.inspect_err(|error| debug!(%error, "failed to create a directory in {}", root.display())).ok()
    }
}

/// Reads the header at `start` of a download, whose previous large file ends at `last_end`.
pub(super) fn find_large_file(file: &BlobFile, manifest: &Manifest, start: u64, last_end: u64) -> Found {
    let mut reader = Arrived { file, manifest, position: 0, missing: None };
    let parsed = parse(&mut reader, start);
    if let Some(chunk) = reader.missing {
        return Found::Nothing(Some(Awaited { chunk, is_urgent: start - last_end <= URGENT_BYTES }));
    }

    let Some((large, next_header)) = parsed else { return Found::Nothing(None) };
    Found::Entry { large: large.filter(|large| large.range.end - large.range.start >= placed::MIN_BYTES), next_header }
}

/// Returns the entry whose header is at `start`, and the start of the next. A blob that is no archive is one entry.
fn parse(reader: &mut Arrived<'_>, start: u64) -> Option<(Option<LargeFile>, Option<u64>)> {
    let Arrived { file, manifest, .. } = *reader;
    if start == 0 && !is_directory(reader).ok()? {
        // Unlike a header, this has no checksum.
        let whole = LargeFile { range: 0..manifest.size_bytes(), entry: 0 };
        return file.verify_chunk(manifest, 0).ok()?.then_some((Some(whole), None));
    }
    let Some((entry, offset)) = read_entry(reader, start).ok()? else { return Some((None, None)) };
    let large =
        (start > 0).then(|| LargeFile { range: offset..offset + entry.size_bytes(), entry: entry_digest(&entry) });
    Some((large, Some(Listed { entry, start, offset, stamp: None }.end())))
}

/// Only a file with the same path and mode can be shared with the previous release.
pub(super) fn entry_digest(entry: &Entry) -> u64 {
    let hash = blake3::Hasher::new().update(&entry.mode.to_le_bytes()).update(&entry.path).finalize();
    hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Returns whether `range` is one placed file in `dir`.
fn is_in(blob: &Blob, range: Range<u64>, dir: Option<&Path>) -> bool {
    blob.placed_file(range).is_some_and(|placed| Some(placed.dir()) == dir)
}

/// Returns how much of `range` is in the packs of earlier versions.
fn packed_bytes(blob: &Blob, range: Range<u64>) -> u64 {
    blob.inherited(range).filter(|extent| blob.placed_at(extent.pack).is_none()).map(|extent| extent.len).sum()
}

/// Returns the number of a file of the previous version that has most of `large` at the same positions.
fn twin(blob: &Blob, large: &LargeFile) -> Option<usize> {
    let len = large.range.end - large.range.start;
    let is_same_entry =
        |placed: &Arc<Placed>| (placed.record().entry, placed.record().size_bytes) == (large.entry, len);
    let aligned = || {
        let inherited = blob.inherited(large.range.clone());
        inherited.filter(|it| {
            it.offset == it.start - large.range.start && blob.placed_at(it.pack).is_some_and(is_same_entry)
        })
    };
    let pack = aligned().next()?.pack;
    let is_most = aligned().map(|extent| extent.len).sum::<u64>() > len / 2;
    is_most.then_some(pack)
}

/// Links the file `twin` into `dir` if it also has the rest of `large`. If it has been touched, all of `large` must be
/// intact.
fn link_if_equal(
    blob: &Blob,
    large: &LargeFile,
    twin: usize,
    dir: &Arc<Path>,
    is_intact: impl FnOnce() -> bool,
) -> Option<Placed> {
    let recorded = blob.placed_at(twin)?;
    let placed = Placed::in_release(&recorded.path(), large.entry)?;
    if placed.record().size_bytes != recorded.record().size_bytes || (recorded.has_changed() && !is_intact()) {
        return None;
    }
    let file = placed.open().ok()?;
    let start = large.range.start;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for extent in
        blob.layout().extents_in(large.range.clone()).filter(|it| (it.pack, it.offset) != (twin, it.start - start))
    {
        for at in (extent.start..extent.end()).step_by(COMPARE_BYTES) {
            ours.resize(usize::try_from(extent.end() - at).unwrap_or(usize::MAX).min(COMPARE_BYTES), 0);
            theirs.resize(ours.len(), 0);
            blob.read_exact_at(&mut ours, at).and(file.read_exact_at(&mut theirs, at - start)).ok()?;
            if ours != theirs {
                return None;
            }
        }
    }
    placed.link_into(dir, start).ok().filter(|linked| !linked.has_changed())
}

/// Reads a download, and fails at a chunk that has not arrived.
struct Arrived<'a> {
    file: &'a BlobFile,
    manifest: &'a Manifest,
    position: u64,
    missing: Option<u32>,
}

impl Read for Arrived<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.manifest.size_bytes().saturating_sub(self.position);
        let len = u32::try_from(left.min(buffer.len() as u64)).unwrap_or(u32::MAX);
        if len == 0 {
            return Ok(0);
        }
        let range = self.position..self.position + u64::from(len);
        if let Some(chunk) = chunks_in(self.manifest, range.clone()).find(|chunk| !self.file.has(*chunk)) {
            self.missing = Some(chunk);
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.position = range.end;
        self.file.read(range.start, len)?.as_slice().read(buffer)
    }
}

impl Seek for Arrived<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let position = match position {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(delta) => self.position.checked_add_signed(delta),
            SeekFrom::End(delta) => self.manifest.size_bytes().checked_add_signed(delta),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
