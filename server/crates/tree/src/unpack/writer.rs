//! Creates the entries of a new tree. Each directory stays private until its content is complete.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use grapevine_blob::Blob;
use grapevine_blob::placed::Placed;
use rustix::fs::{
    AtFlags, CWD, Gid, Mode, OFlags, Stat, Uid, chownat, ioctl_ficlone, linkat, mkdirat, openat, statat, symlinkat,
};
use rustix::io::Errno;
use shared::wire::deployment::Attributes;
use shared::wire::directory::Entry;

use crate::error::TreeError;
use crate::remove::{names_in, remove_at};
use crate::{bulk_sync, direct};

/// Up to this many entries are synced one by one. Beyond that, one `syncfs` is faster, although it also waits for other
/// programs' data.
const MAX_SINGLE_SYNCS: usize = 64;
/// Mode of the root directory if the archive has no entry for it.
const DEFAULT_ROOT_MODE: u32 = 0o755;

#[derive(Debug)]
pub(super) struct Writer<'a> {
    destination: &'a Path,
    attributes: Attributes,
    /// Number of entries that need a sync, as far as it is known.
    written: usize,
    syncs_singly: bool,
    root: OpenDir,
    /// The directories below the root, down to the current entry's parent.
    open: Vec<OpenDir>,
}

#[derive(Debug)]
struct OpenDir {
    handle: File,
    mode: u32,
    location: PathBuf,
    /// The names from a skeleton that no entry has had so far.
    leftovers: BTreeSet<OsString>,
}

impl OpenDir {
    fn new(handle: File, mode: u32, location: PathBuf) -> Self {
        Self { handle, mode, location, leftovers: BTreeSet::new() }
    }

    fn list(&mut self) -> Result<(), TreeError> {
        self.leftovers = names_in(&self.handle).map_err(TreeError::io("read", &self.location))?;
        Ok(())
    }

    fn remove(&self, name: &OsStr) -> Result<(), TreeError> {
        remove_at(self.handle.as_fd(), &self.location, name).map_err(TreeError::io("clear", &self.location))
    }
}

impl<'a> Writer<'a> {
    /// `written` is the number of entries that will not be hard links.
    pub(super) fn open(destination: &'a Path, attributes: Attributes, written: usize) -> Result<Self, TreeError> {
        let handle = File::open(destination).map_err(TreeError::io("open", destination))?;
        let syncs_singly = written <= MAX_SINGLE_SYNCS || !bulk_sync::is_supported(&handle);
        let root = OpenDir::new(handle, DEFAULT_ROOT_MODE, destination.to_owned());
        Ok(Self { destination, attributes, written, syncs_singly, root, open: Vec::new() })
    }

    /// Takes over the entries that the destination has, and deletes those that the new tree lacks.
    pub(super) fn over_skeleton(mut self) -> Result<Self, TreeError> {
        self.root.list().map(|()| self)
    }

    /// For a tree that is never finished.
    pub(super) fn without_syncs(self) -> Self {
        Self { syncs_singly: false, ..self }
    }

    /// Returns whether the skeleton has something at the path of `entry`, which the caller must then keep or remove.
    pub(super) fn take_leftover(&mut self, entry: &Entry) -> bool {
        self.open.last_mut().unwrap_or(&mut self.root).leftovers.remove(OsStr::from_bytes(entry.name()))
    }

    /// Completes the directories that are not ancestors of an entry at `depth`.
    pub(super) fn leave_until(&mut self, depth: usize) -> Result<(), TreeError> {
        while self.open.len() >= depth
            && let Some(dir) = self.open.pop()
        {
            self.complete_dir(&dir)?;
        }
        Ok(())
    }

    pub(super) fn directory(&mut self, entry: &Entry) -> Result<(), TreeError> {
        if entry.path.is_empty() {
            self.root.mode = entry.mode;
            return Ok(());
        }
        let location = self.locate(entry);
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let open = |parent: &File| openat(parent, entry.name(), flags, Mode::empty()).map(File::from);
        if self.take_leftover(entry) {
            if let Ok(handle) = open(self.parent()) {
                let mut dir = OpenDir::new(handle, entry.mode, location);
                return dir.list().map(|()| self.open.push(dir));
            }
            self.remove(entry)?;
        }
        let created = mkdirat(self.parent(), entry.name(), Mode::RWXU).and_then(|()| open(self.parent()));
        let handle = created.map_err(TreeError::io("create", &location))?;
        self.open.push(OpenDir::new(handle, entry.mode, location));
        Ok(())
    }

    pub(super) fn symlink(&self, entry: &Entry, target: &[u8]) -> Result<(), TreeError> {
        let location = self.locate(entry);
        symlinkat(target, self.parent(), entry.name()).map_err(TreeError::io("create", &location))?;
        let uid = self.attributes.uid.map(Uid::from_raw);
        let gid = self.attributes.gid.map(Gid::from_raw);
        if uid.is_some() || gid.is_some() {
            chownat(self.parent(), entry.name(), uid, gid, AtFlags::SYMLINK_NOFOLLOW)
                .map_err(TreeError::io("set the owner of", &location))?;
        }
        Ok(())
    }

    /// Returns whether the link was created. Some file systems have no hard links.
    pub(super) fn hard_link(&self, entry: &Entry, original_dir: &File) -> bool {
        linkat(original_dir, entry.name(), self.parent(), entry.name(), AtFlags::empty()).is_ok()
    }

    pub(super) fn stat(&self, entry: &Entry) -> Result<Stat, TreeError> {
        let found = statat(self.parent(), entry.name(), AtFlags::SYMLINK_NOFOLLOW);
        found.map_err(|error| TreeError::io("inspect", &self.locate(entry))(error))
    }

    pub(super) fn remove(&self, entry: &Entry) -> Result<(), TreeError> {
        self.open.last().unwrap_or(&self.root).remove(OsStr::from_bytes(entry.name()))
    }

    /// Shares the blocks of `original` and keeps its modification time. Returns `false` if the file system cannot.
    pub(super) fn clone_file(&mut self, entry: &Entry, original: &File) -> Result<bool, TreeError> {
        let location = self.locate(entry);
        let file = self.create(entry, &location)?;
        if ioctl_ficlone(&file, original).is_err() {
            return self.remove(entry).map(|()| false);
        }
        self.complete_like(entry, &file, original).map(|()| true)
    }

    pub(super) fn empty_file(&mut self, entry: &Entry, original: &File) -> Result<(), TreeError> {
        let file = self.create(entry, &self.locate(entry))?;
        self.complete_like(entry, &file, original)
    }

    fn complete_like(&mut self, entry: &Entry, file: &File, original: &File) -> Result<(), TreeError> {
        let location = self.locate(entry);
        let modified = original.metadata().and_then(|found| found.modified());
        modified.and_then(|time| file.set_modified(time)).map_err(TreeError::io("set the time of", &location))?;
        self.written += 1;
        if self.written == MAX_SINGLE_SYNCS + 1 {
            self.syncs_singly = !bulk_sync::is_supported(&self.root.handle);
        }
        self.complete(file, entry.mode, &location)
    }

    pub(super) fn copy_file(&self, entry: &Entry, blob: &Blob, offset: u64) -> Result<File, TreeError> {
        let location = self.locate(entry);
        let file = self.create(entry, &location)?;
        copy(blob, offset, entry.size_bytes(), &file).map_err(TreeError::io("write", &location))?;
        Ok(file)
    }

    /// Makes the entry a clone of `placed`, or else a hard link to it. Returns `false` if it must be copied instead.
    pub(super) fn adopt(&self, entry: &Entry, placed: &Placed, replaced: Option<u64>) -> Result<bool, TreeError> {
        let location = self.locate(entry);
        let Ok(original) = placed.open() else { return Ok(false) };
        let clone = self.create(entry, &location)?;
        if ioctl_ficlone(&clone, &original).is_ok() {
            return self.complete_new(entry, &clone, replaced).map(|()| true);
        }
        self.remove(entry)?;
        if linkat(CWD, placed.path(), self.parent(), entry.name(), AtFlags::empty()).is_err() {
            return Ok(false);
        }
        self.complete(&original, entry.mode, &location).map(|()| true)
    }

    /// `replaced` is the modification time of the file's predecessor, in Unix seconds.
    pub(super) fn complete_new(&self, entry: &Entry, file: &File, replaced: Option<u64>) -> Result<(), TreeError> {
        let location = self.locate(entry);
        // Web servers and interpreters compare whole seconds to detect a change.
        let earliest = replaced.and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds + 1)));
        // The kernel's file times advance in ticks. With the exact time, even a write in the same tick changes the stamp.
        let now = SystemTime::now();
        let modified = earliest.map_or(now, |earliest| earliest.max(now));
        file.set_modified(modified).map_err(TreeError::io("set the modification time of", &location))?;
        self.complete(file, entry.mode, &location)
    }

    pub(super) fn finish(mut self) -> Result<(), TreeError> {
        self.leave_until(0)?;
        self.complete_dir(&self.root)?;
        if !self.syncs_singly {
            match bulk_sync::sync_file_system(&self.root.handle) {
                // A sandbox may lack or forbid the call.
                Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOSYS | Errno::PERM)) => {
                    rustix::fs::sync();
                }
                synced => synced.map_err(TreeError::io("sync", self.destination))?,
            }
        }
        Ok(())
    }

    fn create(&self, entry: &Entry, location: &Path) -> Result<File, TreeError> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let created = openat(self.parent(), entry.name(), flags, Mode::RUSR | Mode::WUSR);
        Ok(created.map_err(TreeError::io("create", location))?.into())
    }

    fn complete_dir(&self, dir: &OpenDir) -> Result<(), TreeError> {
        dir.leftovers.iter().try_for_each(|name| dir.remove(name))?;
        self.complete(&dir.handle, dir.mode, &dir.location)
    }

    fn complete(&self, handle: &File, mode: u32, location: &Path) -> Result<(), TreeError> {
        let Attributes { uid, gid, .. } = self.attributes;
        if uid.is_some() || gid.is_some() {
            fchown(handle, uid, gid).map_err(TreeError::io("set the owner of", location))?;
        }
        handle.set_permissions(Permissions::from_mode(mode)).map_err(TreeError::io("set the mode of", location))?;
        match self.syncs_singly.then(|| handle.sync_all()) {
            // Some file systems cannot sync directories.
            Some(Err(error)) if error.kind() != io::ErrorKind::InvalidInput => {
                Err(TreeError::io("sync", location)(error))
            }
            _ => Ok(()),
        }
    }

    fn parent(&self) -> &File {
        &self.open.last().unwrap_or(&self.root).handle
    }

    fn locate(&self, entry: &Entry) -> PathBuf {
        self.destination.join(OsStr::from_bytes(&entry.path))
    }
}

/// Copies a range of `blob` into the empty `file`. File systems with reflinks share the blocks of a whole blob.
pub(super) fn copy(blob: &Blob, offset: u64, size_bytes: u64, file: &File) -> io::Result<()> {
    if size_bytes == blob.size_bytes() && blob.as_plain().is_some_and(|whole| ioctl_ficlone(file, whole).is_ok()) {
        return blob.verify(0..size_bytes);
    }
    direct::write(size_bytes, file, |buffer, at| blob.read_exact_at(buffer, offset + at))
}
