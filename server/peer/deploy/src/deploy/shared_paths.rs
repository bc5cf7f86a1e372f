//! Links paths in each release to a directory that outlives the releases. All functions block.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, fchown, symlink};
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use grapevine_tree::remove::remove_tree;
use grapevine_tree::writable::with_writable;
use rustix::fs::{Mode, OFlags, lstat, mkdirat, openat, symlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;
use shared::format::printable;
use shared::wire::deployment::Attributes;
use tracing::{info, warn};

use crate::deploy::releases::load_inventory;
use crate::deploy::shared_paths::entries::{exchange, hand_over, hand_over_tree, replaced_name, with_suffix};
use crate::root::set_mode;

mod entries;
mod merge;
pub(super) mod relocation;

/// Files beside an open SQLite database, which hold transactions and would stay behind.
const SQLITE_SIDECARS: [&str; 2] = ["-wal", "-journal"];

/// A path inside a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPath {
    pub(super) path: PathBuf,
    /// Whether to create a directory if nothing exists yet. A file's link dangles until the service creates it.
    pub(super) is_directory: bool,
}

impl FromStr for SharedPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let path: PathBuf = Path::new(text).components().filter(|part| *part != Component::CurDir).collect();
        let is_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
        let Some(name) = path.file_name().filter(|_| is_inside && !text.contains(['*', '\0'])) else {
            return Err(format!("{text:?} must be a path inside the release, such as \"uploads\", without wildcards"));
        };
        Ok(Self { is_directory: text.ends_with('/') || !name.as_bytes().contains(&b'.'), path })
    }
}

impl SharedPath {
    /// Returns a warning if the path was probably meant as a list, a pattern or a shell word.
    pub fn mistake(&self) -> Option<String> {
        let text = self.path.to_string_lossy();
        let is_odd = text.starts_with('~') || text.contains([',', ';', ' ', '{', '[', '?', '$', '\\', '"', '\'']);
        let remedy = r#"list each path inside the release by itself, as in ["uploads", "logs"]"#;
        is_odd.then(|| format!("the shared path {text:?} is taken literally; {remedy}"))
    }
}

impl AsRef<Path> for SharedPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// A release whose shared paths are to be linked.
pub(super) struct Linker<'a> {
    pub(super) release: &'a Path,
    /// The name of the shared directory, which is beside the directory of releases.
    pub(super) store: OsString,
    pub(super) attributes: Attributes,
    /// A live release may hold the service's data, whereas a new one holds only published files.
    pub(super) is_live: bool,
}

impl Linker<'_> {
    /// Replaces the path with a link. What it holds moves to the shared directory if that has nothing there yet.
    /// Returns that entry of the shared directory if it is new.
    pub(super) fn link(&self, shared: &SharedPath) -> io::Result<Option<PathBuf>> {
        let path = &shared.path;
        // An earlier configuration has shared a directory above it.
        if path.ancestors().skip(1).any(|outer| self.is_linked(outer)) {
            return Ok(None);
        }
        let stored = self.store_path()?.join(path);
        let inside = self.release.join(path);
        let parent = self.open_parent(path)?;
        entries::create_parents(&stored)?;
        self.remove_unfinished(path, &stored)?;
        if self.is_live {
            self.finish_merge(&parent, path)?;
        }
        let is_new = stored.symlink_metadata().is_err();
        if inside.is_symlink() && !self.is_linked(path) && self.keep_link(&inside, &stored)? {
            return Ok((is_new && stored.is_symlink()).then_some(stored));
        }
        let found = inside.symlink_metadata().ok().filter(|found| !found.is_symlink());
        if is_new && !found.as_ref().map_or(shared.is_directory, Metadata::is_dir) {
            self.open_up_parent(path)?;
        }
        let target = self.target(path);
        match found {
            _ if self.is_linked(path) => {}
            Some(_) if self.is_live && !self.links(path).is_empty() => self.merge(&parent, path)?,
            Some(_) if self.is_vacant(&stored) => self.move_out(&parent, &inside, &stored, &target)?,
            Some(_) if self.is_live && fs::remove_dir(&inside).is_err() => return Err(conflict(&stored)),
            _ => self.replace_with_link(&parent, &inside, &target)?,
        }
        if shared.is_directory && stored.symlink_metadata().is_err() {
            entries::create_directory(&stored, self.attributes)?;
        }
        Ok(is_new.then_some(stored))
    }

    /// Returns the text of the link at `path`.
    fn target(&self, path: &Path) -> PathBuf {
        up(path.iter().count() + 1).join(&self.store).join(path)
    }

    fn is_linked(&self, path: &Path) -> bool {
        fs::read_link(self.release.join(path)).is_ok_and(|found| found == self.target(path))
    }

    /// Returns the release's links to the shared directory at or below `path`.
    pub(super) fn links(&self, path: &Path) -> Vec<PathBuf> {
        if self.is_linked(path) {
            return vec![path.to_owned()];
        }
        let inside = self.release.join(path);
        let is_directory = inside.symlink_metadata().is_ok_and(|found| found.is_dir());
        if !is_directory || !self.store_path().is_ok_and(|store| store.join(path).is_dir()) {
            return Vec::new();
        }
        let children = fs::read_dir(inside).into_iter().flatten().flatten();
        children.flat_map(|child| self.links(&path.join(child.file_name()))).collect()
    }

    /// Removes the link that a crash in [`exchange`] has left.
    fn remove_unfinished(&self, path: &Path, stored: &Path) -> io::Result<()> {
        if fs::read_link(stored).is_ok_and(|found| found == self.target(path)) {
            fs::remove_file(stored)
        } else {
            Ok(())
        }
    }

    /// Returns whether a symlink that the publisher or the operator has made stays. The shared directory takes over
    /// one that leaves the releases, so that later releases reach the same data.
    fn keep_link(&self, inside: &Path, stored: &Path) -> io::Result<bool> {
        let releases = fs::canonicalize(self.release.join(up(1)))?;
        let mut destination = destination(inside)?;
        if destination.starts_with(&releases) {
            destination = inside.canonicalize().unwrap_or(destination);
        }
        let leads_to_store = destination == stored
            || fs::read_link(stored).is_ok_and(|found| found == destination)
            || inside.canonicalize().is_ok_and(|found| stored.canonicalize().is_ok_and(|it| it == found));
        let stays_inside = destination.starts_with(&releases);
        if leads_to_store || (self.is_live && stays_inside) {
            return Ok(true);
        }
        if !stays_inside && (self.is_live || inside.exists()) && self.is_vacant(stored) {
            return symlink(destination, stored).map(|()| true);
        }
        if self.is_live {
            return Err(conflict(stored));
        }
        let destination = printable(&destination.to_string_lossy());
        warn!("[Deploy] replaced the published link to {destination} with one to {}", stored.display());
        Ok(false)
    }

    /// A service may need to create a shared file, or a journal beside it.
    fn open_up_parent(&self, path: &Path) -> io::Result<()> {
        let dir: PathBuf =
            self.store_path()?.canonicalize()?.join(path.parent().unwrap_or(path)).components().collect();
        let found = dir.symlink_metadata()?;
        let is_ours = found.is_dir() && [0, geteuid().as_raw()].contains(&found.uid());
        if is_ours { hand_over(&dir, self.attributes) } else { Ok(()) }
    }

    /// Hands over an entry that the service uses, unless another user has made it.
    fn claim(&self, path: &Path) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        let is_ours = (found.is_dir() || found.is_file()) && found.uid() == geteuid().as_raw();
        if is_ours { hand_over(path, self.attributes) } else { Ok(()) }
    }

    fn store_path(&self) -> io::Result<PathBuf> {
        Ok(fs::canonicalize(self.release.join(up(2)))?.join(&self.store))
    }

    /// Returns what the release and the shared directory have at the path.
    fn entries(&self, shared: &SharedPath) -> [Option<Metadata>; 2] {
        let roots = [Some(self.release.to_owned()), self.store_path().ok()];
        roots.map(|root| root?.join(shared).symlink_metadata().ok())
    }

    /// Returns whether [`Self::link`] would move something from the release to the shared directory.
    pub(super) fn would_seed(&self, shared: &SharedPath) -> bool {
        matches!(self.entries(shared), [Some(_), None]) && !self.is_linked(&shared.path)
    }

    /// Makes way for a file that a program has put in place of the link to a shared file, as `sed -i` does.
    pub(super) fn accept_replacement(&self, shared: &SharedPath) -> io::Result<()> {
        let inside = self.release.join(shared);
        let is_replaced =
            matches!(self.entries(shared), [Some(found), Some(stored)] if found.is_file() && stored.is_file());
        let is_local = || {
            let found = load_inventory(self.release).zip(lstat(&inside).ok());
            found.is_some_and(|(inventory, stat)| {
                inventory.into_lookup().is_local(&shared.path, &stat, || stat.st_nlink == 1)
            })
        };
        let is_inside_link = shared.path.ancestors().any(|outer| self.is_linked(outer));
        if !is_replaced || is_inside_link || !is_local() {
            return Ok(());
        }
        self.open_parent(&shared.path)?;
        self.set_aside(&inside, &self.store_path()?.join(shared))
    }

    /// Renames a shared file, so that the release's can take its place.
    fn set_aside(&self, inside: &Path, stored: &Path) -> io::Result<()> {
        self.refuse_open_database(inside)?;
        self.refuse_open_database(stored)?;
        let kept = replaced_name(stored);
        fs::rename(stored, &kept)?;
        warn!("[Deploy] the release has its own {}; its earlier content is in {}", stored.display(), kept.display());
        Ok(())
    }

    fn refuse_open_database(&self, path: &Path) -> io::Result<()> {
        let Some(open) = sidecar(path).filter(|_| self.is_live) else { return Ok(()) };
        Err(io::Error::other(format!("{} shows that the database is in use; stop the service first", open.display())))
    }

    fn move_out(&self, parent: &File, inside: &Path, stored: &Path, target: &Path) -> io::Result<()> {
        self.refuse_open_database(inside)?;
        if self.is_live {
            self.claim(inside)?;
        } else {
            hand_over_tree(inside, self.attributes)?;
        }
        let name = inside.file_name().unwrap_or_default();
        match with_writable(parent, || exchange(parent, name, stored, target)) {
            Ok(()) => info!("[Deploy] moved {} to {}", inside.display(), stored.display()),
            Err(error) if !matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::ResourceBusy) => {
                return Err(error);
            }
            Err(_) if self.is_live => {
                let remedy = format!("stop the service, and move or mount its data at {}", stored.display());
                return Err(io::Error::other(format!("it is not on the shared directory's file system; {remedy}")));
            }
            Err(_) => {
                entries::copy(inside, stored, self.attributes)?;
                self.replace_with_link(parent, inside, target)?;
            }
        }
        Ok(())
    }

    fn replace_with_link(&self, parent: &File, inside: &Path, target: &Path) -> io::Result<()> {
        with_writable(parent, || {
            if !self.is_live {
                remove_tree(inside)?;
            }
            Ok(symlinkat(target, parent, inside.file_name().unwrap_or_default())?)
        })
    }

    /// An empty directory gives way to a service's data, but not to published files.
    fn is_vacant(&self, stored: &Path) -> bool {
        stored.symlink_metadata().is_err() || (self.is_live && fs::remove_dir(stored).is_ok())
    }

    /// Opens or creates the directories above `path`. Follows no symlinks, because the publisher controls them.
    fn open_parent(&self, path: &Path) -> io::Result<File> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        path.parent().into_iter().flatten().try_fold(File::open(self.release)?, |dir, name| {
            match openat(&dir, name, flags, Mode::empty()) {
                Err(Errno::NOENT) => {
                    with_writable(&dir, || Ok(mkdirat(&dir, name, Mode::RWXU)?))?;
                    let created = File::from(openat(&dir, name, flags, Mode::empty())?);
                    fchown(&created, self.attributes.uid, self.attributes.gid)?;
                    set_mode(&created, dir.metadata()?.mode()).map(|()| created)
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let name = name.display();
                    Err(io::Error::other(format!("{name} is a symlink or a file; share it instead of a path below it")))
                }
                opened => Ok(opened?.into()),
            }
        })
    }
}

/// Returns the file that shows that `path` is an open SQLite database.
pub(super) fn sidecar(path: &Path) -> Option<PathBuf> {
    SQLITE_SIDECARS.iter().map(|suffix| with_suffix(path, suffix)).find(|path| path.exists())
}

fn up(levels: usize) -> PathBuf {
    std::iter::repeat_n("..", levels).collect()
}

/// Returns the absolute target of a symlink, which need not exist.
fn destination(link: &Path) -> io::Result<PathBuf> {
    let mut dir = link.parent().unwrap_or(link).canonicalize()?;
    let text = fs::read_link(link)?;
    let mut parts = text.components().peekable();
    while parts.next_if_eq(&Component::ParentDir).is_some() {
        dir.pop();
    }
    Ok(dir.join(parts.collect::<PathBuf>()))
}

fn conflict(stored: &Path) -> io::Error {
    let message = format!("{} exists too; merge the data into it, and delete the release's copy", stored.display());
    io::Error::new(ErrorKind::AlreadyExists, message)
}

#[cfg(test)]
mod tests;
