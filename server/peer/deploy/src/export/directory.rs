//! Observes the export directory and applies planned actions to it. All functions block.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cap_std::fs::{Dir, Metadata, MetadataExt as _, OpenOptions, OpenOptionsExt as _};
use grapevine_base::free_space::{Demand, Reservation, reserve};
use grapevine_base::os;
use grapevine_blob::Blob;
use grapevine_tree::attributes;
use grapevine_tree::{direct, sparse};
use rustix::fs::{Dev, Mode, RawMode, fchmod, fstat};
use rustix::process::geteuid;
use tracing::warn;

use crate::export::atomic_replace::{self, MINE, TEMP_NAME, clean_up_displaced, hash_at, hash_of};
use crate::export::names::ExportPath;
use crate::export::plan::{Action, Found, Observed};
use crate::export::state::{FileCopy, Recorded};
use crate::root::Root;
use crate::stored_blob;

mod bulk;

const LINK_MODE: RawMode = 0o444;
/// A smaller file is read once and written once, which takes a quarter of the system calls of a copy in the kernel.
const MIN_CLONED_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct ExportDir {
    pub(super) root: Root,
    options: WriteOptions,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteOptions {
    pub(super) keep_free_bytes: Option<u64>,
    pub(super) uses_links: bool,
}

impl ExportDir {
    /// Opens the directory and deletes the partial copies that a crash has left.
    pub(super) fn open(path: &Path, options: WriteOptions) -> io::Result<Self> {
        let root = Root::open(path)?;
        for owner in root.dir.entries()?.flatten() {
            drop(root.dir.remove_file(Path::new(&owner.file_name()).join(TEMP_NAME)));
        }
        Ok(Self { root, options })
    }

    /// Returns the directory that is now at the path, if it is a different one.
    pub(super) fn successor(&self) -> io::Result<Option<Self>> {
        (!self.root.is_current()).then(|| Self::open(&self.root.path, self.options)).transpose()
    }

    /// Returns a function that gives the fingerprint of a path. It opens an owner's directory once for a run of its files.
    pub(super) fn fingerprints(&self) -> impl FnMut(&ExportPath) -> Option<String> {
        let mut open: Option<(String, Option<Dir>)> = None;
        move |path| {
            open.take_if(|(owner, _)| *owner != path.owner);
            let (_, dir) = open.get_or_insert_with(|| (path.owner.clone(), self.root.dir.open_dir(&path.owner).ok()));
            dir.as_ref()?.symlink_metadata(&path.name).ok().as_ref().map(fingerprint)
        }
    }

    /// Inspects a file's recorded paths and `target`. Reads content only where the fingerprint has changed.
    pub(super) fn observe(&self, recorded: &Recorded, target: Option<&ExportPath>) -> io::Result<Observed> {
        let mut observed = Observed::new();
        let verified = recorded.record.as_ref().and_then(|record| record.fingerprint.as_ref());
        let mut fingerprint_of = self.fingerprints();
        for path in recorded.paths().chain(target) {
            if observed.contains_key(path) {
                continue;
            }
            let Some(fingerprint) = fingerprint_of(path) else { continue };
            let content = match recorded.copy() {
                Some(copy) if copy.path == *path && verified == Some(&fingerprint) => Some(copy.content.clone()),
                _ => hash_at(&self.root.dir, &path.to_string()).map_err(|error| self.locate(path, &error))?,
            };
            observed.insert(path.clone(), Found { content, fingerprint });
        }
        Ok(observed)
    }

    /// Applies `actions` durably, deleting only files whose hash is in `ours`. Returns the fingerprint of the file
    /// written, if any. Other users cannot read a new file that `is_private`.
    pub(super) fn apply(
        &self,
        actions: &[Action],
        ours: &[String],
        blobs: &[Arc<Path>],
        is_private: bool,
    ) -> io::Result<Option<String>> {
        let mut written = None;
        for action in actions {
            let (path, result) = match action {
                Action::Write { copy, like } => (
                    &copy.path,
                    self.write(copy, like.as_ref(), ours, blobs, is_private).map(|new| written = Some(new)),
                ),
                Action::Move { from, to } => (to, self.rename(from, to, ours)),
                Action::Remove(path) => {
                    (path, self.in_parent(path, |dir| atomic_replace::remove_or_preserve(dir, &path.name, ours)))
                }
                Action::Tidy(path) => (path, self.in_parent(path, |dir| clean_up_displaced(dir, &path.name, ours))),
            };
            result.map_err(|error| self.locate(path, &error))?;
        }
        for action in actions {
            if let Action::Move { from: path, .. } | Action::Remove(path) | Action::Tidy(path) = action {
                // Fails harmlessly if the directory is not empty.
                drop(self.root.dir.remove_dir(&path.owner));
            }
        }
        Ok(written)
    }

    fn write(
        &self,
        copy: &FileCopy,
        like: Option<&ExportPath>,
        ours: &[String],
        blobs: &[Arc<Path>],
        is_private: bool,
    ) -> io::Result<String> {
        let (dir, name) = (self.make_dir(&copy.path.owner)?, &copy.path.name);
        let written = self.stage(&dir, copy, like.unwrap_or(&copy.path), blobs, is_private).and_then(|staged| {
            atomic_replace::replace(&dir, name, ours)?;
            sync(&dir).map(|()| staged)
        });
        if written.is_err() {
            // The retry repeats any clean-up that fails here.
            drop(dir.remove_file(TEMP_NAME));
            drop(clean_up_displaced(&dir, name, ours));
        }
        written
    }

    /// Writes a verified copy to [`TEMP_NAME`] with the attributes of `like`, and returns its fingerprint.
    fn stage(
        &self,
        dir: &Dir,
        copy: &FileCopy,
        like: &ExportPath,
        blobs: &[Arc<Path>],
        is_private: bool,
    ) -> io::Result<String> {
        drop(dir.remove_file(TEMP_NAME));
        // Every user can read a linked blob, and some file systems have no hard links.
        if !is_private
            && let Some(blob) = self.linkable_blob(dir, &copy.content, blobs)?
            && link_as_temp(&blob, dir).is_ok()
        {
            blob.sync_all()?;
            return Ok(fingerprint(&dir.symlink_metadata(TEMP_NAME)?));
        }
        let blob = stored_blob::open_any(blobs, &copy.content)?;
        let _space = self.reserve(&copy.path.owner, blob.size_bytes())?;
        let has_model = self.root.dir.symlink_metadata(like.to_string()).is_ok_and(|found| found.is_file());
        // The content stays private until it has the old file's permissions.
        let new_mode = if is_private { 0o660 } else { 0o666 };
        let mode = if has_model { 0o600 } else { new_mode };
        let file =
            dir.open_with(TEMP_NAME, OpenOptions::new().read(true).write(true).create_new(true).mode(mode))?.into_std();
        copy_verified(&blob, &file, &copy.content, blobs)?;
        if has_model {
            let remedy = "run the peer as a user who may set it, or delete the exported file";
            attributes::copy(&self.root.dir.open(like.to_string())?.into_std(), &file, remedy)?;
        }
        file.sync_all()?;
        Ok(fingerprint(&dir.symlink_metadata(TEMP_NAME)?))
    }

    fn reserve(&self, owner: &str, size_bytes: u64) -> io::Result<Reservation> {
        let demand = Demand { size_bytes, keep_free_bytes: self.options.keep_free_bytes, ..Demand::default() };
        reserve(&self.root.path.join(owner), demand)
    }

    /// Returns the verified, read-only blob if it should be linked into `dir` rather than copied.
    fn linkable_blob(&self, dir: &Dir, content: &str, blobs: &[Arc<Path>]) -> io::Result<Option<File>> {
        if !self.options.uses_links || mount_of(File::open(stored_blob::find(blobs, content)?.0)?)? != mount_of(dir)? {
            return Ok(None);
        }
        let blob = File::open(stored_blob::verified_file(blobs, content)?)?;
        // Someone may have changed the owner or mode of another export of this content.
        let found = fstat(&blob)?;
        let is_untouched =
            found.st_uid == geteuid().as_raw() && (found.st_nlink == 1 || found.st_mode & 0o777 == LINK_MODE);
        Ok((is_untouched && fchmod(&blob, Mode::from_raw_mode(LINK_MODE)).is_ok()).then_some(blob))
    }

    fn rename(&self, from: &ExportPath, to: &ExportPath, ours: &[String]) -> io::Result<()> {
        let dir = self.make_dir(&to.owner)?;
        self.in_parent(from, |source| atomic_replace::rename(source, &from.name, &dir, &to.name, ours))?;
        sync(&dir)
    }

    /// Changes and syncs the directory that contains `path`, if it exists.
    fn in_parent(&self, path: &ExportPath, change: impl FnOnce(&Dir) -> io::Result<()>) -> io::Result<()> {
        match self.root.dir.open_dir(&path.owner) {
            Ok(dir) => change(&dir).and_then(|()| sync(&dir)),
            Err(error) if error.kind() == io::ErrorKind::NotFound || self.is_obstructed(&path.owner) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether `name` exists but does not lead to a directory inside the root.
    fn is_obstructed(&self, name: &str) -> bool {
        self.root.dir.symlink_metadata(name).is_ok_and(|found| !found.is_dir()) && !self.root.dir.is_dir(name)
    }

    /// Opens or creates a subdirectory. Anything else of that name is preserved as `NAME.mine`.
    fn make_dir(&self, name: &str) -> io::Result<Dir> {
        let root = &self.root.dir;
        if self.is_obstructed(name) {
            warn!("[Export] {name} is not a directory; renaming it to {name}{MINE}");
            atomic_replace::remove_or_preserve(root, name, &[])?;
        }
        if !root.exists(name) {
            root.create_dir_all(name)?;
            sync(root)?;
        }
        root.open_dir(name)
    }

    pub(super) fn full_path(&self, path: &ExportPath) -> PathBuf {
        self.root.path.join(&path.owner).join(&path.name)
    }

    fn locate(&self, path: &ExportPath, error: &io::Error) -> io::Error {
        // FAT and SMB drivers report a forbidden character with misleading error codes.
        let is_rejected = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput)
            && path.name.contains([':', '?', '*', '"', '<', '>', '|']);
        let hint = if is_rejected { "; if the file system forbids this name, rename the file" } else { "" };
        io::Error::new(error.kind(), format!("{}: {error}{hint}", self.full_path(path).display()))
    }
}

/// Identifies a directory's device and, from Linux 5.8, its mount. Links cannot cross bind mounts either.
fn mount_of(dir: impl AsFd) -> io::Result<(Dev, Option<u64>)> {
    Ok((fstat(&dir)?.st_dev, os::mount_id(dir).ok()))
}

fn link_as_temp(file: &File, dir: &Dir) -> io::Result<()> {
    Ok(os::link(file, dir, Path::new(TEMP_NAME))?)
}

fn copy_verified(blob: &Blob, mut target: &File, content: &str, blobs: &[Arc<Path>]) -> io::Result<()> {
    let len = blob.size_bytes();
    let mut hasher = blake3::Hasher::new();
    let copied = match blob.as_plain() {
        Some(file) if (MIN_CLONED_BYTES..direct::MIN_BYTES).contains(&len) => {
            sparse::copy(file, 0..len, target)?;
            target.rewind()?;
            hash_of(target)?
        }
        Some(file) if len >= direct::MIN_BYTES => {
            direct::copy(file, len, target, Some(&mut hasher)).map(|()| hasher.finalize().to_string())?
        }
        Some(_) | None => {
            let read = |buffer: &mut [u8], at| blob.read_exact_at(buffer, at).map(|()| _ = hasher.update(buffer));
            match direct::write(len, target, read) {
                // A release has truncated a placed file, which the verification below finds.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                written => written?,
            }
            hasher.finalize().to_string()
        }
    };
    // The blob may have been corrupted since it was downloaded.
    if copied != content {
        stored_blob::verify(blobs, content)?;
        return Err(io::Error::other("the copy failed verification"));
    }
    Ok(())
}

/// Summarises the `stat` fields that an edit changes, but a rename or `chmod` does not.
fn fingerprint(found: &Metadata) -> String {
    format!("{}:{}:{}.{}", found.ino(), found.len(), found.mtime(), found.mtime_nsec())
}

fn sync(dir: &Dir) -> io::Result<()> {
    match dir.open(".")?.sync_all() {
        // Some file systems cannot sync directories.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}
