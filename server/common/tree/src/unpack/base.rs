//! Follows an archive's entries through an earlier tree. Anything unreadable there counts as changed.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use grapevine_base::os;
use grapevine_blob::Blob;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, fstat, openat, readlinkat, statat};
use shared::content::tree_index::Stamp;
use shared::wire::deployment::Attributes;
use shared::wire::directory::{Entry, Kind};

use crate::unpack::stamp;

const COMPARE_BYTES: u64 = 64 * 1024;

#[derive(Debug)]
pub(super) struct Base {
    /// The directories from the root down to the current entry. `None` where the earlier tree has none.
    dirs: Vec<Option<File>>,
}

impl Base {
    pub(super) fn open(root: Option<&Path>) -> Self {
        Self { dirs: vec![root.and_then(|root| File::open(root).ok())] }
    }

    /// Moves to `entry`, which must follow the previous one in archive order.
    pub(super) fn advance(&mut self, entry: &Entry) {
        if entry.depth() > 0 {
            self.dirs.truncate(entry.depth());
            if entry.kind == Kind::Directory {
                self.dirs.push(self.open_entry(entry, OFlags::DIRECTORY));
            }
        }
    }

    pub(super) fn parent(&self, entry: &Entry) -> Option<&File> {
        self.dirs.get(entry.depth().checked_sub(1)?)?.as_ref()
    }

    /// Returns the modification time of the earlier entry, in Unix seconds.
    pub(super) fn modified(&self, entry: &Entry) -> Option<u64> {
        u64::try_from(self.stat(entry)?.st_mtime).ok()
    }

    pub(super) fn stat(&self, entry: &Entry) -> Option<Stat> {
        statat(self.parent(entry)?, entry.name(), AtFlags::SYMLINK_NOFOLLOW).ok()
    }

    pub(super) fn open_file(&self, entry: &Entry) -> Option<File> {
        self.open_entry(entry, OFlags::NONBLOCK)
    }

    pub(super) fn has_same_entry(&self, entry: &Entry, owner: Attributes, blob: &Blob, offset: u64) -> bool {
        let Some(parent) = self.parent(entry) else { return entry.depth() == 0 };
        match &entry.kind {
            Kind::File { .. } => self.same_file(entry, owner, blob, offset, |_stamp, _block| false).is_some(),
            Kind::Directory => self.stat(entry).is_some_and(|found| FileType::from_raw_mode(found.st_mode).is_dir()),
            Kind::Symlink { target } => {
                readlinkat(parent, entry.name(), Vec::new()).is_ok_and(|found| found.as_bytes() == target)
            }
        }
    }

    /// Returns the stamp of the earlier file if it equals `entry`. Compares the content itself, so that a local edit never
    /// carries over to the next release, except for the blocks that `is_proven` for a file with that stamp. Compares the
    /// user and the group only if `owner` has them.
    pub(super) fn same_file(
        &self,
        entry: &Entry,
        owner: Attributes,
        blob: &Blob,
        offset: u64,
        is_proven: impl Fn(Stamp, Range<u64>) -> bool,
    ) -> Option<Stamp> {
        let Kind::File { size_bytes } = entry.kind else { return None };
        let file = self.open_file(entry)?;
        let stamp =
            fstat(&file).ok().filter(|found| has_metadata(found, entry, owner)).map(|found| stamp::of(&found))?;
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        let is_same = (0..size_bytes.div_ceil(COMPARE_BYTES)).map(|block| block * COMPARE_BYTES).all(|at| {
            let len = COMPARE_BYTES.min(size_bytes - at);
            is_proven(stamp, at..at + len) || {
                ours.resize(usize::try_from(len).unwrap_or_default(), 0);
                theirs.resize(ours.len(), 0);
                blob.read_exact_at(&mut ours, offset + at).and(file.read_exact_at(&mut theirs, at)).is_ok()
                    && ours == theirs
            }
        });
        is_same.then_some(stamp)
    }

    fn open_entry(&self, entry: &Entry, flags: OFlags) -> Option<File> {
        let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(self.parent(entry)?, entry.name(), flags, Mode::empty()).ok().map(File::from)
    }
}

/// Returns whether `found` is a file with the size and mode of `entry`, and with those IDs that `owner` has.
pub(super) fn has_metadata(found: &Stat, entry: &Entry, owner: Attributes) -> bool {
    FileType::from_raw_mode(found.st_mode).is_file()
        && u64::try_from(found.st_size) == Ok(entry.size_bytes())
        && os::permissions(found) == entry.mode
        && owner.uid.is_none_or(|uid| uid == found.st_uid)
        && owner.gid.is_none_or(|gid| gid == found.st_gid)
}
