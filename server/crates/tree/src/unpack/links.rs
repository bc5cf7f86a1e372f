//! Undoes writes that reach an earlier tree through the hard links of a new one.

use std::ffi::OsStr;
use std::fs::{File, FileTimes, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{AtFlags, Mode, OFlags, openat, renameat, unlinkat};
use shared::wire::directory::Entry;

use crate::error::TreeError;
use crate::unpack::base::Base;
use crate::unpack::content::Content;
use crate::unpack::writer::copy;
use crate::writable::with_writable;

const TEMP_NAME: &str = ".grapevine-new";

/// The files that a new tree shares with the earlier one, by their position in the archive.
#[derive(Debug, Default)]
pub struct Links(Vec<(usize, Stamp)>);

/// A file's metadata when it was linked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    owner: (u32, u32),
    modified: Option<SystemTime>,
    changed: (i64, i64),
}

impl Stamp {
    fn of(found: &Metadata) -> Self {
        Self {
            inode: found.ino(),
            owner: (found.uid(), found.gid()),
            modified: found.modified().ok(),
            changed: (found.ctime(), found.ctime_nsec()),
        }
    }
}

impl Links {
    pub(super) fn record(&mut self, position: usize, linked: &Metadata) {
        self.0.push((position, Stamp::of(linked)));
    }

    /// Replaces each shared file that has changed with a copy of its original content, in the `earlier` tree only.
    /// `content` is that of the new tree. Returns the paths of those files.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn restore(&self, content: &Content<'_>, earlier: &Path) -> Result<Vec<PathBuf>, TreeError> {
        let mut restored = Vec::new();
        if self.0.is_empty() {
            return Ok(restored);
        }
        let mut base = Base::open(Some(earlier));
        let mut links = self.0.iter().peekable();
        let mut positions = 0..;
        content.visit(|entry, offset| {
            base.advance(entry);
            let position = positions.next();
            let Some((_, linked)) = links.next_if(|(at, _)| Some(*at) == position) else { return Ok(()) };
            // Another inode was put there by the earlier tree's own user.
            let has_changed = |now: Stamp| now.inode == linked.inode && now != *linked;
            if base.metadata(entry).is_some_and(|found| has_changed(Stamp::of(&found)))
                && !base.has_same_entry(entry, content.attributes, content.blob, offset)
                && let Some(dir) = base.parent(entry)
            {
                let path = Path::new(OsStr::from_bytes(&entry.path));
                with_writable(dir, || replace(dir, entry, *linked, content.blob, offset))
                    .map_err(TreeError::io("restore", &earlier.join(path)))?;
                restored.push(path.to_owned());
            }
            Ok(())
        })?;
        Ok(restored)
    }
}

fn replace(dir: &File, entry: &Entry, original: Stamp, blob: &File, offset: u64) -> io::Result<()> {
    // A crash may have left one.
    let _absent = unlinkat(dir, TEMP_NAME, AtFlags::empty());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(openat(dir, TEMP_NAME, flags, Mode::RUSR | Mode::WUSR)?);
    copy(blob, offset, entry.size_bytes(), &file)?;
    fchown(&file, Some(original.owner.0), Some(original.owner.1))?;
    file.set_permissions(Permissions::from_mode(entry.mode))?;
    if let Some(modified) = original.modified {
        file.set_times(FileTimes::new().set_modified(modified))?;
    }
    file.sync_all()?;
    Ok(renameat(dir, TEMP_NAME, dir, entry.name())?)
}
