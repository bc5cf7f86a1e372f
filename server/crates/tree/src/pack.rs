//! Streams a file as it is, or a directory as an archive, and detects changes while it does so.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use shared::wire::directory::{self, DirectoryError, Entry, Kind, Rules, TRAILER};

use crate::error::TreeError;
use crate::exclude::Exclude;

const BUFFER_BYTES: usize = 128 * 1024;

/// A file or directory in the state in which it was scanned.
#[derive(Debug, Clone)]
pub struct Source {
    path: PathBuf,
    excludes: Vec<Exclude>,
    summary: Summary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Summary {
    /// `None` for a single file.
    entries: Option<u64>,
    size_bytes: u64,
    /// A hash of every entry's header and [`stamp`].
    state: blake3::Hash,
}

impl Source {
    /// Checks that a regular file or a directory can be published, without reading file content. Follows a symlink at
    /// `path` itself, once, so that a symlink swap cannot mix two trees.
    ///
    /// # Errors
    /// Fails if an entry is unreadable, unsafe or beyond a limit.
    pub fn scan(path: &Path, excludes: Vec<Exclude>) -> Result<Self, TreeError> {
        let path = path.canonicalize().map_err(TreeError::io("read", path))?;
        let summary = traverse(&path, &excludes, None, u64::MAX)?;
        Ok(Self { path, excludes, summary })
    }

    /// Returns the number of bytes that [`Self::write`] writes.
    pub fn size_bytes(&self) -> u64 {
        self.summary.size_bytes
    }

    /// Returns the number of entries of a directory, or `None` for a file.
    pub fn entries(&self) -> Option<u64> {
        self.summary.entries
    }

    /// Whether the content is a directory archive, which may also come from a file that holds one.
    pub fn is_directory(&self) -> bool {
        let is_archive = || File::open(&self.path).and_then(|mut file| directory::is_directory(&mut file));
        self.summary.entries.is_some() || is_archive().unwrap_or_default()
    }

    /// Writes the content, and never more than [`Self::size_bytes`]. After an error, the caller must discard the output
    /// even if it has that size.
    ///
    /// # Errors
    /// Fails if reading or writing fails, or if anything has changed since the scan.
    pub fn write(&self, out: &mut dyn Write) -> Result<(), TreeError> {
        // The second pass finds changes to the entries that the first had already written.
        for out in [Some(out), None] {
            if traverse(&self.path, &self.excludes, out, self.summary.size_bytes)? != self.summary {
                return Err(TreeError::Changed(self.path.clone()));
            }
        }
        Ok(())
    }
}

/// Summarises `root` and, given `out`, writes it. Content beyond `max_bytes` counts as a change.
fn traverse(
    root: &Path,
    excludes: &[Exclude],
    out: Option<&mut dyn Write>,
    max_bytes: u64,
) -> Result<Summary, TreeError> {
    let found = fs::symlink_metadata(root).map_err(TreeError::io("read", root))?;
    let (rules, state, buffer) = (Rules::default(), blake3::Hasher::new(), vec![0; BUFFER_BYTES]);
    let mut walk = Walk { root, excludes, out, rules, state, size_bytes: 0, max_bytes, buffer };
    if found.is_dir() {
        walk.emit(&directory::preamble())?;
        walk.entry(root, Vec::new(), &found)?;
        walk.emit(&TRAILER)?;
    } else {
        walk.content(root, &found)?;
    }
    let entries = found.is_dir().then(|| walk.rules.entries());
    Ok(Summary { entries, size_bytes: walk.size_bytes, state: walk.state.finalize() })
}

struct Walk<'a, 'w> {
    root: &'a Path,
    excludes: &'a [Exclude],
    out: Option<&'w mut dyn Write>,
    rules: Rules,
    state: blake3::Hasher,
    size_bytes: u64,
    max_bytes: u64,
    buffer: Vec<u8>,
}

impl Walk<'_, '_> {
    /// The recursion is bounded, because the rules limit the depth.
    fn entry(&mut self, location: &Path, path: Vec<u8>, found: &Metadata) -> Result<(), TreeError> {
        let (mode, kind) = if found.is_dir() {
            // New directories inherit setgid in shared workspaces, where it is not meant to be published.
            (found.mode() & 0o1777, Kind::Directory)
        } else if found.is_file() {
            (found.mode() & 0o6777, Kind::File { size_bytes: found.len() })
        } else if found.is_symlink() {
            let target = fs::read_link(location).map_err(read_error(location))?;
            (0o777, Kind::Symlink { target: target.into_os_string().into_vec() })
        } else {
            return Err(DirectoryError::refused(&path, "it is a device, socket or pipe; use --exclude").into());
        };
        let entry = Entry { path, mode, kind };
        self.rules.check(&entry)?;
        self.emit(&entry.header())?;
        match entry.kind {
            Kind::Directory => self.children(location, &entry.path),
            Kind::File { size_bytes } => {
                self.content(location, found)?;
                self.emit(directory::padding(size_bytes))
            }
            Kind::Symlink { .. } => Ok(()),
        }
    }

    fn children(&mut self, location: &Path, path: &[u8]) -> Result<(), TreeError> {
        let mut names = Vec::new();
        for child in fs::read_dir(location).map_err(read_error(location))? {
            let child = child.map_err(read_error(location))?;
            let (name, is_directory) = (child.file_name(), child.file_type().is_ok_and(|kind| kind.is_dir()));
            if !self.excludes.iter().any(|exclude| exclude.matches(&join(path, name.as_bytes()), is_directory)) {
                names.push(name);
            }
            if names.len() as u64 > directory::MAX_ENTRIES {
                return Err(DirectoryError::TooManyEntries.into());
            }
        }
        names.sort_unstable();
        for name in names {
            let location = location.join(&name);
            let found = fs::symlink_metadata(&location).map_err(read_error(&location))?;
            self.entry(&location, join(path, name.as_bytes()), &found)?;
        }
        Ok(())
    }

    fn content(&mut self, location: &Path, found: &Metadata) -> Result<(), TreeError> {
        self.state.update(&stamp(found));
        self.count(found.len())?;
        let Some(out) = &mut self.out else { return Ok(()) };
        // The entry may have been replaced by a symlink or a pipe.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let opened = rustix::fs::open(location, flags, Mode::empty()).map_err(io::Error::from);
        let mut file = File::from(opened.map_err(read_error(location))?).take(found.len());
        while let count @ 1.. = file.read(&mut self.buffer).map_err(read_error(location))? {
            out.write_all(self.buffer.get(..count).unwrap_or_default()).map_err(TreeError::Output)?;
        }
        let after = file.get_ref().metadata().map_err(read_error(location))?;
        if file.limit() > 0 || stamp(&after) != stamp(found) {
            return Err(TreeError::Changed(location.to_owned()));
        }
        Ok(())
    }

    fn count(&mut self, bytes: u64) -> Result<(), TreeError> {
        self.size_bytes += bytes;
        if self.size_bytes > self.max_bytes { Err(TreeError::Changed(self.root.to_owned())) } else { Ok(()) }
    }

    fn emit(&mut self, bytes: &[u8]) -> Result<(), TreeError> {
        self.state.update(bytes);
        self.count(bytes.len() as u64)?;
        self.out.as_mut().map_or(Ok(()), |out| out.write_all(bytes)).map_err(TreeError::Output)
    }
}

fn join(path: &[u8], name: &[u8]) -> Vec<u8> {
    if path.is_empty() { name.to_vec() } else { [path, b"/", name].concat() }
}

/// The `stat` fields that change when a file is written or replaced.
fn stamp(found: &Metadata) -> Vec<u8> {
    let times = [found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec()].map(i64::cast_unsigned);
    times.into_iter().chain([found.ino(), found.len()]).flat_map(u64::to_le_bytes).collect()
}

/// An entry that disappears was listed a moment earlier.
fn read_error(location: &Path) -> impl Fn(io::Error) -> TreeError {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => TreeError::Changed(location.to_owned()),
        _ => TreeError::io("read", location)(error),
    }
}
