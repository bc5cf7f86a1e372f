//! A deployment's files on disk. All functions block.
//!
//! ```text
//! live -> .live.releases/v8-1f2e3d4c
//! .live.blobs/
//! .live.releases/state.json
//! .live.releases/v5-0c1d2e3f.displaced/
//! .live.releases/v7-9a8b7c6d/
//! .live.releases/v8-1f2e3d4c/
//! .live.releases/v8-1f2e3d4c.index
//! .live.releases/v8-1f2e3d4c.inventory
//! .live.releases/v8-1f2e3d4c.next/
//! .live.shared/
//! ```

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use grapevine_blob::placed;
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::TreeError;
use grapevine_tree::unpack::inventory::Inventory;
use grapevine_tree::unpack::kept::Kept;
use rustix::process::{Gid, geteuid, getgroups};
use shared::content::tree_index::TreeIndex;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::warn;

use crate::deploy::error::DeployError;
use crate::root::{Root, SETGID, make_reachable};

const STATE_FILE: &str = "state.json";
/// A file or symlink that is about to be renamed.
const TEMP_NAME: &str = "new";
/// Names the running check or reload.
const COMMAND_FILE: &str = "command";

/// The locked directory that holds a deployment's releases.
#[derive(Debug)]
pub(super) struct Releases {
    link: PathBuf,
    root: Root,
    /// Held while the spare is being filled, used or deleted.
    pub(super) spare_lock: Arc<tokio::sync::Mutex<()>>,
    /// Number of threads that wait for that lock.
    pub(super) spare_waiters: AtomicUsize,
}

/// Returns the name of the release directory that the symlink at `link` leads to, or `None` if nothing is there.
pub(super) fn linked_release(link: &Path) -> Result<Option<OsString>, DeployError> {
    let unmanaged = |kind| DeployError::Unmanaged { path: link.to_owned(), kind };
    match fs::read_link(link) {
        Ok(target) => {
            // An operator who links a release by hand may give its absolute path.
            let inside = target.strip_prefix(dir_name(link)).or_else(|_| target.strip_prefix(releases_path(link)));
            let release = inside.ok().and_then(|inside| inside.iter().next()).ok_or_else(|| unmanaged("a symlink"))?;
            Ok(Some(release.to_owned()))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            Err(unmanaged(if link.is_dir() { "a directory" } else { "a file" }))
        }
        Err(error) => Err(TreeError::io("inspect", link)(error).into()),
    }
}

fn dir_name(link: &Path) -> OsString {
    sibling_name(link, ".releases")
}

fn sibling_name(link: &Path, suffix: &str) -> OsString {
    [".".as_ref(), link.file_name().unwrap_or_default(), suffix.as_ref()].into_iter().collect()
}

/// Returns the directory that holds the releases of the symlink at `link`.
pub(super) fn releases_path(link: &Path) -> PathBuf {
    link.with_file_name(dir_name(link))
}

/// Returns the directory that holds the shared data of the symlink at `link`.
pub(super) fn shared_path(link: &Path) -> PathBuf {
    link.with_file_name(sibling_name(link, ".shared"))
}

/// Returns the directory in which the peer stores the large files for the symlink at `link`.
pub(super) fn placed_root(link: &Path) -> PathBuf {
    link.with_file_name(sibling_name(link, placed::ROOT_SUFFIX))
}

/// Returns the file that relates a release, as it was unpacked, to its blob. That of a private release has another
/// extension, because its modes are the published ones, not those on disk.
pub(super) fn index_path(release: &Path, is_private: bool) -> PathBuf {
    release.with_extension(if is_private { "private-index" } else { "index" })
}

pub(super) fn load_index(release: &Path, is_private: bool) -> Option<TreeIndex> {
    TreeIndex::decode(&fs::read(index_path(release, is_private)).ok()?)
}

pub(super) fn load_kept(release: &Path) -> Option<Kept> {
    Some(Kept { dir: release.to_owned(), index: load_index(release, false).or_else(|| load_index(release, true))? })
}

/// Returns the marker of a release that has hard links. Unless the deployment asked for them, it says how much space copies
/// would have needed.
pub(super) fn linked_path(release: &Path) -> PathBuf {
    release.with_extension("linked")
}

/// Returns the marker of a release with hard links in which commands may have run.
pub(super) fn exposed_path(release: &Path) -> PathBuf {
    release.with_extension("exposed")
}

/// Returns the list of the running invocations of units that began while a release was linked.
pub(super) fn invocations_path(release: &Path) -> PathBuf {
    release.with_extension("invocations")
}

/// Returns the list of the files that other releases have changed in a release.
pub(super) fn damage_path(release: &Path) -> PathBuf {
    release.with_extension("damage")
}

/// Returns the directory in which a file or spare for a release is written, until it is durable.
pub(super) fn scratch_path(release: &Path) -> PathBuf {
    release.with_extension("scratch")
}

/// Lists the releases in their directory `dir`.
pub(super) fn releases_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.file_name().is_some_and(is_release_name))
}

pub(super) fn is_release_name(name: &OsStr) -> bool {
    let parts = name.to_str().and_then(|name| name.strip_prefix('v')?.split_once('-'));
    parts.is_some_and(|(version, id)| {
        version.parse::<u64>().is_ok() && id.len() == 8 && u32::from_str_radix(id, 16).is_ok()
    })
}

pub(super) fn create_private(dir: &Path) -> Result<(), TreeError> {
    DirBuilder::new().mode(0o700).create(dir).map_err(TreeError::io("create", dir))
}

pub(super) fn inventory_path(release: &Path) -> PathBuf {
    release.with_extension("inventory")
}

/// Returns the list of the files that `check` has written in a release. It exists only if there are any.
pub(super) fn checked_path(release: &Path) -> PathBuf {
    release.with_extension("checked")
}

/// Returns the copies or hard links that become the successor of a release.
pub(super) fn spare_path(release: &Path) -> PathBuf {
    release.with_extension("next")
}

/// Returns the directory for what was written in a release, which outlives it.
pub(super) fn displaced_path(release: &Path) -> PathBuf {
    release.with_extension("displaced")
}

/// Returns whether anything has been deployed at `link`, and not been deleted.
pub(super) fn has_releases(link: &Path) -> bool {
    releases_path(link).join(STATE_FILE).exists()
}

pub(super) fn load_inventory(release: &Path) -> Option<Inventory> {
    fs::read(inventory_path(release)).ok().filter(|bytes| !bytes.is_empty()).map(|bytes| Inventory::from_bytes(&bytes))
}

impl Releases {
    pub(super) fn open(link: &Path) -> Result<Self, DeployError> {
        let path = releases_path(link);
        let is_release = |dir: &&Path| dir.is_symlink() && has_releases(dir);
        if !path.exists()
            && let Some(outer) = link.ancestors().skip(1).find(is_release)
        {
            return Err(DeployError::Nested { path: outer.to_owned() });
        }
        let created: Vec<_> = path.ancestors().take_while(|dir| !dir.exists() && dir.file_name().is_some()).collect();
        let root = Root::open(&path).map_err(TreeError::io("open", &path))?;
        for dir in created {
            make_reachable(dir).map_err(TreeError::io("set the mode of", dir))?;
        }
        Ok(Self { link: link.to_owned(), root, spare_lock: Arc::default(), spare_waiters: AtomicUsize::default() })
    }

    pub(super) fn is_current(&self) -> bool {
        self.root.is_current()
    }

    /// Loads the state, without the releases that have been deleted.
    pub(super) fn load(&self) -> Result<State, DeployError> {
        let path = self.root.path.join(STATE_FILE);
        let mut state = match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).unwrap_or_else(|error| {
                warn!("[Deploy] {} is damaged ({error}); deploying again", path.display());
                State { is_adopted: true, ..State::default() }
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                State { is_adopted: matches!(linked_release(&self.link), Ok(Some(_))), ..State::default() }
            }
            Err(error) => return Err(TreeError::io("read", &path)(error).into()),
        };
        // The service outlives its files, so their loss does not make the machine a new one.
        state.is_adopted |= state.releases.live.as_ref().is_some_and(|live| !self.content_path(live).exists());
        let DeploymentState { live, previous, pending } = &mut state.releases;
        for slot in [live, previous, pending] {
            slot.take_if(|release| !self.content_path(release).exists());
        }
        state.trial.take_if(|trial| !self.content_path(&trial.release).exists());
        Ok(state)
    }

    pub(super) fn save(&self, state: &State) -> Result<(), DeployError> {
        let path = self.root.path.join(STATE_FILE);
        let write = || self.write_atomically(&path, &serde_json::to_vec_pretty(state)?);
        Ok(write().map_err(TreeError::io("write", &path))?)
    }

    pub(super) fn write_atomically(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace(path, |temp| {
            let mut file = File::create_new(temp)?;
            file.write_all(bytes).and_then(|()| file.sync_all())
        })
    }

    /// Points the symlink at `release`, atomically and durably.
    pub(super) fn swap(&self, release: &Release) -> Result<(), DeployError> {
        // Unpacking and checking take time, in which the path may have been taken.
        linked_release(&self.link)?;
        let mut target = Path::new(&dir_name(&self.link)).join(&release.dir);
        target.extend((!release.is_directory).then(|| self.file_name()));
        Ok(self.replace(&self.link, |temp| symlink(&target, temp)).map_err(TreeError::io("replace", &self.link))?)
    }

    /// Removes the symlink, for lack of a release to return to.
    pub(super) fn unlink(&self) -> Result<(), DeployError> {
        if linked_release(&self.link)?.is_some() {
            fs::remove_file(&self.link).map_err(TreeError::io("delete", &self.link))?;
        }
        Ok(())
    }

    /// Deletes the symlink, the releases and the state. The shared data stays, and so does what was set aside.
    pub(super) fn delete_all(&self) -> Result<(), DeployError> {
        self.unlink()?;
        self.save(&State::default())?;
        self.prune(None)?;
        // The service has been stopped, and no later change would delete a release in which a process lingers.
        releases_in(self.path()).for_each(|release| self.delete_release(&release));
        fs::remove_file(self.root.path.join(STATE_FILE))?;
        // The log names a release that could not be deleted.
        drop(fs::remove_dir(self.path()));
        Ok(())
    }

    /// Returns the group that a setgid directory passes on. Release 0.2.0 cleared the bit on the releases' directory.
    pub(super) fn inherited_group(&self) -> Option<u32> {
        let own = fs::metadata(self.path()).ok()?;
        let parent = fs::metadata(self.link.parent()?).ok().filter(|parent| parent.gid() == own.gid());
        let may_assign = geteuid().is_root() || getgroups().is_ok_and(|all| all.contains(&Gid::from_raw(own.gid())));
        let is_inherited =
            own.mode() & SETGID != 0 || (may_assign && parent.is_some_and(|dir| dir.mode() & SETGID != 0));
        is_inherited.then(|| own.gid())
    }

    pub(super) fn path(&self) -> &Path {
        &self.root.path
    }

    pub(super) fn link(&self) -> &Path {
        &self.link
    }

    pub(super) fn command_marker(&self) -> PathBuf {
        self.root.path.join(COMMAND_FILE)
    }

    pub(super) fn shared_dir(&self) -> PathBuf {
        shared_path(&self.link)
    }

    pub(super) fn dir(&self, release: &Release) -> PathBuf {
        self.root.path.join(&release.dir)
    }

    /// Returns the path of the release's file or directory.
    pub(super) fn content_path(&self, release: &Release) -> PathBuf {
        if release.is_directory { self.dir(release) } else { self.dir(release).join(self.file_name()) }
    }

    pub(super) fn file_name(&self) -> &OsStr {
        self.link.file_name().unwrap_or_default()
    }

    /// Creates an entry under a temporary name, renames it to `path` and syncs the directory.
    fn replace(&self, path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let temp = self.root.path.join(TEMP_NAME);
        // A crash may have left one. If it cannot be removed, `create` reports that.
        drop(fs::remove_file(&temp));
        create(&temp)?;
        fs::rename(&temp, path)?;
        match File::open(path.parent().unwrap_or(path))?.sync_all() {
            // Some file systems cannot sync directories.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }
}
