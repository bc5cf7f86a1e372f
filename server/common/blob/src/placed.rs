//! Large files that a blob stores one by one beside a deployment's releases, which link to them.
//!
//! Each blob has a directory of such files in the deployment's `.NAME.blobs`. One symlink in the data directory owns that
//! directory, and deleting the symlink deletes it. A service can edit a placed file through its release, so readers
//! verify the data.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use shared::wire::layout::PlacedFile;

/// Smaller files stay in a pack.
pub const MIN_BYTES: u64 = 8 << 20;
/// Ends the name of the directory that has a deployment's placed files.
pub const ROOT_SUFFIX: &str = ".blobs";
/// The name of the owning symlink in a layered blob, and its extension in a download.
pub const LINK_NAME: &str = "placed";
/// The sticky bit marks a file that no release has used, because no published file can have it.
const UNUSED_MODE: u32 = 0o1600;
const RECENT: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub struct Placed {
    dir: Arc<Path>,
    record: PlacedFile,
    /// Whether the running download has created the file, and may write to it.
    is_writable: bool,
    is_dirty: AtomicBool,
}

impl Placed {
    pub(crate) fn stored(dir: Arc<Path>, record: PlacedFile) -> Self {
        Self { dir, record, is_writable: false, is_dirty: AtomicBool::new(false) }
    }

    /// Treats a file of a release as placed, in its present state. Its data is unverified.
    pub fn in_release(path: &Path, entry: u64) -> Option<Self> {
        let found = path.symlink_metadata().ok().filter(Metadata::is_file)?;
        let name = path.file_name()?.to_str()?.to_owned();
        let record =
            PlacedFile { name, size_bytes: found.len(), entry, inode: found.ino(), modified: modified(&found) };
        Some(Self::stored(path.parent()?.into(), record))
    }

    /// Returns the name of a new file for the `entry` whose data is at `start` in the blob.
    pub fn name_for(start: u64, entry: u64) -> String {
        format!("{start}-{entry}")
    }

    /// Creates a sparse file.
    pub fn create(dir: &Arc<Path>, start: u64, entry: u64, size_bytes: u64) -> io::Result<Self> {
        let name = Self::name_for(start, entry);
        let file = OpenOptions::new().write(true).create_new(true).mode(UNUSED_MODE).open(dir.join(&name))?;
        file.set_len(size_bytes)?;
        Ok(Self::writable(dir, name, entry, &file.metadata()?))
    }

    /// Returns a file that an earlier run has created, with its start in the blob, unless it has other links.
    pub fn resume(dir: &Arc<Path>, name: &str) -> Option<(u64, Self)> {
        let (start, entry) = name.split_once('-')?;
        let found = dir.join(name).symlink_metadata().ok().filter(|it| it.is_file() && it.nlink() == 1)?;
        Some((start.parse().ok()?, Self::writable(dir, name.to_owned(), entry.parse().ok()?, &found)))
    }

    fn writable(dir: &Arc<Path>, name: String, entry: u64, found: &Metadata) -> Self {
        let record = PlacedFile { name, size_bytes: found.len(), entry, inode: found.ino(), modified: modified(found) };
        Self { dir: Arc::clone(dir), record, is_writable: true, is_dirty: AtomicBool::new(true) }
    }

    /// Links the file into the directory of another blob, which has its data at `start`.
    pub fn link_into(&self, dir: &Arc<Path>, start: u64) -> io::Result<Self> {
        let PlacedFile { entry, inode, .. } = self.record;
        let name = format!("{start}-{entry}-{inode}");
        match fs::hard_link(self.path(), dir.join(&name)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => Ok(Self::stored(Arc::clone(dir), PlacedFile { name, ..self.record.clone() })),
        }
    }

    /// Gives a file that has been written its final modification time.
    pub(crate) fn seal(&self, time: SystemTime) -> io::Result<Self> {
        let file = self.open_writable()?;
        file.set_modified(time)?;
        Ok(Self::writable(&self.dir, self.record.name.clone(), self.record.entry, &file.metadata()?))
    }

    pub fn record(&self) -> &PlacedFile {
        &self.record
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn path(&self) -> PathBuf {
        self.dir.join(&self.record.name)
    }

    pub fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Returns the file's present modification time.
    pub fn modified(&self) -> Option<SystemTime> {
        self.path().symlink_metadata().and_then(|found| found.modified()).ok()
    }

    /// Returns whether the download has only just verified the file.
    pub fn is_recent(&self) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        now.abs_diff(self.record.modified) < RECENT
    }

    /// Returns whether the file has been edited or deleted since it was sealed.
    pub fn has_changed(&self) -> bool {
        let is_intact =
            |found: Metadata| (found.len(), modified(&found)) == (self.record.size_bytes, self.record.modified);
        !self.is_writable && !self.path().symlink_metadata().is_ok_and(is_intact)
    }

    /// Returns whether the file is unchanged and in no release, so that one may set its owner and mode.
    pub fn is_available(&self) -> bool {
        let is_unused = |found: Metadata| found.nlink() == 1 || found.mode() & 0o7777 == UNUSED_MODE;
        !self.has_changed() && self.path().symlink_metadata().is_ok_and(is_unused)
    }

    /// A file that is gone or unreadable fails like one that was truncated.
    pub fn open(&self) -> io::Result<File> {
        self.open_for(OFlags::RDONLY).map_err(|error| match error {
            Errno::NOENT | Errno::ACCESS | Errno::NOTDIR | Errno::LOOP => {
                self.failed(io::ErrorKind::UnexpectedEof, error)
            }
            _ => self.failed(error.kind(), error),
        })
    }

    pub(crate) fn open_writable(&self) -> io::Result<File> {
        self.is_dirty.store(true, Ordering::Release);
        self.open_for(OFlags::WRONLY).map_err(|error| self.failed(error.kind(), error))
    }

    fn open_for(&self, access: OFlags) -> Result<File, Errno> {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::open(self.path(), flags, Mode::empty()).map(File::from)
    }

    fn failed(&self, kind: io::ErrorKind, error: Errno) -> io::Error {
        io::Error::new(kind, format!("failed to open {}: {error}", self.path().display()))
    }

    /// Syncs the file if it has been opened for writing since the last sync.
    pub fn sync(&self) -> io::Result<()> {
        if self.is_dirty.swap(false, Ordering::AcqRel) { self.open()?.sync_all() } else { Ok(()) }
    }
}

fn modified(found: &Metadata) -> Duration {
    found.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default()
}

/// Returns the directory that `link` owns, if it is such a symlink.
pub fn owned_dir(link: &Path) -> Option<Arc<Path>> {
    let dir = fs::read_link(link).ok()?;
    let root = dir.parent()?.file_name()?;
    root.as_encoded_bytes().ends_with(ROOT_SUFFIX.as_bytes()).then(|| dir.into())
}

/// Lists the names of the placed files in `dir`, and omits anything foreign.
pub fn names_in(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let names = fs::read_dir(dir).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| is_valid_name(name))
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    name.contains('-') && name.split('-').all(|part| part.parse::<u64>().is_ok())
}

/// Deletes a blob's directory as far as possible. Its disk may be absent, so a failure is no error.
pub fn remove_dir(dir: &Path) {
    for name in names_in(dir) {
        drop(fs::remove_file(dir.join(name)));
    }
    drop(fs::remove_dir(dir));
}
