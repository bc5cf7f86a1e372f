//! Reads an unpacked tree as a source of its archive. Its users may have changed it, so the caller verifies the bytes.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use grapevine_base::os;
use rustix::fs::Stat;
use shared::content::tree_index::{Entries, Listed, Listing, TreeIndex};
use shared::wire::directory::{Kind, preamble};

use crate::unpack::base::Base;
use crate::unpack::stamp;

/// The permissions that a directory has as they were published, even in a confidential tree.
const OWNER_AND_GROUP: u32 = 0o770;

/// A tree with the index that was recorded when it was unpacked.
#[derive(Debug)]
pub struct Kept {
    pub dir: PathBuf,
    pub index: TreeIndex,
}

/// Reads ranges of the archive, each of which begins at or after the end of the previous one.
#[derive(Debug)]
pub struct Reader<'a> {
    tree: Base,
    entries: Entries<'a>,
    current: Option<Listed>,
    /// The file of the current entry, once it has been opened.
    file: Option<File>,
}

impl Kept {
    pub fn reader(&self) -> Reader<'_> {
        let mut reader = Reader {
            tree: Base::open(Some(&self.dir)),
            entries: self.index.listing.entries(),
            current: None,
            file: None,
        };
        reader.advance();
        reader
    }

    /// Lists the files of at least `min_bytes` that no symlink leads to, each with its path and inode.
    pub fn large_files(&self, min_bytes: u64) -> impl Iterator<Item = (Listed, PathBuf, u64)> {
        let mut tree = Base::open(Some(&self.dir));
        self.index.listing.entries().filter_map(move |listed| {
            tree.advance(&listed.entry);
            let found = (listed.entry.size_bytes() >= min_bytes).then(|| tree.stat(&listed.entry))??;
            let path = self.dir.join(OsStr::from_bytes(&listed.entry.path));
            Some((listed, path, found.st_ino))
        })
    }
}

impl Reader<'_> {
    /// Fills `buffer` as far as the tree has the data, and otherwise with zeros.
    pub fn read_at(&mut self, buffer: &mut [u8], offset: u64) {
        buffer.fill(0);
        let end = offset + buffer.len() as u64;
        let position = |at: u64| usize::try_from(at.clamp(offset, end) - offset).unwrap_or_default();
        let overlay = |buffer: &mut [u8], bytes: &[u8], at: u64| {
            let skipped = usize::try_from(offset.saturating_sub(at)).unwrap_or(usize::MAX);
            buffer.iter_mut().skip(position(at)).zip(bytes.iter().skip(skipped)).for_each(|(to, from)| *to = *from);
        };
        while let Some(listed) = &self.current {
            let Listed { entry, start, offset: data, .. } = listed;
            // A single file has no header.
            if offset < *data {
                if entry.path.is_empty() {
                    overlay(buffer, &preamble(), 0);
                }
                overlay(buffer, &entry.header(), *start);
            }
            let part = buffer.get_mut(position(*data)..position(data + entry.size_bytes())).unwrap_or_default();
            if !part.is_empty() {
                self.file = self.file.take().or_else(|| self.tree.open_file(entry));
                drop(self.file.as_ref().map(|file| file.read_exact_at(part, offset.saturating_sub(*data))));
            }
            if listed.end() > end {
                break;
            }
            self.advance();
        }
    }

    fn advance(&mut self) {
        self.file = None;
        self.current = self.entries.next().inspect(|listed| self.tree.advance(&listed.entry));
    }
}

/// Returns whether `tree` has the entries of `listing` as they were unpacked, apart from the paths under `ignored`.
pub fn is_intact(listing: &Listing, tree: &Path, ignored: &[impl AsRef<Path>]) -> bool {
    let mut base = Base::open(Some(tree));
    listing.entries().all(|Listed { entry, stamp, .. }| {
        base.advance(&entry);
        let has_mode = |found: &Stat| {
            entry.kind != Kind::Directory || (os::permissions(found) ^ entry.mode) & OWNER_AND_GROUP == 0
        };
        let path = Path::new(OsStr::from_bytes(&entry.path));
        let found = if entry.depth() == 0 { rustix::fs::lstat(tree).ok() } else { base.stat(&entry) };
        found.is_some_and(|found| Some(stamp::of(&found)) == stamp && has_mode(&found))
            || ignored.iter().any(|ignored| path.starts_with(ignored))
    })
}
