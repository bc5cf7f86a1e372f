//! Copies and verifies files in one pass. Root accesses a data directory as its owner, and a backup as itself.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

use grapevine_base::private_file;
use grapevine_base::run_as::as_invoker;
use grapevine_blob::directory;
use grapevine_tree::bulk_sync;
use rustix::fs::{Mode, OFlags};
use shared::ids::ContentHash;
use shared::wire::backup::Checksum;

use crate::backup::error::{BackupError, Damage};

const BUFFER_BYTES: usize = 256 << 10;
/// Enough to overlap reading, hashing and writing, while leaving the server most of a large machine.
const THREADS: usize = 4;
static ZEROS: [u8; BUFFER_BYTES] = [0; BUFFER_BYTES];

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

/// A path, and whose permissions apply to it.
#[derive(Debug, Clone)]
pub(super) struct Location {
    pub(super) path: PathBuf,
    is_backup: bool,
}

impl Location {
    pub(super) fn in_data_dir(path: &Path) -> Self {
        Self { path: path.to_owned(), is_backup: false }
    }

    pub(super) fn in_backup(path: &Path) -> Self {
        Self { path: path.to_owned(), is_backup: true }
    }

    pub(super) fn join(&self, name: impl AsRef<Path>) -> Self {
        Self { path: self.path.join(name), ..*self }
    }

    /// Returns the entry of a blob in this directory, in the form in which it exists.
    pub(super) fn blob(&self, hash: ContentHash) -> Self {
        let found = self.access(|dir| Ok(directory::path(dir, hash)));
        Self { path: found.unwrap_or_else(|_| directory::plain_path(&self.path, hash)), ..*self }
    }

    pub(super) fn is_layered(&self) -> bool {
        directory::is_layered(&self.path)
    }

    pub(super) fn access<T>(&self, work: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        if self.is_backup { as_invoker(|| work(&self.path)) } else { work(&self.path) }
    }

    /// Creates an owner-only file and any missing directories. Replaces an existing entry without following it.
    pub(super) fn create(&self) -> Result<File, BackupError> {
        let open = |path: &Path| OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let create = |path: &Path| match (open(path), path.parent()) {
            (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
                private_file::create_dir(parent).and_then(|()| open(path))
            }
            (Err(error), _) if error.kind() == io::ErrorKind::AlreadyExists => {
                std::fs::remove_file(path).and_then(|()| open(path))
            }
            (opened, _) => opened,
        };
        self.access(create).map_err(BackupError::write(&self.path))
    }

    /// Hashes the file, passing each part and its offset to `consume`.
    fn read<E>(&self, consume: impl FnMut(&[u8], u64) -> Result<(), E>) -> Result<Result<Checksum, Damage>, E> {
        if self.is_layered() {
            return match self.access(|path| Ok(directory::open_path(path)?)) {
                Ok(blob) => self.hash(blob.reader(), consume),
                Err(error) => Ok(Err(self.damage(format!("unreadable: {error}")))),
            };
        }
        // A FIFO must not block the open.
        let open = |path: &Path| Ok(rustix::fs::open(path, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
        match self.access(open).map(File::from) {
            Ok(file) if file.metadata().is_ok_and(|found| found.is_file()) => self.hash(file, consume),
            Ok(_) => Ok(Err(self.damage("not a regular file"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Err(self.damage("missing"))),
            Err(error) => Ok(Err(self.damage(format!("unreadable: {error}")))),
        }
    }

    fn hash<E>(
        &self,
        mut file: impl Read,
        mut consume: impl FnMut(&[u8], u64) -> Result<(), E>,
    ) -> Result<Result<Checksum, Damage>, E> {
        let mut hasher = blake3::Hasher::new();
        BUFFER.with_borrow_mut(|buffer| {
            loop {
                let part = match file.read(buffer) {
                    Ok(0) => break,
                    Ok(count) => buffer.get(..count).unwrap_or_default(),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) => return Ok(Err(self.damage(format!("unreadable: {error}")))),
                };
                consume(part, hasher.count())?;
                hasher.update(part);
            }
            Ok(Ok(Checksum { size_bytes: hasher.count(), blake3: ContentHash(*hasher.finalize().as_bytes()) }))
        })
    }

    pub(super) fn checksum(&self) -> Result<Checksum, Damage> {
        self.read(|_part, _offset| Ok::<(), Damage>(())).flatten()
    }

    pub(super) fn verify(&self, expected: Checksum) -> Result<(), Damage> {
        self.compare(self.checksum()?, expected)
    }

    fn compare(&self, found: Checksum, expected: Checksum) -> Result<(), Damage> {
        if found.size_bytes != expected.size_bytes {
            return Err(self.damage(format!("has {} bytes instead of {}", found.size_bytes, expected.size_bytes)));
        }
        if found == expected { Ok(()) } else { Err(self.damage("does not match its checksum")) }
    }

    pub(super) fn damage(&self, problem: impl Into<String>) -> Damage {
        Damage { path: self.path.clone(), problem: problem.into() }
    }
}

/// Writes files into one directory tree and makes them durable.
#[derive(Debug)]
pub(super) struct Writer {
    root: Location,
    /// The root directory, if one call can sync its whole file system.
    bulk: Option<File>,
}

impl Writer {
    pub(super) fn new(root: &Location) -> Result<Self, BackupError> {
        // Opened before any write, because `syncfs` reports only later errors.
        let dir = root.access(|path| File::open(path)).map_err(BackupError::read(&root.path))?;
        Ok(Self { root: root.clone(), bulk: bulk_sync::is_supported(&dir).then_some(dir) })
    }

    /// Copies a file, leaving holes for runs of zeros. If the source is damaged, removes the copy.
    pub(super) fn copy(
        &self,
        source: &Location,
        target: &Location,
        expected: Option<Checksum>,
    ) -> Result<Result<Checksum, Damage>, BackupError> {
        let (file, failed) = (target.create()?, BackupError::write(&target.path));
        let mut ends_in_hole = false;
        let read = source.read(|part, offset| {
            ends_in_hole = part == ZEROS;
            if ends_in_hole { Ok(()) } else { file.write_all_at(part, offset) }
        });
        let compare = |found| expected.map_or(Ok(()), |expected| source.compare(found, expected)).map(|()| found);
        let copied = read.map_err(&failed)?.and_then(compare);
        match &copied {
            Ok(found) => {
                if ends_in_hole {
                    file.set_len(found.size_bytes).map_err(&failed)?;
                }
                if self.bulk.is_none() {
                    file.sync_all().map_err(&failed)?;
                }
            }
            Err(_) => target.access(|path| std::fs::remove_file(path)).map_err(&failed)?,
        }
        Ok(copied)
    }

    /// Syncs a file that [`Self::copy`] did not write, unless [`Self::finish`] will.
    pub(super) fn sync(&self, file: &Location) -> Result<(), BackupError> {
        let sync = |path: &Path| self.bulk.as_ref().map_or_else(|| File::open(path)?.sync_all(), |_| Ok(()));
        file.access(sync).map_err(BackupError::write(&file.path))
    }

    /// Makes everything in the tree durable.
    pub(super) fn finish(&self) -> Result<(), BackupError> {
        let synced = self.bulk.as_ref().map_or_else(|| self.root.access(sync_directories), bulk_sync::sync_file_system);
        synced.map_err(BackupError::write(&self.root.path))
    }
}

fn sync_directories(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != LOST_AND_FOUND {
            sync_directories(&entry.path())?;
        }
    }
    File::open(dir)?.sync_all()
}

/// The only entry of an empty mount point.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

/// Applies `work` to all items on several threads, and collects the results in any order. Stops at the first error.
pub(super) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<Option<R>, BackupError> + Sync,
) -> Result<Vec<R>, BackupError> {
    let next = AtomicUsize::new(0);
    let worker = || {
        let claimed = std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed)));
        let results = claimed.filter_map(|item| work(item).transpose()).collect::<Result<Vec<_>, _>>();
        results.inspect_err(|_| next.store(items.len(), Ordering::Relaxed))
    };
    thread::scope(|scope| {
        let threads = THREADS.min(thread::available_parallelism().map_or(1, usize::from));
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let joined =
            workers.into_iter().map(|worker| worker.join().unwrap_or_else(|cause| panic::resume_unwind(cause)));
        Ok(joined.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    })
}
