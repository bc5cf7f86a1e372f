//! Finds, opens, adds and removes the blobs of a directory.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::os;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, openat, renameat_with};
use rustix::io::Errno;
use shared::content::sharing::MIN_SHARED_BYTES;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::layout::Layout;

use crate::blob::Blob;
use crate::digest;
use crate::placed::{self, Placed};
use crate::sharing::copy_whole;

/// Ends the name of a layered blob's directory.
pub const LAYERED_SUFFIX: &str = ".layers";
/// A *small* blob has up to this size. It may be received into memory, and is never layered.
pub const MAX_SMALL_BYTES: u64 = 64 << 10;
const _: () = assert!(MAX_SMALL_BYTES < MIN_SHARED_BYTES && MAX_SMALL_BYTES < placed::MIN_BYTES);
pub const LAYOUT_FILE: &str = "layout";
/// The subdirectory for a peer's downloads.
pub const PARTIAL_DIR: &str = "partial";
/// Begins the name of a plain copy that is being written. A crash may leave one.
const FLATTENING_PREFIX: &str = "flattening-";
/// Above the size of a layout with an extent for each chunk of the largest blob.
const MAX_LAYOUT_BYTES: u64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("blob not found")]
    Missing,
    /// A special file, or a directory without a valid layout.
    #[error("the entry is not a blob")]
    NotABlob,
    /// A pack is missing or too short.
    #[error("blob has {found} bytes instead of {expected}")]
    Incomplete { found: u64, expected: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Io(error) => error,
            OpenError::Missing => Self::new(io::ErrorKind::NotFound, error),
            OpenError::NotABlob | OpenError::Incomplete { .. } => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

pub fn plain_path(dir: &Path, hash: ContentHash) -> PathBuf {
    dir.join(hash.to_string())
}

pub fn layered_path(dir: &Path, hash: ContentHash) -> PathBuf {
    dir.join(format!("{hash}{LAYERED_SUFFIX}"))
}

pub fn partial_path(dir: &Path, name: ManifestHash) -> PathBuf {
    dir.join(PARTIAL_DIR).join(name.to_string())
}

/// Returns the path of a layered blob whose intact chunks a peer reuses while it downloads the others.
pub fn damaged_path(dir: &Path, name: ManifestHash) -> PathBuf {
    partial_path(dir, name).with_extension("layers-damaged")
}

/// Moves a peer's layered blob to its [`damaged_path`].
pub fn submit_for_repair(dir: &Path, hash: ContentHash, name: ManifestHash) -> io::Result<()> {
    remove(&damaged_path(dir, name))?;
    fs::rename(layered_path(dir, hash), damaged_path(dir, name))
}

/// Returns the path of a blob in the form in which it exists, or else its plain path.
pub fn path(dir: &Path, hash: ContentHash) -> PathBuf {
    let plain = plain_path(dir, hash);
    if exists(&plain) { plain } else { Some(layered_path(dir, hash)).filter(|it| exists(it)).unwrap_or(plain) }
}

/// Returns the hash of the blob that a directory entry holds.
pub fn hash_in(name: &str) -> Option<ContentHash> {
    name.strip_suffix(LAYERED_SUFFIX).unwrap_or(name).parse().ok()
}

pub fn is_layered(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.contains(LAYERED_SUFFIX))
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

pub fn open(dir: &Path, hash: ContentHash) -> Result<Blob, OpenError> {
    open_with(dir, hash, open_layered)
}

/// Like [`open`], but accepts a pack that is too short. Reads of its missing part fail.
pub fn open_damaged(dir: &Path, hash: ContentHash) -> Result<Blob, OpenError> {
    open_with(dir, hash, |path| open_layers(path, true))
}

fn open_with(
    dir: &Path,
    hash: ContentHash,
    open_layered: fn(&Path) -> Result<Blob, OpenError>,
) -> Result<Blob, OpenError> {
    let attempt = || match open_file(CWD, &plain_path(dir, hash)) {
        Ok((file, len)) => Ok(Blob::new(Layout::whole(hash.to_string(), len), Arc::new(file), Vec::new())),
        Err(OpenError::Missing) => open_layered(&layered_path(dir, hash)),
        Err(error) => Err(error),
    };
    // Another copy may have replaced the blob between two steps.
    attempt().or_else(|_| attempt())
}

/// Opens the blob at any path, without following a symlink or hanging on a FIFO.
pub fn open_path(path: &Path) -> Result<Blob, OpenError> {
    if is_layered(path) { open_layered(path) } else { Ok(Blob::plain(open_file(CWD, path)?.0)?) }
}

fn open_entry(dir: impl AsFd, path: &Path, flags: OFlags) -> Result<File, OpenError> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match openat(dir, path, flags, Mode::empty()) {
        Ok(file) => Ok(file.into()),
        Err(Errno::NOENT) => Err(OpenError::Missing),
        // A symlink, a socket, or a file in place of a directory.
        Err(Errno::LOOP | Errno::NXIO) => Err(OpenError::NotABlob),
        Err(Errno::NOTDIR) if flags.contains(OFlags::DIRECTORY) => Err(OpenError::NotABlob),
        Err(error) => Err(io::Error::from(error).into()),
    }
}

fn open_file(dir: impl AsFd, path: &Path) -> Result<(File, u64), OpenError> {
    let file = open_entry(dir, path, OFlags::empty())?;
    let found = file.metadata()?;
    if found.is_file() { Ok((file, found.len())) } else { Err(OpenError::NotABlob) }
}

fn open_layered(path: &Path) -> Result<Blob, OpenError> {
    open_layers(path, false)
}

fn open_layers(path: &Path, may_be_short: bool) -> Result<Blob, OpenError> {
    let dir = open_entry(CWD, path, OFlags::DIRECTORY)?;
    let open = |name: &str| match open_file(&dir, Path::new(name)) {
        Err(OpenError::Missing | OpenError::NotABlob) => Ok(None),
        opened => opened.map(Some),
    };
    let mut bytes = Vec::new();
    open(LAYOUT_FILE)?.ok_or(OpenError::NotABlob)?.0.take(MAX_LAYOUT_BYTES).read_to_end(&mut bytes)?;
    let (layout, records) = Layout::decode(&bytes).ok_or(OpenError::NotABlob)?;
    let is_local = |name: &str| !name.is_empty() && name.bytes().all(|it| it.is_ascii_hexdigit());
    if !layout.packs().iter().all(|it| is_local(&it.name)) || !records.iter().all(|it| placed::is_valid_name(&it.name))
    {
        return Err(OpenError::NotABlob);
    }
    let packs: Vec<_> = layout.packs().iter().map(|pack| open(&pack.name)).collect::<Result<_, _>>()?;
    // A placed file that is missing or short only fails its own reads.
    let len = |pack: usize| packs.get(pack).map_or(u64::MAX, |opened| opened.as_ref().map_or(0, |(_, len)| *len));
    let found = layout.extents().iter().map(|it| it.len.min(len(it.pack).saturating_sub(it.offset))).sum();
    let expected = layout.size_bytes();
    if found < expected && !may_be_short {
        return Err(OpenError::Incomplete { found, expected });
    }
    let files: Option<Vec<_>> = packs.into_iter().map(|pack| Some(Arc::new(pack?.0))).collect();
    let mut files = files.ok_or(OpenError::NotABlob)?.into_iter();
    let own = files.next().ok_or(OpenError::NotABlob)?;
    let mut blob = Blob::new(layout, own, files.collect());
    if !records.is_empty() {
        let dir = placed::owned_dir(&path.join(placed::LINK_NAME)).ok_or(OpenError::NotABlob)?;
        for record in records {
            blob.add_placed(Arc::new(Placed::stored(Arc::clone(&dir), record)));
        }
    }
    Ok(blob)
}

/// Creates a hard link to an open file. Fails if the file was deleted.
pub fn link(file: &File, path: &Path) -> io::Result<()> {
    Ok(os::link(file, CWD, path)?)
}

/// Makes the empty directory `path` a durable copy of a layered blob, whose packs the caller has synced. For a blob with
/// placed files, the caller adds the symlink that owns them.
pub fn link_layers(blob: &Blob, path: &Path) -> io::Result<()> {
    blob.layout().packs().iter().zip(blob.packs()).try_for_each(|(pack, file)| link(file, &path.join(&pack.name)))?;
    let mut file = File::create_new(path.join(LAYOUT_FILE))?;
    let placed: Vec<_> = blob.placed().iter().map(|placed| placed.record().clone()).collect();
    file.write_all(&blob.layout().encode(&placed))?;
    file.sync_all()?;
    File::open(path)?.sync_all()
}

/// Renames the blob at `from` into `dir`, in place of any other copy. Durable once `dir` is synced. May leave an entry at
/// `from`, which the caller removes.
pub fn install(from: &Path, dir: &Path, hash: ContentHash, size_bytes: u64) -> io::Result<()> {
    let plain = plain_path(dir, hash);
    let layered = layered_path(dir, hash);
    let (target, other) = if is_layered(from) { (&layered, &plain) } else { (&plain, &layered) };
    if !is_layered(from) || !exists(target) {
        fs::rename(from, target)?;
    } else if renameat_with(CWD, from, CWD, target, RenameFlags::EXCHANGE).is_err() {
        // Without an atomic exchange, only a plain copy can replace a directory safely.
        return flatten_into(&open_layered(from)?, dir, hash);
    }
    if size_bytes > MAX_SMALL_BYTES && exists(other) {
        File::open(dir)?.sync_all()?;
        remove(other)?;
    }
    Ok(())
}

/// Returns a placed file of the blob at `path` that has been edited or deleted.
pub fn changed_file(path: &Path) -> Option<PathBuf> {
    Some(open_path(path).ok()?.changed_files().next()?.path())
}

/// Stores a plain copy of `blob` in `dir`, in place of a layered one.
pub fn flatten_into(blob: &Blob, dir: &Path, hash: ContentHash) -> io::Result<()> {
    let copy = tempfile::Builder::new().prefix(FLATTENING_PREFIX).tempfile_in(dir)?;
    copy.as_file().set_permissions(blob.metadata()?.permissions())?;
    copy_whole(blob, copy.as_file())?;
    copy.as_file().sync_all()?;
    // A file that was only touched still has its data.
    if let Some(changed) = blob.changed_files().next()
        && digest::hash(&Blob::plain(copy.reopen()?)?, &[])? != Some(hash)
    {
        return Err(io::Error::other(format!("{} has been modified", changed.path().display())));
    }
    // A blob that was deleted during the copy must not return.
    if exists(&path(dir, hash)) {
        install(copy.path(), dir, hash, blob.size_bytes())
    } else {
        Err(OpenError::Missing.into())
    }
}

/// Removes a file or a layered blob, if it exists, and the placed files that it owns.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = path.symlink_metadata().and_then(|found| {
        if found.is_symlink() {
            remove_owned_dir(path);
        }
        if found.is_dir() && is_layered(path) { remove_layers(path) } else { fs::remove_file(path) }
    });
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn remove_owned_dir(link: &Path) {
    if let Some(dir) = placed::owned_dir(link) {
        placed::remove_dir(&dir);
    }
}

/// A layered blob has only files. Any subdirectory is foreign, and may be a mount point, so it stays and causes an error.
fn remove_layers(path: &Path) -> io::Result<()> {
    remove_owned_dir(&path.join(placed::LINK_NAME));
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir(path)
}

/// Removes a blob in both forms.
pub fn remove_blob(dir: &Path, hash: ContentHash) -> io::Result<()> {
    remove(&layered_path(dir, hash))?;
    remove(&plain_path(dir, hash))
}

/// Removes what a crash during [`flatten_into`] has left. No such call may be running.
pub fn remove_unfinished(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(FLATTENING_PREFIX)) {
            // The next start tries again.
            drop(fs::remove_file(entry.path()));
        }
    }
}
