//! Links paths in each release to a directory that outlives the releases. All functions block.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, symlink};
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use grapevine_tree::remove::remove_tree;
use grapevine_tree::writable::with_writable;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, mkdirat, openat, renameat, renameat_with, symlinkat};
use rustix::io::Errno;
use shared::wire::deployment::Attributes;
use tracing::{info, warn};

use crate::root::{SETGID, make_reachable};

/// Files beside an open SQLite database, which hold transactions and would stay behind.
const SQLITE_SIDECARS: [&str; 2] = ["-wal", "-journal"];

/// A path inside a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPath {
    path: PathBuf,
    /// Whether to create a directory if nothing exists yet. A file's link dangles until the service creates it.
    is_directory: bool,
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

impl AsRef<Path> for SharedPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// A release whose shared paths are to be linked.
pub(super) struct Linker<'a> {
    pub(super) release: &'a Path,
    /// The name of the shared directory, which is beside the directory of releases.
    pub(super) store: &'a OsStr,
    pub(super) attributes: Attributes,
    /// A live release may hold the service's data, whereas a new one holds only published files.
    pub(super) is_live: bool,
}

impl Linker<'_> {
    /// Replaces the path with a link. What it holds moves to the shared directory if that has nothing there yet.
    /// Returns that entry of the shared directory if it is new.
    pub(super) fn link(&self, shared: &SharedPath) -> io::Result<Option<PathBuf>> {
        let target = up(shared.path.iter().count() + 1).join(self.store).join(&shared.path);
        let store = self.store_path()?;
        let stored = store.join(&shared.path);
        let inside = self.release.join(&shared.path);
        let name = shared.path.file_name().unwrap_or_default();
        let parent = self.open_parent(&shared.path)?;
        create_parents(&stored)?;
        if fs::read_link(&stored).is_ok_and(|found| found == target) {
            // A crash interrupted `exchange`.
            fs::remove_file(&stored)?;
        }
        let is_new = stored.symlink_metadata().is_err();
        match inside.symlink_metadata() {
            Ok(found) if found.is_symlink() && (self.is_live || fs::read_link(&inside)? == target) => {}
            Ok(found) if !found.is_symlink() && self.is_vacant(&stored) => {
                self.move_out(&parent, &inside, &stored, &target)?;
            }
            Ok(_) if self.is_live && fs::remove_dir(&inside).is_err() => {
                let message = format!("{} exists too; merge the data into it, and delete this path", stored.display());
                return Err(io::Error::new(ErrorKind::AlreadyExists, message));
            }
            _ => with_writable(&parent, || {
                if !self.is_live {
                    remove_tree(&inside)?;
                }
                Ok(symlinkat(&target, &parent, name)?)
            })?,
        }
        if shared.is_directory && stored.symlink_metadata().is_err() {
            fs::create_dir(&stored).and_then(|()| make_reachable(&stored)).and_then(|()| self.hand_over(&stored))?;
        } else if is_new && !stored.is_dir() {
            // A service may need to create the file, or a journal beside it.
            self.hand_over(stored.parent().unwrap_or(&store))?;
        }
        Ok(is_new.then_some(stored))
    }

    fn store_path(&self) -> io::Result<PathBuf> {
        Ok(fs::canonicalize(self.release.join(up(2)))?.join(self.store))
    }

    /// Returns what the release and the shared directory have at the path.
    fn entries(&self, shared: &SharedPath) -> [Option<Metadata>; 2] {
        let roots = [Some(self.release.to_owned()), self.store_path().ok()];
        roots.map(|root| root?.join(shared).symlink_metadata().ok())
    }

    /// Returns whether [`Self::link`] would move something from the release to the shared directory.
    pub(super) fn would_seed(&self, shared: &SharedPath) -> bool {
        matches!(self.entries(shared), [Some(inside), None] if !inside.is_symlink())
    }

    /// Returns whether the release has a file in place of its link to a shared file, as after `sed -i`.
    pub(super) fn is_replaced(&self, shared: &SharedPath) -> bool {
        matches!(self.entries(shared), [Some(inside), Some(stored)] if inside.is_file() && stored.is_file())
    }

    /// Renames a shared file, so that the release's can take its place.
    pub(super) fn set_aside(&self, shared: &SharedPath) -> io::Result<()> {
        self.open_parent(&shared.path)?;
        self.refuse_open_database(&self.release.join(shared))?;
        let stored = self.store_path()?.join(shared);
        self.refuse_open_database(&stored)?;
        let mut kept = with_suffix(&stored, ".replaced");
        let mut number = 0;
        while kept.symlink_metadata().is_ok() {
            number += 1;
            kept = with_suffix(&stored, &format!(".replaced.{number}"));
        }
        fs::rename(&stored, &kept)?;
        warn!(
            "[Deploy] a program replaced the link to {}; its earlier content is in {}",
            stored.display(),
            kept.display()
        );
        Ok(())
    }

    fn refuse_open_database(&self, path: &Path) -> io::Result<()> {
        let Some(open) = sidecar(path).filter(|_| self.is_live) else { return Ok(()) };
        Err(io::Error::other(format!("{} shows that the database is in use; stop the service first", open.display())))
    }

    fn move_out(&self, parent: &File, inside: &Path, stored: &Path, target: &Path) -> io::Result<()> {
        self.refuse_open_database(inside)?;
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
                copy_tree(inside, stored)?;
                with_writable(parent, || remove_tree(inside).and_then(|()| Ok(symlinkat(target, parent, name)?)))?;
            }
        }
        if self.is_live { Ok(()) } else { self.hand_over_tree(stored) }
    }

    /// An empty directory gives way to a service's data, but not to published files.
    fn is_vacant(&self, stored: &Path) -> bool {
        stored.symlink_metadata().is_err() || (self.is_live && fs::remove_dir(stored).is_ok())
    }

    /// Lets the configured owner and group write to a new entry of the shared directory.
    fn hand_over(&self, path: &Path) -> io::Result<()> {
        let entry = File::from(openat(CWD, path, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
        fchown(&entry, self.attributes.uid, self.attributes.gid)?;
        let found = entry.metadata()?;
        if self.attributes.gid.is_some() {
            let added = if found.is_dir() { SETGID | 0o070 } else { 0o060 };
            entry.set_permissions(Permissions::from_mode(found.mode() | added))?;
        }
        Ok(())
    }

    /// Works upwards, so that the service cannot replace an entry with a symlink meanwhile.
    fn hand_over_tree(&self, path: &Path) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        if found.is_dir() {
            fs::read_dir(path)?.try_for_each(|child| self.hand_over_tree(&child?.path()))?;
        }
        if found.is_symlink() { Ok(()) } else { self.hand_over(path) }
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
                    created.set_permissions(dir.metadata()?.permissions()).map(|()| created)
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

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    [path.as_os_str(), suffix.as_ref()].join(OsStr::new("")).into()
}

fn create_parents(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().skip(1).take_while(|dir| !dir.exists()).collect();
    missing.into_iter().rev().try_for_each(|dir| fs::create_dir(dir).and_then(|()| make_reachable(dir)))
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let found = from.symlink_metadata()?;
    if found.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if !found.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir(to)?;
    for child in fs::read_dir(from)? {
        let name = child?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    fs::set_permissions(to, found.permissions())
}

/// Moves an entry to `stored` and leaves a link to `target`, in one step where the file system allows that.
fn exchange(parent: &File, name: &OsStr, stored: &Path, target: &Path) -> io::Result<()> {
    symlink(target, stored)?;
    if let Err(error) = renameat_with(parent, name, CWD, stored, RenameFlags::EXCHANGE) {
        fs::remove_file(stored)?;
        if !matches!(error, Errno::INVAL | Errno::NOSYS) {
            return Err(error.into());
        }
        renameat(parent, name, CWD, stored)?;
        symlinkat(target, parent, name)?;
    }
    with_writable(&File::open(stored.parent().unwrap_or(stored))?, || Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Deployment(tempfile::TempDir);

    impl Deployment {
        fn with(files: &[&str]) -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join("releases/v1")).unwrap();
            for file in files {
                fs::create_dir_all(dir.path().join(file).parent().unwrap()).unwrap();
                fs::write(dir.path().join(file), file).unwrap();
            }
            Self(dir)
        }

        fn link(&self, path: &str, is_live: bool) -> io::Result<()> {
            let release = &self.0.path().join("releases/v1");
            let linker = Linker { release, store: "shared".as_ref(), attributes: Attributes::default(), is_live };
            linker.link(&path.parse().unwrap()).map(drop)
        }

        fn read(&self, path: &str) -> Option<String> {
            fs::read_to_string(self.0.path().join(path)).ok()
        }
    }

    #[test]
    fn missing_path_becomes_a_directory_unless_it_looks_like_a_file() {
        let deployment = Deployment::with(&[]);
        for (path, written) in [("var/uploads", "var/uploads/a"), ("./conf.d/", "conf.d/a"), ("app.db", "app.db")] {
            deployment.link(path, false).unwrap();
            deployment.link(path, true).unwrap();
            fs::write(deployment.0.path().join("releases/v1").join(written), "data").unwrap();
            assert_eq!(deployment.read(&format!("shared/{written}")).as_deref(), Some("data"));
        }
    }

    #[test]
    fn published_files_only_seed_the_shared_directory() {
        let deployment = Deployment::with(&["releases/v1/new/a", "releases/v1/old/a", "shared/old/a"]);
        for (path, expected) in [("new", "releases/v1/new/a"), ("old", "shared/old/a")] {
            deployment.link(path, false).unwrap();
            assert_eq!(deployment.read(&format!("releases/v1/{path}/a")).as_deref(), Some(expected));
            assert_eq!(deployment.read(&format!("shared/{path}/a")).as_deref(), Some(expected));
        }
    }

    #[test]
    fn data_in_a_live_release_is_never_discarded() {
        let deployment = Deployment::with(&["releases/v1/data/a", "shared/data/b"]);
        assert_eq!(deployment.link("data", true).unwrap_err().kind(), ErrorKind::AlreadyExists);
        fs::remove_file(deployment.0.path().join("shared/data/b")).unwrap();
        deployment.link("data", true).unwrap();
        assert_eq!(deployment.read("shared/data/a").as_deref(), Some("releases/v1/data/a"));
    }

    #[test]
    fn open_database_stays_where_it_is() {
        let deployment = Deployment::with(&["releases/v1/app.db", "releases/v1/app.db-wal"]);
        assert!(deployment.link("app.db", true).unwrap_err().to_string().ends_with("stop the service first"));
        assert_eq!(deployment.read("shared/app.db"), None);
    }

    #[test]
    fn neither_the_configuration_nor_a_published_symlink_leaves_the_release() {
        assert!(["", ".", "/a", "../a", "a/../b", "*.log"].iter().all(|path| path.parse::<SharedPath>().is_err()));
        let deployment = Deployment::with(&["outside/data/a"]);
        symlink("../../outside", deployment.0.path().join("releases/v1/var")).unwrap();
        assert!(deployment.link("var/data", false).is_err());
        assert!(deployment.read("outside/data/a").is_some());
    }
}
