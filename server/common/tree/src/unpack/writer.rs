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

use grapevine_base::os;
use grapevine_blob::Blob;
use rustix::fs::{
    AtFlags, CWD, Gid, Mode, OFlags, Stat, Uid, chownat, linkat, mkdirat, openat, renameat, statat, symlinkat,
};
use rustix::io::Errno;
use shared::content::tree_index::Listed;
use shared::wire::deployment::Attributes;
use shared::wire::directory::{DirectoryError, Entry};

use crate::error::TreeError;
use crate::remove::{names_in, remove_at};
use crate::unpack::content::{Content, Reuse};
use crate::unpack::stamp;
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

    /// Like [`Self::leave_until`], for a tree that a later writer finishes. Its directories stay private.
    pub(super) fn leave_unfinished(&mut self, entry: &Entry) {
        self.open.truncate(entry.depth().saturating_sub(1));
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

    /// Returns whether `file` has got the name of `entry`.
    pub(super) fn link_unnamed(&self, entry: &Entry, file: &File) -> bool {
        os::link(file, self.parent(), Path::new(OsStr::from_bytes(entry.name()))).is_ok()
    }

    pub(super) fn stat(&self, entry: &Entry) -> Result<Stat, TreeError> {
        let found = statat(self.parent(), entry.name(), AtFlags::SYMLINK_NOFOLLOW);
        found.map_err(|error| TreeError::io("inspect", &self.locate(entry))(error))
    }

    pub(super) fn remove(&self, entry: &Entry) -> Result<(), TreeError> {
        self.open.last().unwrap_or(&self.root).remove(OsStr::from_bytes(entry.name()))
    }

    /// Moves the entry here from another directory. Returns whether that has worked.
    pub(super) fn take(&self, entry: &Entry, former_dir: &File) -> bool {
        renameat(former_dir, entry.name(), self.parent(), entry.name()).is_ok()
    }

    /// Returns whether provably no process has the file open or mapped.
    pub(super) fn is_closed(&self, entry: &Entry) -> bool {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let opened = openat(self.parent(), entry.name(), flags, Mode::empty());
        opened.is_ok_and(|file| grapevine_lease::is_only_handle(&File::from(file)))
    }

    /// Completes a file that has the content of `original`, whose modification time it gets.
    pub(super) fn complete_like(&mut self, entry: &Entry, file: &File, original: &Stat) -> Result<(), TreeError> {
        let location = self.locate(entry);
        let modified = stamp::modified(original).unwrap_or(UNIX_EPOCH);
        file.set_modified(modified).map_err(TreeError::io("set the time of", &location))?;
        self.written += 1;
        if self.written == MAX_SINGLE_SYNCS + 1 {
            self.syncs_singly = !bulk_sync::is_supported(&self.root.handle);
        }
        self.complete(file, entry.mode, &location)
    }

    /// Fills the empty `file` of `entry`. File systems with reflinks share the blocks of a whole blob.
    pub(super) fn copy(&self, entry: &Entry, blob: &Blob, offset: u64, file: &File) -> Result<(), TreeError> {
        let size_bytes = entry.size_bytes();
        let whole = if size_bytes == blob.size_bytes() { blob.as_plain() } else { None };
        let copied = if whole.is_some_and(|whole| os::clone_into(file, whole).is_ok()) {
            blob.verify(0..size_bytes)
        } else {
            direct::write(size_bytes, file, |buffer, at| blob.read_exact_at(buffer, offset + at))
        };
        copied.map_err(TreeError::io("write", &self.locate(entry)))
    }

    /// Creates a file from the blob, or from its placed file. `replaced` is as for [`Self::complete_new`].
    pub(super) fn new_file(
        &self,
        listed: &Listed,
        content: &Content,
        replaced: Option<u64>,
        reuse: Reuse,
    ) -> Result<(), TreeError> {
        let entry = &listed.entry;
        let placed = content.available_file(listed, || replaced).and_then(|it| Some((it, it.open().ok()?)));
        if let Some((placed, original)) = &placed {
            if !placed.is_recent() {
                content.blob.verify(listed.offset..listed.offset + entry.size_bytes()).map_err(DirectoryError::Io)?;
            }
            if reuse == Reuse::Link && linkat(CWD, placed.path(), self.parent(), entry.name(), AtFlags::empty()).is_ok()
            {
                return self.complete(original, entry.mode, &self.locate(entry));
            }
        }
        let file = self.create(entry)?;
        if placed.is_none_or(|(_, original)| os::clone_into(&file, &original).is_err()) {
            self.copy(entry, &content.blob, listed.offset, &file)?;
        }
        self.complete_new(entry, &file, replaced)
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
        self.sync_rest()
    }

    /// Syncs the files that were too many to sync one by one.
    pub(super) fn sync_rest(&self) -> Result<(), TreeError> {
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

    pub(super) fn create(&self, entry: &Entry) -> Result<File, TreeError> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let created = openat(self.parent(), entry.name(), flags, Mode::RUSR | Mode::WUSR);
        Ok(created.map_err(|error| TreeError::io("create", &self.locate(entry))(error))?.into())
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
