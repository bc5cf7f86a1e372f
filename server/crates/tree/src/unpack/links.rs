//! Undoes writes that reach an earlier tree through the hard links of a new one.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File, FileTimes, Permissions};
use std::io::{self, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use grapevine_blob::Blob;
use rustix::fs::{Mode, OFlags, Stat, fstat, openat, renameat};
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
    mode: u32,
    owner: (u32, u32),
    modified: Option<SystemTime>,
    changed: Option<SystemTime>,
}

impl Stamp {
    fn of(found: &Stat) -> Self {
        let time = |seconds: i128, nanos: i128| {
            UNIX_EPOCH.checked_add(Duration::new(seconds.try_into().ok()?, nanos.try_into().ok()?))
        };
        Self {
            inode: found.st_ino,
            mode: found.st_mode,
            owner: (found.st_uid, found.st_gid),
            modified: time(found.st_mtime.into(), found.st_mtime_nsec.into()),
            changed: time(found.st_ctime.into(), found.st_ctime_nsec.into()),
        }
    }
}

impl Links {
    pub(super) fn with_capacity(files: usize) -> Self {
        Self(Vec::with_capacity(files))
    }

    pub(super) fn record(&mut self, position: usize, linked: &Stat) {
        self.0.push((position, Stamp::of(linked)));
    }

    /// Returns whether a shared file has been written to or replaced in the `earlier` tree.
    ///
    /// # Errors
    /// Fails if the archive is unreadable.
    pub fn have_changed(&self, content: &Content, earlier: &Path) -> Result<bool, TreeError> {
        let mut base = Base::open(Some(earlier));
        let mut links = self.0.iter().peekable();
        let mut positions = 0..;
        let mut have_changed = false;
        content.visit(|entry, _offset| {
            base.advance(entry);
            let position = positions.next();
            if let Some((_, linked)) = links.next_if(|(at, _)| Some(*at) == position) {
                // Deleting an older release changes only the change time.
                let now = base.stat(entry).map(|found| Stamp { changed: linked.changed, ..Stamp::of(&found) });
                have_changed |= now != Some(*linked);
            }
            Ok(())
        })?;
        Ok(have_changed)
    }

    /// Gives each shared file that has changed its original content in the `earlier` tree, and a separate copy of the
    /// changed content in the `new` tree, whose `content` is given. The earlier tree's own user may have made the change,
    /// so the file keeps its inode, and the first change is also saved under `displaced`. Returns the files' paths.
    ///
    /// # Errors
    /// Fails if a file cannot be restored, after restoring the others.
    pub fn restore(&self, content: &Content, [earlier, new, displaced]: [&Path; 3]) -> Result<Vec<PathBuf>, TreeError> {
        let mut restored = Vec::new();
        if self.0.is_empty() {
            return Ok(restored);
        }
        let mut base = Base::open(Some(earlier));
        let mut sharer = Base::open(Some(new));
        let mut failure = None;
        let mut links = self.0.iter().peekable();
        let mut positions = 0..;
        content.visit(|entry, offset| {
            base.advance(entry);
            sharer.advance(entry);
            let position = positions.next();
            let Some((_, linked)) = links.next_if(|(at, _)| Some(*at) == position) else { return Ok(()) };
            // Blobs link and unlink their placed files at any time, which advances the change time.
            let is_placed = content.blob.placed_file(offset..offset + entry.size_bytes()).is_some();
            let relevant = |now: Stamp| if is_placed { Stamp { changed: linked.changed, ..now } } else { now };
            // Another inode was put there by the earlier tree's own user.
            let has_changed = |now: Stamp| now.inode == linked.inode && relevant(now) != *linked;
            if base.stat(entry).is_some_and(|found| has_changed(Stamp::of(&found)))
                && !base.has_same_entry(entry, content.attributes, &content.blob, offset)
                && let Some(dir) = base.parent(entry)
            {
                let path = Path::new(OsStr::from_bytes(&entry.path));
                let is_linked = sharer.stat(entry).is_some_and(|found| found.st_ino == linked.inode);
                let restore = || {
                    // The file is truncated before it is rewritten.
                    content.blob.verify(offset..offset + entry.size_bytes())?;
                    let changed = base.open_file(entry).ok_or(io::ErrorKind::PermissionDenied)?;
                    // A full disk must not prevent the rest.
                    drop(save(&changed, &displaced.join(path)));
                    if let Some(new_dir) = sharer.parent(entry).filter(|_| is_linked) {
                        with_writable(new_dir, || separate(new_dir, entry, &changed))?;
                    }
                    rewrite(dir, entry, &changed, *linked, &content.blob, offset)
                };
                match restore() {
                    Ok(()) => restored.push(path.to_owned()),
                    Err(error) => drop(failure.get_or_insert(TreeError::io("restore", &earlier.join(path))(error))),
                }
            }
            Ok(())
        })?;
        failure.map_or(Ok(restored), Err)
    }
}

fn save(mut changed: &File, path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    io::copy(&mut changed, &mut File::create_new(path)?).map(drop)
}

/// Replaces a hard link to `changed` with a copy.
fn separate(dir: &File, entry: &Entry, mut changed: &File) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(dir, TEMP_NAME, flags, Mode::RUSR | Mode::WUSR)?);
    let found = fstat(changed)?;
    changed.rewind()?;
    io::copy(&mut changed, &mut file)?;
    finish(&file, Stamp::of(&found), Permissions::from_mode(found.st_mode))?;
    Ok(renameat(dir, TEMP_NAME, dir, entry.name())?)
}

fn rewrite(dir: &File, entry: &Entry, changed: &File, original: Stamp, blob: &Blob, offset: u64) -> io::Result<()> {
    let placed = blob.placed_file(offset..offset + entry.size_bytes());
    // The verified blob is this very file, so only its metadata has changed.
    if placed.is_some_and(|placed| placed.path().metadata().is_ok_and(|found| found.ino() == original.inode)) {
        return finish(changed, original, Permissions::from_mode(entry.mode));
    }
    changed.set_permissions(Permissions::from_mode(entry.mode | 0o200))?;
    let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(dir, entry.name(), flags, Mode::empty())?);
    copy(blob, offset, entry.size_bytes(), &file)?;
    finish(&file, original, Permissions::from_mode(entry.mode))
}

fn finish(file: &File, stamp: Stamp, permissions: Permissions) -> io::Result<()> {
    fchown(file, Some(stamp.owner.0), Some(stamp.owner.1))?;
    file.set_permissions(permissions)?;
    if let Some(modified) = stamp.modified {
        file.set_times(FileTimes::new().set_modified(modified))?;
    }
    file.sync_all()
}
