//! Unpacks a directory archive or a single file into an empty directory, reusing the unchanged files of an earlier tree.
//!
//! Every operation names one component relative to an open directory and follows no symlinks, so neither the archive
//! nor the earlier tree can redirect it.

use std::ffi::OsStr;
use std::fs::File;
use std::ops::Range;
use std::path::Path;

use grapevine_blob::Blob;
use rustix::fs::{Stat, fstat};
use rustix::process::{getegid, geteuid};
use shared::content::sharing::{Match, Matches};
use shared::content::tree_index::{Listed, Listing, Stamp, TreeIndex};
use shared::wire::deployment::Attributes;
use shared::wire::directory::{DirectoryError, Kind};

use crate::error::TreeError;
use crate::unpack::base::{Base, has_metadata};
use crate::unpack::content::Content;
use crate::unpack::links::Links;
use crate::unpack::writer::Writer;

mod base;
#[doc(hidden)]
pub mod content;
#[doc(hidden)]
pub mod inventory;
#[doc(hidden)]
pub mod links;
#[doc(hidden)]
pub mod skeleton;
mod stamp;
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
    unchanged: usize,
    pub(crate) is_in_base: bool,
    needed_bytes: u64,
}

/// Fills a new tree.
struct Unpacking<'a> {
    writer: Writer<'a>,
    earlier: Base,
    owner: Attributes,
    is_isolated: bool,
    may_clone: bool,
    links: Links,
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
    /// the two versions differ. Internal.
    ///
    /// # Errors
    /// Fails if the archive is unreadable, malformed or unsafe.
    #[doc(hidden)]
    pub fn with_index(content: Content, base: Option<&'a Path>, index: Option<TreeIndex>) -> Result<Self, TreeError> {
        let known = index.zip(content.blob.manifest());
        let known = known.map(|(index, manifest)| (Matches::between(manifest, &index.manifest), index.listing));
        let (matches, before) = known.unwrap_or_default();
        let owner = owner_of_new_files(content.attributes);
        let mut earlier = Base::open(base);
        let mut listing = Listing::default();
        let mut changed = 0;
        let mut unchanged = 0;
        let mut is_in_base = true;
        let mut needed_bytes = 0;
        content.visit_beside(&before, &matches, |mut listed, before| {
            let entry = &listed.entry;
            earlier.advance(entry);
            let before = before.filter(|before| before.entry == *entry);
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
            let stamp = match entry.kind {
                // The stamp is compared with the file when that is reused.
                Kind::File { size_bytes } if recorded.is_some() && is_repeated(0..size_bytes) => recorded,
                Kind::File { .. } => earlier.same_file(entry, owner, &content.blob, listed.offset, is_proven),
                Kind::Directory | Kind::Symlink { .. } => None,
            };
            is_in_base &= match entry.kind {
                Kind::File { .. } => stamp.is_some(),
                Kind::Directory | Kind::Symlink { .. } => entry.depth() == 0 || earlier.modified(entry).is_some(),
            };
            if stamp.is_none() {
                changed += 1;
                let placed = content.available_file(&listed, || earlier.modified(entry));
                let size_bytes = if placed.is_some() { 0 } else { entry.size_bytes() };
                needed_bytes += size_bytes.max(1).next_multiple_of(BLOCK_BYTES);
            }
            unchanged += usize::from(stamp.is_some());
            listed.stamp = stamp;
            listing.push(&listed);
            Ok(())
        })?;
        Ok(Self { content, base, listing, changed, unchanged, is_in_base, needed_bytes })
    }

    pub fn is_directory(&self) -> bool {
        self.content.single.is_none()
    }

    /// Estimates the disk space that [`Self::unpack`] uses.
    pub fn needed_bytes(&self) -> u64 {
        self.needed_bytes
    }

    /// Fills the empty directory `destination` and syncs it. Unchanged files become hard links, which keep their
    /// modification times.
    ///
    /// # Errors
    /// Fails on an I/O error. The caller must then remove `destination`.
    pub fn unpack(&self, destination: &Path) -> Result<(), TreeError> {
        self.write(destination, false).map(drop)
    }

    /// Like [`Self::unpack`], for a tree that other programs may write to. Unchanged files are clones where the file
    /// system supports them. `destination` may be a [`skeleton`], whose other entries are deleted. Returns the content with
    /// the new tree's listing, and the files that are hard links. Internal.
    ///
    /// # Errors
    /// Fails like [`Self::unpack`].
    #[doc(hidden)]
    pub fn unpack_cloning(self, destination: &Path) -> Result<(Content, Links), TreeError> {
        let (listing, links) = self.write(destination, true)?;
        Ok((Content { listing: Some(listing), ..self.content }, links))
    }

    fn write(&self, destination: &Path, is_isolated: bool) -> Result<(Listing, Links), TreeError> {
        let writer = Writer::open(destination, self.content.attributes, self.changed)?;
        let mut unpacking = Unpacking {
            writer: if is_isolated { writer.over_skeleton()? } else { writer },
            earlier: Base::open(self.base),
            owner: owner_of_new_files(self.content.attributes),
            is_isolated,
            may_clone: is_isolated,
            links: Links::with_capacity(self.unchanged),
        };
        let mut listing = Listing::default();
        for (position, mut listed) in self.listing.entries().enumerate() {
            listed.stamp = Some(unpacking.add(position, &listed, &self.content)?);
            listing.push(&listed);
        }
        unpacking.writer.finish().map(|()| (listing, unpacking.links))
    }
}

impl Unpacking<'_> {
    /// Creates an entry and returns its stamp.
    fn add(&mut self, position: usize, listed: &Listed, content: &Content) -> Result<Stamp, TreeError> {
        let entry = &listed.entry;
        self.earlier.advance(entry);
        self.writer.leave_until(entry.depth())?;
        if entry.kind == Kind::Directory {
            return self.writer.directory(entry).map(|()| stamp::of_directory());
        }
        if self.writer.take_leftover(entry)
            && let Some(stamp) = self.confirm_link(position, listed, content)?
        {
            return Ok(stamp);
        }
        if let Some(stamp) = self.reuse(position, listed, content)? {
            return Ok(stamp);
        }
        match &entry.kind {
            Kind::Symlink { target } => self.writer.symlink(entry, target)?,
            Kind::File { .. } | Kind::Directory => self.write_file(listed, content)?,
        }
        Ok(stamp::of(&self.writer.stat(entry)?))
    }

    fn write_file(&self, listed: &Listed, content: &Content) -> Result<(), TreeError> {
        let entry = &listed.entry;
        let replaced = self.earlier.modified(entry);
        if let Some(placed) = content.available_file(listed, || replaced) {
            if !placed.is_recent() {
                content.blob.verify(listed.offset..listed.offset + entry.size_bytes()).map_err(DirectoryError::Io)?;
            }
            if self.writer.adopt(entry, placed, replaced)? {
                return Ok(());
            }
        }
        let file = self.writer.copy_file(entry, &content.blob, listed.offset)?;
        self.writer.complete_new(entry, &file, replaced)
    }

    /// Clones or links the earlier tree's file if it still has the planned stamp. Returns the stamp of the new entry.
    fn reuse(&mut self, position: usize, listed: &Listed, content: &Content) -> Result<Option<Stamp>, TreeError> {
        let entry = &listed.entry;
        let Some(planned) = listed.stamp else { return Ok(None) };
        let owner = self.owner;
        let is_intact = |found: &Stat| stamp::of(found) == planned && has_metadata(found, entry, owner);
        // An empty file is often a log or a database, and sharing it saves nothing.
        let is_separate = self.is_isolated && entry.size_bytes() == 0;
        if self.may_clone || is_separate {
            let original =
                self.earlier.open_file(entry).filter(|file| fstat(file).is_ok_and(|found| is_intact(&found)));
            let Some(original) = original else { return Ok(None) };
            self.may_clone = self.may_clone && self.writer.clone_file(entry, &original)?;
            if is_separate && !self.may_clone {
                self.writer.empty_file(entry, &original)?;
            }
            if self.may_clone || is_separate {
                return Ok(Some(stamp::of(&self.writer.stat(entry)?)));
            }
        }
        if !self.earlier.parent(entry).is_some_and(|dir| self.writer.hard_link(entry, dir)) {
            return Ok(None);
        }
        self.confirm_link(position, listed, content)
    }

    /// Keeps the new tree's entry if it is the planned file of the earlier tree, and deletes it otherwise.
    fn confirm_link(
        &mut self,
        position: usize,
        listed: &Listed,
        content: &Content,
    ) -> Result<Option<Stamp>, TreeError> {
        let entry = &listed.entry;
        let linked = self.writer.stat(entry)?;
        let is_planned = listed.stamp == Some(stamp::of(&linked)) && has_metadata(&linked, entry, self.owner);
        // After a repair, the blob has a copy of its own. Taking that leaves one copy once the earlier tree is deleted.
        if !is_planned || content.available_file(listed, || self.earlier.modified(entry)).is_some() {
            return self.writer.remove(entry).map(|()| None);
        }
        self.links.record(position, &linked);
        Ok(listed.stamp)
    }
}

/// A reused file must have the owner that a new one would get.
fn owner_of_new_files(attributes: Attributes) -> Attributes {
    Attributes {
        uid: attributes.uid.or(Some(geteuid().as_raw())),
        gid: attributes.gid.or(Some(getegid().as_raw())),
        mode: None,
    }
}
