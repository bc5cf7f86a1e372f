//! Unpacks a directory archive or a single file into an empty directory, reusing the unchanged files of an earlier tree.
//!
//! Every operation names one component relative to an open directory and follows no symlinks, so neither the archive
//! nor the earlier tree can redirect it.

use std::ffi::OsStr;
use std::fs::File;
use std::ops::Range;
use std::path::Path;

use grapevine_base::os;
use grapevine_blob::{Blob, placed};
use rustix::fs::{Stat, fstat};
use shared::content::sharing::{Match, Matches};
use shared::content::tree_index::{Listed, Listing, Stamp, TreeIndex};
use shared::wire::deployment::Attributes;
use shared::wire::directory::{DirectoryError, Entry, Kind};

use crate::error::TreeError;
use crate::unpack::base::{Base, has_metadata};
use crate::unpack::content::{Content, DiskCost, Reuse};
use crate::unpack::early_copy::EarlyCopy;
use crate::unpack::writer::Writer;

pub mod additions;
mod base;
pub mod content;
pub mod early_copy;
pub mod inventory;
pub mod kept;
pub mod links;
pub mod skeleton;
pub mod spare;
mod stamp;
pub mod times;
mod writer;

/// The allocation unit assumed when estimating disk usage.
const BLOCK_BYTES: u64 = 4096;

/// Content that has been validated and compared with an earlier tree.
#[derive(Debug)]
pub struct Plan<'a> {
    content: Content,
    base: Option<&'a Path>,
    /// The entries, each with the stamp of the earlier tree's file if that is identical.
    listing: Listing,
    /// Number of entries without such a file.
    changed: usize,
    cost: DiskCost,
    early_copies: Vec<EarlyCopy>,
}

/// Fills a new tree.
struct Unpacking<'a> {
    writer: Writer<'a>,
    earlier: Base,
    owner: Attributes,
    reuse: Reuse,
    /// Whether other programs may write to the tree.
    is_release: bool,
    may_clone: bool,
    early_copies: &'a [EarlyCopy],
}

impl<'a> Plan<'a> {
    /// Checks `blob` without writing anything. A blob that is not a directory archive becomes the file `file_name`.
    ///
    /// # Errors
    /// Fails if the archive is unreadable, malformed or unsafe.
    pub fn new(
        blob: &'a File,
        file_name: &OsStr,
        base: Option<&'a Path>,
        attributes: Attributes,
    ) -> Result<Self, TreeError> {
        let blob = blob.try_clone().and_then(Blob::plain).map_err(DirectoryError::Io)?;
        Self::with_index(Content::new(blob, file_name, attributes)?, base, None)
    }

    /// Like [`Self::new`]. Given the `index` of the earlier tree and a blob with a manifest, reads only the parts in which
    /// the two versions differ.
    ///
    /// # Errors
    /// Fails if the archive is unreadable, malformed or unsafe.
    pub fn with_index(content: Content, base: Option<&'a Path>, index: Option<TreeIndex>) -> Result<Self, TreeError> {
        let known = index.zip(content.blob.manifest());
        let known = known.map(|(index, manifest)| (Matches::between(manifest, &index.manifest), index.listing));
        let (matches, before) = known.unwrap_or_default();
        let owner = content.owner();
        let mut earlier = Base::open(base);
        let mut listing = Listing::default();
        let mut changed = 0;
        let mut cost = DiskCost::default();
        content.visit_beside(&before, &matches, |mut listed, before| {
            let entry = &content.masked(&listed.entry);
            earlier.advance(entry);
            let before = before.filter(|before| before.entry == listed.entry);
            let is_repeated = |part: Range<u64>| {
                let moved = |before: &Listed| Match {
                    to: listed.offset + part.start,
                    from: before.offset.saturating_add(part.start),
                    len: part.end - part.start,
                };
                before.as_ref().is_some_and(|before| matches.covers(moved(before)))
            };
            let recorded = before.as_ref().and_then(|before| before.stamp);
            let is_proven = |stamp, part| recorded == Some(stamp) && is_repeated(part);
            let is_large = entry.size_bytes() >= placed::MIN_BYTES;
            // The stamp is compared with the file when that is reused. A large one is worth reading if it was touched.
            let may_hold = |stamp| !is_large || earlier.stat(entry).is_some_and(|found| stamp::of(&found) == stamp);
            let stamp = match entry.kind {
                Kind::File { size_bytes } if recorded.is_some_and(may_hold) && is_repeated(0..size_bytes) => recorded,
                Kind::File { .. } => earlier.same_file(entry, owner, &content.blob, listed.offset, is_proven),
                Kind::Directory | Kind::Symlink { .. } => None,
            };
            changed += usize::from(stamp.is_none());
            let is_placed = || content.available_file(&listed, || earlier.modified(entry)).is_some();
            let exists = (stamp.is_some() && !content.is_copied(entry)) || is_placed();
            let size_bytes = entry.size_bytes().max(1).next_multiple_of(BLOCK_BYTES);
            cost.reused_bytes += if exists { size_bytes } else { 0 };
            cost.written_bytes += if exists { 0 } else { size_bytes };
            cost.entries += 1;
            cost.linkable_entries += u64::from(exists && entry.size_bytes() > 0);
            cost.has_large_file |= is_large;
            listed.stamp = stamp;
            listing.push(&listed);
            Ok(())
        })?;
        Ok(Self { content, base, listing, changed, cost, early_copies: Vec::new() })
    }

    /// Removes the permissions of the group and of other users from every entry. Only for a plan without an earlier tree.
    #[must_use]
    pub fn owner_only(mut self) -> Self {
        self.content.umask = 0o077;
        self
    }

    /// Supplies the files that the download of this plan's blob has begun.
    #[must_use]
    pub fn with_early_copies(self, early_copies: Vec<EarlyCopy>) -> Self {
        Self { early_copies, ..self }
    }

    pub fn is_directory(&self) -> bool {
        self.content.single.is_none()
    }

    pub fn cost(&self) -> DiskCost {
        self.cost
    }

    /// Fills the empty directory `destination` and syncs it. Unchanged files become hard links, which keep their
    /// modification times.
    ///
    /// # Errors
    /// Fails on an I/O error. The caller must then remove `destination`.
    pub fn unpack(&self, destination: &Path) -> Result<(), TreeError> {
        self.write(destination, Reuse::Link, false).map(drop)
    }

    /// Like [`Self::unpack`], for a tree that other programs may write to. `destination` may be a [`skeleton`] or a
    /// [`spare`] of the earlier tree, whose other entries are deleted.
    pub fn unpack_release(self, destination: &Path, reuse: Reuse) -> Result<Listing, TreeError> {
        self.write(destination, reuse, true)
    }

    fn write(&self, destination: &Path, reuse: Reuse, is_release: bool) -> Result<Listing, TreeError> {
        let writer = Writer::open(destination, self.content.attributes, self.changed)?;
        let mut unpacking = Unpacking {
            writer: if is_release { writer.over_skeleton()? } else { writer },
            earlier: Base::open(self.base),
            owner: self.content.owner(),
            reuse,
            is_release,
            may_clone: reuse == Reuse::Copy,
            early_copies: &self.early_copies,
        };

        let mut written = Listing::default();
        for mut listed in self.listing.entries() {
            let masked = Listed { entry: self.content.masked(&listed.entry).into_owned(), ..listed };
            listed.stamp = unpacking.carry_over(&masked, &self.content)?;
            if listed.stamp.is_none() {
                listed.stamp = Some(unpacking.create(&masked, &self.content)?);
            }
            written.push(&listed);
        }
        unpacking.writer.finish().map(|()| written)
    }
}

impl Unpacking<'_> {
    /// Moves to an entry. Adds it if it is a directory or an unchanged file, and then returns its stamp.
    fn carry_over(&mut self, listed: &Listed, content: &Content) -> Result<Option<Stamp>, TreeError> {
        let entry = &listed.entry;
        self.earlier.advance(entry);
        self.writer.leave_until(entry.depth())?;
        if entry.kind == Kind::Directory {
            return self.writer.directory(entry).map(|()| Some(stamp::of_directory()));
        }

        if self.writer.take_leftover(entry)
            && let Some(stamp) = self.confirm(listed, content)?
        {
            return Ok(Some(stamp));
        }
        self.reuse(listed, content)
    }

    /// Adds an entry that was not carried over, and returns its stamp.
    fn create(&self, listed: &Listed, content: &Content) -> Result<Stamp, TreeError> {
        let entry = &listed.entry;
        match &entry.kind {
            Kind::Symlink { target } => self.writer.symlink(entry, target)?,
            Kind::File { .. } | Kind::Directory => {
                let replaced = self.earlier.modified(entry);
                match self.link_early_copy(listed, content) {
                    Some(file) => self.writer.complete_new(entry, file, replaced)?,
                    None => self.writer.new_file(listed, content, replaced, self.reuse)?,
                }
            }
        }
        Ok(stamp::of(&self.writer.stat(entry)?))
    }

    /// Finishes the entry's early copy, and gives it the entry's name. If that fails, an ordinary copy succeeds or says why.
    fn link_early_copy(&self, listed: &Listed, content: &Content) -> Option<&File> {
        let range = listed.offset..listed.offset + listed.entry.size_bytes();
        let copy = self.early_copies.iter().find(|copy| copy.range == range)?;
        let linked = copy.finish(&content.blob).ok().filter(|file| self.writer.link_unnamed(&listed.entry, file));
        if linked.is_none() {
            copy.clear().ok()?;
        }
        linked
    }

    fn may_link(&self, entry: &Entry, content: &Content) -> bool {
        // An empty file is often a log or a database, and sharing it saves nothing.
        self.reuse == Reuse::Link && !(self.is_release && (entry.size_bytes() == 0 || content.is_copied(entry)))
    }

    /// Links, clones or copies an unchanged file, if the earlier tree's still has the planned stamp. The new entry has the
    /// same modification time. Returns its stamp.
    fn reuse(&mut self, listed: &Listed, content: &Content) -> Result<Option<Stamp>, TreeError> {
        let entry = &listed.entry;
        let Some(planned) = listed.stamp else { return Ok(None) };
        if self.may_link(entry, content) {
            let is_linked = self.earlier.parent(entry).is_some_and(|dir| self.writer.hard_link(entry, dir));
            return if is_linked { self.confirm(listed, content) } else { Ok(None) };
        }
        let is_intact = |found: &Stat| stamp::of(found) == planned && has_metadata(found, entry, self.owner);
        let Some(found) = self.earlier.stat(entry).filter(is_intact) else { return Ok(None) };
        let original = self.may_clone.then(|| self.earlier.open_file(entry)).flatten();
        let original = original.filter(|file| fstat(file).is_ok_and(|found| is_intact(&found)));
        let file = self.writer.create(entry)?;
        let is_cloned = original.as_ref().is_some_and(|original| os::clone_into(&file, original).is_ok());
        self.may_clone &= is_cloned || original.is_none();
        if !is_cloned {
            self.writer.copy(entry, &content.blob, listed.offset, &file)?;
        }
        self.writer.complete_like(entry, &file, &found)?;
        Ok(Some(stamp::of(&self.writer.stat(entry)?)))
    }

    /// Keeps the new tree's entry if it is the planned file of the earlier tree, or the spare's copy of that file. Deletes
    /// it otherwise.
    fn confirm(&self, listed: &Listed, content: &Content) -> Result<Option<Stamp>, TreeError> {
        let entry = &listed.entry;
        let found = self.writer.stat(entry)?;
        let is_planned = |file: &Stat| listed.stamp == Some(stamp::of(file));
        let is_right = if self.may_link(entry, content) {
            // After a repair, the blob has a copy of its own. Taking that leaves one copy once the earlier tree is deleted.
            is_planned(&found) && content.available_file(listed, || self.earlier.modified(entry)).is_none()
        } else {
            let is_original = |file: Stat| is_planned(&file) && stamp::modified(&file) == stamp::modified(&found);
            found.st_nlink == 1 && self.earlier.stat(entry).is_some_and(is_original)
        };
        if is_right && has_metadata(&found, entry, self.owner) {
            return Ok(Some(stamp::of(&found)));
        }
        self.writer.remove(entry).map(|()| None)
    }
}
