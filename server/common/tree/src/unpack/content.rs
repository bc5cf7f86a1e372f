//! The entries of a blob, whether it is a directory archive or a single file.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use grapevine_blob::Blob;
use grapevine_blob::placed::Placed;
use rustix::process::{getegid, geteuid};
use shared::content::sharing::{Match, Matches};
use shared::content::tree_index::{Listed, Listing, seek};
use shared::wire::deployment::Attributes;
use shared::wire::directory::{self, DirectoryError, Entry, Kind, Rules, TRAILER};

use crate::error::TreeError;

const DEFAULT_FILE_MODE: u32 = 0o644;

/// The disk space of a new tree.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskCost {
    /// Of the entries that must be written.
    pub written_bytes: u64,
    /// Of the files that exist already, if they are copied.
    pub reused_bytes: u64,
    pub entries: u64,
    /// Number of entries that can be hard links, which need no inode.
    pub linkable_entries: u64,
    pub has_large_file: bool,
}

/// How a tree gets the files that exist already, in the earlier tree or as placed files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// As clones where the file system has them, and otherwise as copies.
    Copy,
    Link,
}

#[derive(Debug, Clone)]
pub struct Content {
    pub(super) blob: Blob,
    pub(super) attributes: Attributes,
    /// The only entry, unless the blob is a directory archive.
    pub(super) single: Option<Entry>,
    /// The entries with their published modes, if they have been read.
    pub(super) listing: Option<Listing>,
    /// The permissions that files and directories lose.
    pub(super) umask: u32,
    /// The directory whose placed files the tree may take.
    pub(super) placed_root: Option<PathBuf>,
    /// The paths under which it links to no file.
    copied: BTreeSet<PathBuf>,
}

impl Content {
    /// A blob that is not a directory archive becomes the file `file_name`.
    pub fn new(blob: Blob, file_name: &OsStr, attributes: Attributes) -> Result<Self, TreeError> {
        // An edit may have changed the start of a placed file.
        let is_placed = blob.placed_file(0..blob.size_bytes()).is_some();
        let is_directory = !is_placed && directory::is_directory(&mut blob.reader()).map_err(DirectoryError::Io)?;
        let kind = Kind::File { size_bytes: blob.size_bytes() };
        let mode = attributes.mode.unwrap_or(DEFAULT_FILE_MODE);
        let single = (!is_directory).then(|| Entry { path: file_name.as_bytes().to_vec(), mode, kind });
        Ok(Self { blob, attributes, single, listing: None, umask: 0, placed_root: None, copied: BTreeSet::new() })
    }

    /// Removes the permissions of other users from every entry.
    #[must_use]
    pub fn closed_to_others(self) -> Self {
        Self { umask: 0o007, ..self }
    }

    /// Lets the tree link to the blob's placed files in `root`, except those that it copies.
    #[must_use]
    pub fn taking_files_from(self, root: PathBuf) -> Self {
        Self { placed_root: Some(root), ..self }
    }

    /// Makes the files under `paths` copies, even in a tree of hard links.
    #[must_use]
    pub fn copying(mut self, paths: impl IntoIterator<Item = PathBuf>) -> Self {
        self.copied.extend(paths);
        self
    }

    pub(super) fn is_copied(&self, entry: &Entry) -> bool {
        let mut paths = Path::new(OsStr::from_bytes(&entry.path)).ancestors();
        !self.copied.is_empty() && paths.any(|path| self.copied.contains(path))
    }

    /// Reads from another copy of the same blob.
    #[must_use]
    pub fn with_blob(self, blob: Blob) -> Self {
        Self { blob, ..self }
    }

    /// Returns the owner of a new file, which a reused one must have too.
    pub(super) fn owner(&self) -> Attributes {
        Attributes {
            uid: self.attributes.uid.or(Some(geteuid().as_raw())),
            gid: self.attributes.gid.or(Some(getegid().as_raw())),
            mode: None,
        }
    }

    /// Returns the placed file that can become `listed`. Its modification time is fixed, and must be later than the
    /// predecessor's, which `replaced` returns in Unix seconds.
    pub(super) fn available_file(&self, listed: &Listed, replaced: impl FnOnce() -> Option<u64>) -> Option<&Placed> {
        let placed = self.blob.placed_file(listed.offset..listed.offset + listed.entry.size_bytes())?;
        if self.is_copied(&listed.entry) {
            return None;
        }
        let is_later = Some(placed.record().modified.as_secs()) > replaced();
        (is_later && placed.dir().parent() == self.placed_root.as_deref() && placed.is_available()).then_some(placed)
    }

    /// Returns a published entry with the mode that it has in the tree.
    pub(super) fn masked<'a>(&self, entry: &'a Entry) -> Cow<'a, Entry> {
        if self.umask == 0 || matches!(entry.kind, Kind::Symlink { .. }) {
            return Cow::Borrowed(entry);
        }
        Cow::Owned(Entry { mode: entry.mode & !self.umask, ..entry.clone() })
    }

    /// Supplies the entries, which saves reading them.
    pub fn set_listing(&mut self, listing: Listing) {
        self.listing = Some(listing);
    }

    /// Passes each entry, with the offset of its data, to `visit`.
    pub(super) fn visit(&self, mut visit: impl FnMut(&Entry, u64) -> Result<(), TreeError>) -> Result<(), TreeError> {
        let mut visit = |entry: &Entry, offset| visit(&self.masked(entry), offset);
        match (&self.listing, &self.single) {
            (Some(listing), _) => listing.entries().try_for_each(|listed| visit(&listed.entry, listed.offset)),
            (None, Some(entry)) => visit(entry, 0),
            (None, None) => directory::read(self.blob.reader(), visit).map(drop),
        }
    }

    /// Passes each published entry to `visit`, with the entry of the same path in an `earlier` blob. Headers that `matches`
    /// cover are not read.
    pub(super) fn visit_beside(
        &self,
        earlier: &Listing,
        matches: &Matches,
        mut visit: impl FnMut(Listed, Option<Listed>) -> Result<(), TreeError>,
    ) -> Result<(), TreeError> {
        let mut entries = earlier.entries().peekable();
        if let Some(entry) = self.single.clone() {
            let before = seek(&mut entries, &entry.path);
            return visit(Listed { entry, start: 0, offset: 0, stamp: None }, before);
        }
        let read = |start| {
            let found = directory::read_entry(self.blob.reader(), start)?;
            Ok::<_, DirectoryError>(found.map(|(entry, offset)| Listed { entry, start, offset, stamp: None }))
        };
        let mut rules = Rules::default();
        let mut start = read(0)?.ok_or(DirectoryError::NotMarked)?.end();
        loop {
            let repeated = entries.peek().filter(|next| next.offset > next.start).and_then(|next| {
                let len = next.offset - next.start;
                let is_same = matches.covers(Match { to: start, from: next.start, len });
                let moved =
                    is_same.then(|| Listed { entry: next.entry.clone(), start, offset: start + len, stamp: None })?;
                // Reading the header reports a truncated archive.
                Some(moved).filter(|it| it.end().saturating_add(TRAILER.len() as u64) <= self.blob.size_bytes())
            });
            let Some(listed) = repeated.map_or_else(|| read(start), |listed| Ok(Some(listed)))? else { return Ok(()) };
            rules.check(&listed.entry)?;
            start = listed.end();
            let before = seek(&mut entries, &listed.entry.path);
            visit(listed, before)?;
        }
    }
}
