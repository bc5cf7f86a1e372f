//! Streams a file as it is, or a directory as an archive, and detects changes while it does so.

use std::fs::{self, DirEntry, File, FileType, Metadata};
use std::io::Write;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustix::io::Errno;
use shared::content::tree_index::Listed;
use shared::wire::directory::{self, DirectoryError, Entry, Kind, Rules, TRAILER, published_mode};

use crate::error::TreeError;
use crate::exclude::Exclude;
use crate::exclude::filter::{Filter, Hits};
use crate::pack::contents::{Contents, Item, read_error};
use crate::pack::fresh::Fresh;
use crate::pack::warnings::Warnings;

pub mod contents;
mod fresh;
mod warnings;

const BUFFER_BYTES: usize = 128 * 1024;

/// A file or directory in the state in which it was scanned.
#[derive(Debug, Clone)]
pub struct Source {
    path: PathBuf,
    filter: Filter,
    contents: Arc<Contents>,
    warnings: Warnings,
    omits_git: bool,
}

#[derive(Debug, Clone, Default)]
pub struct ScanOptions {
    pub excludes: Vec<Exclude>,
    /// Files with exclusions in the format of `.gitignore`.
    pub exclude_from: Vec<PathBuf>,
    /// Whether each symlink is replaced by its target.
    pub follow_links: bool,
    pub keeps_git: bool,
}

impl Source {
    /// Checks that a regular file or a directory can be published, without reading file content. Follows a symlink at
    /// `path` itself, once, so that a symlink swap cannot mix two trees.
    ///
    /// # Errors
    /// Fails if an entry is unreadable, unsafe or beyond a limit, an exclusion is invalid or ambiguous, or a symlink to
    /// follow is dangling or forms a cycle.
    pub fn open(path: &Path, options: ScanOptions) -> Result<Self, TreeError> {
        let ScanOptions { excludes, exclude_from, follow_links, keeps_git } = options;
        let path = path.canonicalize().map_err(TreeError::io("read", path))?;
        let filter = Filter::new(&path, excludes, &exclude_from, keeps_git)?;

        let mut warnings = Warnings::default();
        let mut walk = Walk::new(&path, &filter, follow_links);
        walk.warnings = Some(&mut warnings);
        let (contents, hits) = walk.run()?;
        if let Some(pattern) = filter.ambiguous(&hits) {
            return Err(TreeError::Ambiguous(pattern.to_owned()));
        }

        warnings.unmatched = filter.unmatched(&hits);
        warnings.ineffective = filter.ineffective().into();
        warnings.strays = filter.strays(&hits).into();
        warnings.tracked = filter.tracked(&hits).into();
        Ok(Self { path, filter, contents: Arc::new(contents), warnings, omits_git: hits.omits_git() })
    }

    /// Returns a few printable lines about what the publisher probably did not intend.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lines()
    }

    /// Returns whether a `.git` that no exclusion matches was left out.
    pub fn omits_git(&self) -> bool {
        self.omits_git
    }

    pub fn follows_links(&self) -> bool {
        self.contents.follow_links
    }

    pub fn unmatched_exclusions(&self) -> &[String] {
        &self.warnings.unmatched
    }

    /// Returns whether the exclusions include a `.gitignore`, and another one ignores the entry at `path` but not its
    /// directory.
    pub fn is_ignored_by_git(&self, path: &[u8]) -> bool {
        self.warnings.ignored.contains(path)
    }

    /// Returns whether `entry` is a symlink whose target depends on the directory's name or place, which a release does
    /// not keep.
    pub fn breaks_elsewhere(&self, entry: &Entry) -> bool {
        warnings::breaks_elsewhere(entry, &self.path)
    }

    /// Returns the entries, also those of a file that holds a directory archive.
    pub fn listed(&self) -> Result<Vec<Listed>, TreeError> {
        if self.contents.is_archive || !self.is_directory() {
            return Ok(self.contents.settled().collect());
        }

        let mut entries = Vec::new();
        let archive = File::open(&self.path).map_err(TreeError::io("read", &self.path))?;
        directory::read(archive, |entry, offset| {
            entries.push(Listed {
                entry: entry.clone(),
                start: offset.saturating_sub(entry.header_bytes()),
                offset,
                stamp: None,
            });
            Ok::<_, TreeError>(())
        })?;
        Ok(entries)
    }

    /// Returns the number of bytes that [`Self::write`] writes.
    pub fn size_bytes(&self) -> u64 {
        self.contents.size_bytes
    }

    /// Returns the number of entries of a directory, or `None` for a file.
    pub fn entries(&self) -> Option<u64> {
        self.contents.is_archive.then(|| self.contents.items.len().saturating_sub(1) as u64)
    }

    /// Whether the content is a directory archive, which may also come from a file that holds one.
    pub fn is_directory(&self) -> bool {
        let is_archive = || File::open(&self.path).and_then(|mut file| directory::is_directory(&mut file));
        self.contents.is_archive || is_archive().unwrap_or_default()
    }

    /// Writes the content, and never more than [`Self::size_bytes`]. After an error, the caller must discard the output
    /// even if it has that size.
    ///
    /// # Errors
    /// Fails if reading or writing fails, or if anything has changed since the scan.
    pub fn write(&self, out: &mut dyn Write) -> Result<(), TreeError> {
        let mut reader = self.contents.reader();
        let mut buffer = Vec::new();
        for offset in (0..self.size_bytes()).step_by(BUFFER_BYTES) {
            buffer.resize(usize::try_from(self.size_bytes() - offset).unwrap_or(usize::MAX).min(BUFFER_BYTES), 0);
            reader.read_exact_at(&mut buffer, offset)?;
            out.write_all(&buffer).map_err(TreeError::Output)?;
        }
        self.check_unchanged()
    }

    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Scans the source again. What was read since the first scan is valid only if this succeeds.
    ///
    /// # Errors
    /// Fails if anything has changed.
    pub fn check_unchanged(&self) -> Result<(), TreeError> {
        let (now, _hits) = Walk::new(&self.path, &self.filter, self.contents.follow_links).run()?;
        self.contents.compare(&now)
    }

    /// Hashes every file, so that a new change time alone, as from another job's hard link, no longer counts as a
    /// change. Everything that was read before is invalid.
    ///
    /// # Errors
    /// Fails if a file is unreadable or has been written to.
    pub fn compare_by_content(&self) -> Result<(), TreeError> {
        self.contents.hash_files()
    }
}

/// One pass over a source.
struct Walk<'a> {
    root: &'a Path,
    filter: &'a Filter,
    warnings: Option<&'a mut Warnings>,
    hits: Hits,
    /// The device and inode numbers of the directories that contain the current entry.
    ancestors: Vec<(u64, u64)>,
    rules: Rules,
    fresh: Fresh,
    contents: Contents,
}

impl<'a> Walk<'a> {
    fn new(root: &'a Path, filter: &'a Filter, follow_links: bool) -> Self {
        let ancestors = root.ancestors().skip(1).filter_map(|parent| Some(identity(&parent.metadata().ok()?)));
        Self {
            root,
            filter,
            warnings: None,
            hits: Hits::default(),
            ancestors: ancestors.collect(),
            rules: Rules::default(),
            fresh: Fresh::default(),
            contents: Contents {
                root: root.to_owned(),
                follow_links,
                is_archive: false,
                size_bytes: 0,
                items: Vec::new(),
                hashes: OnceLock::new(),
            },
        }
    }

    fn run(mut self) -> Result<(Contents, Hits), TreeError> {
        let found = fs::symlink_metadata(self.root).and_then(|found| self.fresh.metadata(self.root, found));
        let found = found.map_err(TreeError::io("read", self.root))?;
        if found.is_dir() {
            self.contents.is_archive = true;
            self.contents.size_bytes = directory::preamble().len() as u64;
            self.entry(self.root, Vec::new(), &found)?;
            self.contents.size_bytes += TRAILER.len() as u64;
        } else {
            let entry = Entry { path: Vec::new(), mode: 0, kind: Kind::File { size_bytes: found.len() } };
            self.contents.items.push(Item::new(entry, 0, 0, &found));
            self.contents.size_bytes = found.len();
        }
        Ok((self.contents, self.hits))
    }

    /// The recursion is bounded, because the rules limit the depth.
    fn entry(&mut self, location: &Path, path: Vec<u8>, found: &Metadata) -> Result<(), TreeError> {
        let (mode, kind) = if found.is_dir() {
            // New directories inherit setgid in shared workspaces, where it is not meant to be published.
            (published_mode(found.mode() & 0o1777, true), Kind::Directory)
        } else if found.is_file() {
            (published_mode(found.mode() & 0o6777, false), Kind::File { size_bytes: found.len() })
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
        let directory = (entry.kind == Kind::Directory).then(|| entry.path.clone());
        let start = self.contents.size_bytes;
        let offset = start + entry.header_bytes();
        let item = Item::new(entry, start, offset, found);
        self.contents.size_bytes = item.listed.end();
        self.contents.items.push(item);
        if let Some(path) = directory {
            self.ancestors.push(identity(found));
            self.children(location, &path)?;
            self.ancestors.pop();
        }
        Ok(())
    }

    fn children(&mut self, location: &Path, path: &[u8]) -> Result<(), TreeError> {
        let follow_links = self.contents.follow_links;
        let mut children: Vec<(Vec<u8>, DirEntry)> = Vec::new();
        for child in fs::read_dir(location).map_err(read_error(location))? {
            let child = child.map_err(read_error(location))?;
            let path = join(path, child.file_name().as_bytes());
            let is_followed = |kind: FileType| follow_links && kind.is_symlink();
            let is_directory =
                child.file_type().is_ok_and(|kind| kind.is_dir() || is_followed(kind) && child.path().is_dir());
            if !self.filter.excludes(&path, is_directory, &mut self.hits) {
                children.push((path, child));
            }
            if children.len() as u64 > directory::MAX_ENTRIES {
                return Err(DirectoryError::TooManyEntries.into());
            }
        }
        children.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for (path, child) in children {
            let location = child.path();
            // Unlike a lookup by path, this starts at the open directory.
            let mut found = child.metadata().map_err(read_error(&location))?;
            if follow_links && found.is_symlink() {
                found = self.follow(&location, &path)?;
            }
            let found = self.fresh.metadata(&location, found).map_err(read_error(&location))?;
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
}

fn join(path: &[u8], name: &[u8]) -> Vec<u8> {
    if path.is_empty() { name.to_vec() } else { [path, b"/", name].concat() }
}

fn identity(found: &Metadata) -> (u64, u64) {
    (found.dev(), found.ino())
}
