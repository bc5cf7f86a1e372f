//! Streams a file as it is, or a directory as an archive, and detects changes while it does so.

use std::fs::{self, File, FileType, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use shared::wire::directory::{self, DirectoryError, Entry, Kind, Rules, TRAILER};

use crate::error::TreeError;
use crate::exclude::Exclude;
use crate::exclude::filter::{Filter, Hits};
use crate::pack::warnings::Warnings;

mod warnings;

const BUFFER_BYTES: usize = 128 * 1024;

/// A file or directory in the state in which it was scanned.
#[derive(Debug, Clone)]
pub struct Source {
    path: PathBuf,
    filter: Filter,
    follow_links: bool,
    summary: Summary,
    warnings: Warnings,
}

/// The options of [`Source::scan_with`].
#[doc(hidden)] // internal
#[derive(Debug, Clone, Default)]
pub struct ScanOptions {
    /// Files with exclusions in the format of `.gitignore`.
    pub exclude_from: Vec<PathBuf>,
    /// Whether each symlink is replaced by its target.
    pub follow_links: bool,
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
        Self::scan_with(path, excludes, ScanOptions::default())
    }

    /// Like [`Self::scan`], with further options.
    ///
    /// # Errors
    /// Also fails if a file of exclusions is invalid, or a symlink to follow is dangling or forms a cycle.
    #[doc(hidden)] // internal
    pub fn scan_with(path: &Path, excludes: Vec<Exclude>, options: ScanOptions) -> Result<Self, TreeError> {
        let ScanOptions { exclude_from, follow_links } = options;
        let path = path.canonicalize().map_err(TreeError::io("read", path))?;
        let mut filter = Filter::new(&path, excludes, exclude_from)?;
        let mut ambiguous = Vec::new();
        // Each repetition leaves fewer patterns with several readings.
        loop {
            let mut warnings = Warnings::default();
            let mut walk = Walk::new(&path, &filter, follow_links);
            walk.warnings = Some(&mut warnings);
            let summary = walk.run()?;
            let hits = walk.hits;
            warnings.unmatched = filter.unmatched(&hits).into();
            let narrowed = filter.prefer_literals(&hits);
            if narrowed.is_empty() {
                warnings.ambiguous = ambiguous.into();
                return Ok(Self { path, filter, follow_links, summary, warnings });
            }
            ambiguous.extend(narrowed);
        }
    }

    /// Returns a few printable lines about what the publisher probably did not intend.
    #[doc(hidden)] // internal
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lines()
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
            let mut walk = Walk::new(&self.path, &self.filter, self.follow_links);
            walk.out = out;
            walk.max_bytes = self.summary.size_bytes;
            if walk.run()? != self.summary {
                return Err(TreeError::Changed(self.path.clone()));
            }
        }
        Ok(())
    }
}

/// One pass over a source.
struct Walk<'a, 'w> {
    root: &'a Path,
    filter: &'a Filter,
    follow_links: bool,
    out: Option<&'w mut dyn Write>,
    warnings: Option<&'a mut Warnings>,
    hits: Hits,
    /// The device and inode numbers of the directories that contain the current entry.
    ancestors: Vec<(u64, u64)>,
    rules: Rules,
    state: blake3::Hasher,
    size_bytes: u64,
    /// Content beyond this size counts as a change.
    max_bytes: u64,
    buffer: Vec<u8>,
}

impl<'a> Walk<'a, '_> {
    fn new(root: &'a Path, filter: &'a Filter, follow_links: bool) -> Self {
        let ancestors = root.ancestors().skip(1).filter_map(|parent| Some(identity(&parent.metadata().ok()?)));
        Self {
            root,
            filter,
            follow_links,
            out: None,
            warnings: None,
            hits: Hits::default(),
            ancestors: ancestors.collect(),
            rules: Rules::default(),
            state: blake3::Hasher::new(),
            size_bytes: 0,
            max_bytes: u64::MAX,
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    /// Summarises the source and, given `out`, writes it.
    fn run(&mut self) -> Result<Summary, TreeError> {
        let found = fs::symlink_metadata(self.root).map_err(TreeError::io("read", self.root))?;
        if found.is_dir() {
            self.emit(&directory::preamble())?;
            self.entry(self.root, Vec::new(), &found)?;
            self.emit(&TRAILER)?;
        } else {
            self.content(self.root, &found)?;
        }
        let entries = found.is_dir().then(|| self.rules.entries());
        Ok(Summary { entries, size_bytes: self.size_bytes, state: self.state.finalize() })
    }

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
        if let Some(warnings) = &mut self.warnings {
            warnings.inspect(&entry, self.root, self.filter);
        }
        self.emit(&entry.header())?;
        match entry.kind {
            Kind::Directory => {
                self.ancestors.push(identity(found));
                self.children(location, &entry.path)?;
                self.ancestors.pop();
                Ok(())
            }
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
            let name = child.file_name();
            let is_followed = |kind: FileType| self.follow_links && kind.is_symlink();
            let is_directory =
                child.file_type().is_ok_and(|kind| kind.is_dir() || is_followed(kind) && child.path().is_dir());
            if !self.filter.excludes(&join(path, name.as_bytes()), is_directory, &mut self.hits) {
                names.push(name);
            }
            if names.len() as u64 > directory::MAX_ENTRIES {
                return Err(DirectoryError::TooManyEntries.into());
            }
        }
        names.sort_unstable();
        for name in names {
            let location = location.join(&name);
            let path = join(path, name.as_bytes());
            let mut found = fs::symlink_metadata(&location).map_err(read_error(&location))?;
            if self.follow_links && found.is_symlink() {
                found = self.follow(&location, &path)?;
            }
            self.entry(&location, path, &found)?;
        }
        Ok(())
    }

    /// Returns the metadata of a symlink's target.
    fn follow(&self, location: &Path, path: &[u8]) -> Result<Metadata, TreeError> {
        let cycle = "following this symlink leads into a cycle; remove it or use --exclude";
        let reason = match fs::metadata(location) {
            Ok(target) if self.ancestors.contains(&identity(&target)) => cycle,
            Ok(target) => return Ok(target),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::LOOP) => cycle,
                Some(Errno::NOENT | Errno::NOTDIR) => {
                    "the symlink's target does not exist; restore it or use --exclude"
                }
                _ => return Err(TreeError::io("follow", location)(error)),
            },
        };
        Err(DirectoryError::refused(path, reason).into())
    }

    fn content(&mut self, location: &Path, found: &Metadata) -> Result<(), TreeError> {
        self.state.update(&stamp(found));
        self.count(found.len())?;
        let Some(out) = &mut self.out else { return Ok(()) };
        // The entry may have been replaced by a symlink or a pipe.
        let mut flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        flags.set(OFlags::NOFOLLOW, !self.follow_links);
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

fn identity(found: &Metadata) -> (u64, u64) {
    (found.dev(), found.ino())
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
