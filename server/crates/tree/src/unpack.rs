//! Unpacks a directory archive or a single file into an empty directory, reusing the unchanged files of an earlier tree.
//!
//! Every operation names one component relative to an open directory and follows no symlinks, so neither the archive
//! nor the earlier tree can redirect it.

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;

use rustix::process::{getegid, geteuid};
use shared::wire::deployment::Attributes;
use shared::wire::directory::Kind;

use crate::error::TreeError;
use crate::unpack::base::Base;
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
mod writer;

/// The allocation unit assumed when estimating disk usage.
const BLOCK_BYTES: u64 = 4096;

/// Content that has been validated and compared with an earlier tree.
#[derive(Debug)]
pub struct Plan<'a> {
    content: Content<'a>,
    base: Option<&'a Path>,
    /// For each entry, whether the earlier tree has an identical file.
    unchanged: Vec<bool>,
    is_in_base: bool,
    needed_bytes: u64,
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
        let content = Content::new(blob, file_name, attributes)?;
        // A reused file must have the owner that a new one would get.
        let owner = Attributes {
            uid: attributes.uid.or(Some(geteuid().as_raw())),
            gid: attributes.gid.or(Some(getegid().as_raw())),
            mode: None,
        };
        let mut earlier = Base::open(base);
        let mut unchanged = Vec::new();
        let mut is_in_base = true;
        let mut needed_bytes = 0;
        content.visit(|entry, offset| {
            earlier.advance(entry);
            let is_unchanged = earlier.has_same_file(entry, owner, blob, offset);
            unchanged.push(is_unchanged);
            is_in_base &= match entry.kind {
                Kind::File { .. } => is_unchanged,
                Kind::Directory | Kind::Symlink { .. } => entry.depth() == 0 || earlier.modified(entry).is_some(),
            };
            if !is_unchanged {
                needed_bytes += entry.size_bytes().max(1).next_multiple_of(BLOCK_BYTES);
            }
            Ok(())
        })?;
        Ok(Self { content, base, unchanged, is_in_base, needed_bytes })
    }

    pub fn is_directory(&self) -> bool {
        self.content.single.is_none()
    }

    /// Whether the earlier tree has every entry, and every file unchanged. It may have other entries too.
    pub fn is_in_base(&self) -> bool {
        self.is_in_base
    }

    /// Estimates the disk space that [`Self::unpack`] uses.
    pub fn needed_bytes(&self) -> u64 {
        self.needed_bytes
    }

    /// Fills the empty directory `destination` and syncs it. Unchanged files become hard links, which keep their
    /// modification times.
    ///
    /// # Errors
    /// Fails on an I/O error, leaving a partial tree.
    pub fn unpack(&self, destination: &Path) -> Result<(), TreeError> {
        self.write(destination, false).map(drop)
    }

    /// Like [`Self::unpack`], for a tree that other programs may write to. Unchanged files are clones where the file
    /// system supports them. Returns those that are hard links instead. Internal.
    ///
    /// # Errors
    /// Fails like [`Self::unpack`].
    #[doc(hidden)]
    pub fn unpack_cloning(&self, destination: &Path) -> Result<Links, TreeError> {
        self.write(destination, true)
    }

    fn write(&self, destination: &Path, is_isolated: bool) -> Result<Links, TreeError> {
        let mut may_clone = is_isolated;
        let written = self.unchanged.iter().filter(|is_unchanged| !**is_unchanged).count();
        let mut writer = Writer::open(destination, self.content.attributes, written)?;
        let mut earlier = Base::open(self.base);
        let mut unchanged = self.unchanged.iter().enumerate();
        let mut links = Links::default();
        self.content.visit(|entry, offset| {
            earlier.advance(entry);
            let reused = unchanged.next().filter(|(_, is_unchanged)| **is_unchanged);
            writer.leave_until(entry.depth())?;
            if let Some((position, _)) = reused
                && let Some(original) = earlier.open_file(entry)
            {
                may_clone = may_clone && writer.clone_file(entry, &original)?;
                if may_clone {
                    return Ok(());
                }
                // An empty file is often a log or a database, and sharing it saves nothing.
                if is_isolated && entry.size_bytes() == 0 {
                    return writer.empty_file(entry, &original);
                }
                if earlier.parent(entry).is_some_and(|dir| writer.hard_link(entry, dir)) {
                    links.record(position, &original.metadata().map_err(TreeError::io("inspect", destination))?);
                    return Ok(());
                }
            }
            match &entry.kind {
                Kind::Directory => writer.directory(entry),
                Kind::Symlink { target } => writer.symlink(entry, target),
                Kind::File { .. } => writer.file(entry, self.content.blob, offset, earlier.modified(entry)),
            }
        })?;
        writer.finish().map(|()| links)
    }
}
