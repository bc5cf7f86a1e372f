//! The scanned entries of a source: reads any part of their archive, and finds the parts that an earlier push has seen.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{Mode, OFlags};
use shared::content::sharing::{Match, Matches};
use shared::content::tree_index::{Listed, Listing, Stamp, TreeIndex, seek};
use shared::wire::directory::{self, Entry, Kind, TRAILER};

use crate::error::TreeError;

/// A file can change again within this time without getting a new change time: two ticks of the kernel's clock.
const TIME_RESOLUTION: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct Contents {
    pub(super) root: PathBuf,
    pub(super) follow_links: bool,
    /// Otherwise the only item is the source itself.
    pub(super) is_archive: bool,
    pub(super) size_bytes: u64,
    pub(super) items: Vec<Item>,
    /// The hash of each item that is a file, once change times have proved unreliable.
    pub(super) hashes: OnceLock<Vec<Option<blake3::Hash>>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) listed: Listed,
    /// The stamp without the change time.
    written: Option<Stamp>,
    /// The time from which any write changes the stamp. `None` for whole seconds, which images often set to a constant.
    settled: Option<SystemTime>,
}

/// Reads a source's content, and fails if a file differs from the one that was scanned.
#[derive(Debug)]
pub struct Reader<'a> {
    contents: &'a Contents,
    /// The file that was read last, with the offset of its data.
    open: Option<(u64, File)>,
}

impl Item {
    pub(super) fn new(entry: Entry, start: u64, offset: u64, found: &Metadata) -> Self {
        let is_file = matches!(entry.kind, Kind::File { .. });
        let nanos = u32::try_from(found.ctime_nsec()).unwrap_or_default();
        let changed = Duration::new(u64::try_from(found.ctime()).unwrap_or_default(), nanos);
        Self {
            listed: Listed { entry, start, offset, stamp: is_file.then(|| stamp(found)) },
            written: is_file.then(|| stamp_with(found, [0; 2])),
            settled: UNIX_EPOCH.checked_add(changed.saturating_add(TIME_RESOLUTION)).filter(|_| is_file && nanos > 0),
        }
    }
}

impl Contents {
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader { contents: self, open: None }
    }

    /// Returns the entries to remember along with the content that is read after this call. Files that could still
    /// change without a new stamp get none, as in git. Waits a few milliseconds if that avoids it.
    pub fn listing(&self) -> Listing {
        let now = SystemTime::now();
        let waits = self.items.iter().filter_map(|item| item.settled?.duration_since(now).ok());
        #[expect(clippy::disallowed_methods, reason = "packing blocks anyway")]
        std::thread::sleep(waits.filter(|wait| *wait <= TIME_RESOLUTION).max().unwrap_or_default());
        let mut listing = Listing::default();
        self.settled().for_each(|listed| listing.push(&listed));
        listing
    }

    /// Returns the entries. Only the files that cannot change unnoticed from now on have a stamp.
    pub(super) fn settled(&self) -> impl Iterator<Item = Listed> {
        let now = SystemTime::now();
        self.items.iter().map(move |Item { listed, settled, .. }| {
            let is_settled = settled.is_some_and(|settled| settled <= now);
            Listed { stamp: if is_settled { listed.stamp } else { None }, ..listed.clone() }
        })
    }

    /// Returns the parts of the content that have not changed since `earlier` was made.
    pub fn matches(&self, earlier: &TreeIndex) -> Matches {
        let mut matches = Matches::default();
        if self.hashes.get().is_some() {
            return matches;
        }
        let mut entries = earlier.listing.entries().peekable();
        let earlier_bytes = earlier.manifest.size_bytes();
        let was_archive = entries.peek().is_some_and(|root| root.entry.kind == Kind::Directory);
        if self.is_archive && was_archive {
            matches.push(Match { to: 0, from: 0, len: directory::preamble().len() as u64 });
        }
        for Item { listed, .. } in &self.items {
            let same = seek(&mut entries, &listed.entry.path)
                .filter(|it| (&it.entry, it.stamp) == (&listed.entry, listed.stamp));
            let len = listed.end().min(self.size_bytes) - listed.start;
            if let Some(same) = same.filter(|same| same.start.saturating_add(len) <= earlier_bytes) {
                matches.push(Match { to: listed.start, from: same.start, len });
            }
        }
        let len = TRAILER.len() as u64;
        if let Some(from) = earlier_bytes.checked_sub(len).filter(|_| self.is_archive && was_archive) {
            matches.push(Match { to: self.size_bytes - len, from, len });
        }
        matches
    }

    /// Fails if a `later` scan differs. The error names the file that has changed, or else the source.
    pub(super) fn compare(&self, later: &Self) -> Result<(), TreeError> {
        for (index, (before, now)) in self.items.iter().zip(&later.items).enumerate() {
            if before.listed.entry.path != now.listed.entry.path {
                return Err(TreeError::Changed(self.root.clone()));
            }
            let hash = self.hashes.get().and_then(|hashes| *hashes.get(index)?);
            if before != now && (hash.is_none() || hash != self.hash(before)?) {
                return Err(TreeError::Changed(self.locate(&now.listed)));
            }
        }
        if self.items.len() == later.items.len() { Ok(()) } else { Err(TreeError::Changed(self.root.clone())) }
    }

    pub(super) fn hash_files(&self) -> Result<(), TreeError> {
        let hashes = self.items.iter().map(|item| self.hash(item)).collect::<Result<_, _>>()?;
        self.hashes.get_or_init(|| hashes);
        Ok(())
    }

    /// Returns `None` unless the item is a file.
    fn hash(&self, item: &Item) -> Result<Option<blake3::Hash>, TreeError> {
        if item.written.is_none() {
            return Ok(None);
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(self.open(item, true)?).map_err(read_error(&self.locate(&item.listed)))?;
        Ok(Some(hasher.finalize()))
    }

    /// Fails if the file is not the one that was scanned.
    fn open(&self, item: &Item, ignores_change_time: bool) -> Result<File, TreeError> {
        let location = self.locate(&item.listed);
        // The entry may have been replaced by a symlink or a pipe.
        let mut flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        flags.set(OFlags::NOFOLLOW, !self.follow_links);
        let opened = rustix::fs::open(&location, flags, Mode::empty()).map_err(io::Error::from);
        let file = File::from(opened.map_err(read_error(&location))?);
        let found = file.metadata().map_err(read_error(&location))?;
        let is_same = if ignores_change_time {
            item.written == Some(stamp_with(&found, [0; 2]))
        } else {
            item.listed.stamp == Some(stamp(&found))
        };
        if is_same { Ok(file) } else { Err(TreeError::Changed(location)) }
    }

    fn locate(&self, listed: &Listed) -> PathBuf {
        if listed.entry.path.is_empty() {
            self.root.clone()
        } else {
            self.root.join(OsStr::from_bytes(&listed.entry.path))
        }
    }
}

impl Reader<'_> {
    /// Fills `buffer` with the content at `offset`. The caller must finish with `Source::check_unchanged`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or has changed.
    pub fn read_exact_at(&mut self, buffer: &mut [u8], offset: u64) -> Result<(), TreeError> {
        let contents = self.contents;
        let end = offset + buffer.len() as u64;
        if contents.is_archive {
            // Padding and the trailer.
            buffer.fill(0);
            if contents.items.first().is_some_and(|root| offset < root.listed.start) {
                paste(&directory::preamble(), 0, buffer, offset);
            }
        }
        let first = contents.items.partition_point(|item| item.listed.end() <= offset);
        for item @ Item { listed, .. } in contents.items.iter().skip(first).take_while(|item| item.listed.start < end) {
            if offset < listed.offset {
                paste(&listed.entry.header(), listed.start, buffer, offset);
            }
            if let Some((part, skipped)) = overlap(listed.offset, listed.entry.size_bytes(), buffer, offset) {
                self.read_file(item, part, skipped)?;
            }
        }
        Ok(())
    }

    fn read_file(&mut self, item: &Item, buffer: &mut [u8], offset: u64) -> Result<(), TreeError> {
        let listed = &item.listed;
        let file = match self.open.take() {
            Some((at, file)) if at == listed.offset => file,
            _ => self.contents.open(item, self.contents.hashes.get().is_some())?,
        };
        file.read_exact_at(buffer, offset).map_err(read_error(&self.contents.locate(listed)))?;
        self.open = Some((listed.offset, file));
        Ok(())
    }
}

/// Returns the part of `buffer`, which is at `offset`, that the `len` bytes at `start` cover, and how many precede it.
fn overlap(start: u64, len: u64, buffer: &mut [u8], offset: u64) -> Option<(&mut [u8], u64)> {
    let index = |at: u64| usize::try_from(at.saturating_sub(offset)).unwrap_or(usize::MAX).min(buffer.len());
    let range = index(start)..index(start + len);
    Some((buffer.get_mut(range).filter(|part| !part.is_empty())?, offset.saturating_sub(start)))
}

fn paste(bytes: &[u8], start: u64, buffer: &mut [u8], offset: u64) {
    if let Some((part, skipped)) = overlap(start, bytes.len() as u64, buffer, offset)
        && let Some(bytes) =
            bytes.get(usize::try_from(skipped).unwrap_or(usize::MAX)..).and_then(|it| it.get(..part.len()))
    {
        part.copy_from_slice(bytes);
    }
}

/// Hashes the `stat` fields that change when a file is written or replaced.
fn stamp(found: &Metadata) -> Stamp {
    stamp_with(found, [found.ctime(), found.ctime_nsec()])
}

fn stamp_with(found: &Metadata, [ctime, ctime_nsec]: [i64; 2]) -> Stamp {
    let times = [found.mtime(), found.mtime_nsec(), ctime, ctime_nsec].map(i64::to_le_bytes);
    let fields = [times, [found.dev(), found.ino(), found.len(), found.mode().into()].map(u64::to_le_bytes)];
    blake3::hash(fields.as_flattened().as_flattened()).as_bytes().first_chunk().copied().unwrap_or_default()
}

/// An entry that disappears was listed a moment earlier, and one that ends early was longer.
pub(super) fn read_error(location: &Path) -> impl Fn(io::Error) -> TreeError {
    move |error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => TreeError::Changed(location.to_owned()),
        _ => TreeError::io("read", location)(error),
    }
}
