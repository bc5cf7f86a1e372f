//! Unpacks a directory archive or a single file into an empty directory, reusing the unchanged files of an earlier tree.
//!
//! Every operation names one component relative to an open directory and follows no symlinks, so neither the archive
//! nor the earlier tree can redirect it.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use shared::wire::deployment::Attributes;
use shared::wire::directory::{self, DirectoryError, Entry, Kind};

use crate::error::TreeError;
use crate::unpack::base::Base;
use crate::unpack::writer::Writer;

mod base;
mod writer;

/// The allocation unit assumed when estimating disk usage.
const BLOCK_BYTES: u64 = 4096;
const DEFAULT_FILE_MODE: u32 = 0o644;

/// Content that has been validated and compared with an earlier tree.
#[derive(Debug)]
pub struct Plan<'a> {
    content: Content<'a>,
    base: Option<&'a Path>,
    attributes: Attributes,
    /// For each entry, whether the earlier tree has an identical file.
    unchanged: Vec<bool>,
    is_in_base: bool,
    needed_bytes: u64,
}

#[derive(Debug)]
struct Content<'a> {
    blob: &'a File,
    /// The only entry, unless the blob is a directory archive.
    single: Option<Entry>,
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
        let single = if directory::is_directory(&mut &*blob).map_err(DirectoryError::Io)? {
            None
        } else {
            let kind = Kind::File { size_bytes: blob.metadata().map_err(DirectoryError::Io)?.len() };
            Some(Entry {
                path: file_name.as_bytes().to_vec(),
                mode: attributes.mode.unwrap_or(DEFAULT_FILE_MODE),
                kind,
            })
        };
        let (content, mut earlier) = (Content { blob, single }, Base::open(base));
        let (mut unchanged, mut is_in_base, mut needed_bytes) = (Vec::new(), true, 0);
        content.visit(|entry, offset| {
            earlier.advance(entry);
            let is_unchanged = earlier.has_same_file(entry, attributes, blob, offset);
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
        Ok(Self { content, base, attributes, unchanged, is_in_base, needed_bytes })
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
        let written = self.unchanged.iter().filter(|is_unchanged| !**is_unchanged).count();
        let mut writer = Writer::open(destination, self.attributes, written)?;
        let (mut earlier, mut unchanged) = (Base::open(self.base), self.unchanged.iter());
        self.content.visit(|entry, offset| {
            earlier.advance(entry);
            let is_unchanged = unchanged.next() == Some(&true);
            let original = earlier.parent(entry).filter(|_| is_unchanged);
            writer.leave_until(entry.depth())?;
            match &entry.kind {
                Kind::Directory => writer.directory(entry),
                Kind::Symlink { target } => writer.symlink(entry, target),
                Kind::File { .. } if original.is_some_and(|dir| writer.hard_link(entry, dir)) => Ok(()),
                Kind::File { .. } => writer.file(entry, self.content.blob, offset, earlier.modified(entry)),
            }
        })?;
        writer.finish()
    }
}

impl Content<'_> {
    fn visit(&self, mut visit: impl FnMut(&Entry, u64) -> Result<(), TreeError>) -> Result<(), TreeError> {
        match &self.single {
            Some(entry) => visit(entry, 0),
            None => directory::read(self.blob, visit).map(drop),
        }
    }
}
