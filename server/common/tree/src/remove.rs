//! Deletes a tree without following symlinks or entering mount points.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, chmodat, fchmod, fstat, openat, statat, unlinkat};
use rustix::io::Errno;
use shared::format::printable;

/// Deeper directories are left in place, because each level holds a file descriptor.
const MAX_DEPTH: usize = 256;

/// Deletes `path` if it exists, including read-only subdirectories. Follows no symlinks and leaves mount points alone.
///
/// # Errors
/// Deletes all that it can, and then returns the first error.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    remove_tree_except(path, |_path, _stat| false).map(drop)
}

/// Like [`remove_tree`], but leaves the regular files that `keeps` selects by their relative paths, and their directories.
/// Returns whether there are any.
pub fn remove_tree_except(path: &Path, keeps: impl FnMut(&Path, &Stat) -> bool) -> io::Result<bool> {
    let mut removal = Removal { root: path, relative: PathBuf::new(), keeps, kept: 0, first_error: None };
    removal.remove(CWD, path.as_os_str(), 0);
    removal.first_error.map_or(Ok(removal.kept > 0), Err)
}

/// Deletes the entry `name` of the directory `parent`, which is at `location`.
pub(crate) fn remove_at(parent: BorrowedFd<'_>, location: &Path, name: &OsStr) -> io::Result<()> {
    let mut removal = Removal {
        root: location,
        relative: name.into(),
        keeps: |_: &Path, _: &Stat| false,
        kept: 0,
        first_error: None,
    };
    removal.remove(parent, name, 0);
    removal.first_error.map_or(Ok(()), Err)
}

pub(crate) fn names_in<Names: FromIterator<OsString>>(dir: &File) -> Result<Names, Errno> {
    let names = Dir::read_from(dir)?.map(|entry| Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned()));
    names.filter(|name| !name.as_ref().is_ok_and(|name| name == "." || name == "..")).collect()
}

struct Removal<'a, F> {
    root: &'a Path,
    /// The entry that is being deleted.
    relative: PathBuf,
    keeps: F,
    /// Number of files that it has selected.
    kept: u64,
    first_error: Option<io::Error>,
}

impl<F: FnMut(&Path, &Stat) -> bool> Removal<'_, F> {
    fn remove(&mut self, parent: BorrowedFd<'_>, name: &OsStr, depth: usize) {
        let error = match self.try_remove(parent, name, depth) {
            Ok(()) | Err(Errno::NOENT) => return,
            Err(_) if self.first_error.is_some() => return,
            Err(error) => io::Error::from(error),
        };
        let path = self.root.iter().chain(&self.relative).collect::<PathBuf>();
        let path = printable(&path.to_string_lossy());
        let message = match error.kind() {
            io::ErrorKind::ResourceBusy => format!("{path} is a mount point"),
            _ => format!("{path}: {error}"),
        };
        self.first_error = Some(io::Error::new(error.kind(), message));
    }

    fn try_remove(&mut self, parent: BorrowedFd<'_>, name: &OsStr, depth: usize) -> Result<(), Errno> {
        let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::RegularFile && (self.keeps)(&self.relative, &stat) {
            self.kept += 1;
            return Ok(());
        }
        if kind != FileType::Directory {
            return unlinkat(parent, name, AtFlags::empty());
        }

        // For a mount point, `rmdir` reports EBUSY before it looks at the content. Device numbers would miss bind mounts.
        match unlinkat(parent, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTEMPTY | Errno::EXIST) if depth < MAX_DEPTH => {}
            result => return result,
        }
        let dir = open_for_removal(parent, name, &stat)?;
        let kept_before = self.kept;
        // Read all names first: some file systems skip entries of a directory that changes during the listing.
        for child in names_in::<Vec<_>>(&dir)? {
            self.relative.push(&child);
            self.remove(dir.as_fd(), &child, depth + 1);
            self.relative.pop();
        }
        if self.kept > kept_before { Ok(()) } else { unlinkat(parent, name, AtFlags::REMOVEDIR) }
    }
}

/// Opens the directory that `stat` describes, and makes it writable if possible.
fn open_for_removal(parent: BorrowedFd<'_>, name: &OsStr, stat: &Stat) -> Result<File, Errno> {
    let open = || openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
    let dir = match open() {
        // Root is never denied, so a race with a symlink swap can change only this user's own files.
        Err(Errno::ACCESS) => chmodat(parent, name, Mode::RWXU, AtFlags::empty()).and_then(|()| open())?,
        opened => opened?,
    };
    let opened = fstat(&dir)?;
    if (opened.st_dev, opened.st_ino) != (stat.st_dev, stat.st_ino) {
        return Err(Errno::BUSY);
    }
    let mode = Mode::from_raw_mode(stat.st_mode);
    if !mode.contains(Mode::RWXU) {
        // If another user owns the directory, deleting its entries reports that.
        let _denied = fchmod(&dir, mode | Mode::RWXU);
    }
    Ok(dir.into())
}
