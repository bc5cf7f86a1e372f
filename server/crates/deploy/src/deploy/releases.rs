//! A deployment's files on disk. All functions block.
//!
//! ```text
//! live -> .live.releases/v8-1f2e3d4c
//! .live.releases/state.json
//! .live.releases/v7-9a8b7c6d/
//! .live.releases/v8-1f2e3d4c/
//! ```

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use grapevine_base::free_space::check_free_space;
use grapevine_tree::TreeError;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::unpack::Plan;
use shared::wire::deployment::{Attributes, DeploymentState, Release};
use tracing::warn;

use crate::deploy::candidates::Goal;
use crate::deploy::error::DeployError;
use crate::export::directory::verified_blob;
use crate::root::Root;

const STATE_FILE: &str = "state.json";
/// A file or symlink that is about to be renamed.
const TEMP_NAME: &str = "new";

/// The locked directory that holds a deployment's releases.
#[derive(Debug)]
pub(super) struct Releases {
    link: PathBuf,
    root: Root,
}

/// Returns the name of the release directory that the symlink at `link` leads to, or `None` if nothing is there.
pub(super) fn linked_release(link: &Path) -> Result<Option<OsString>, DeployError> {
    let unmanaged = |kind| DeployError::Unmanaged { path: link.to_owned(), kind };
    match fs::read_link(link) {
        Ok(target) => match target.strip_prefix(dir_name(link)).ok().and_then(|inside| inside.iter().next()) {
            Some(release) => Ok(Some(release.to_owned())),
            None => Err(unmanaged("a symlink")),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            Err(unmanaged(if link.is_dir() { "a directory" } else { "a file" }))
        }
        Err(error) => Err(TreeError::io("inspect", link)(error).into()),
    }
}

fn dir_name(link: &Path) -> OsString {
    [".".as_ref(), link.file_name().unwrap_or_default(), ".releases".as_ref()].into_iter().collect()
}

impl Releases {
    pub(super) fn open(link: &Path) -> Result<Self, DeployError> {
        let path = link.with_file_name(dir_name(link));
        let created: Vec<_> = path.ancestors().take_while(|dir| !dir.exists() && dir.file_name().is_some()).collect();
        let root = Root::open(&path).map_err(TreeError::io("open", &path))?;
        for dir in created {
            // Services must reach the releases whatever the peer's umask is.
            fs::set_permissions(dir, Permissions::from_mode(0o755)).map_err(TreeError::io("set the mode of", dir))?;
        }
        Ok(Self { link: link.to_owned(), root })
    }

    pub(super) fn is_current(&self) -> bool {
        self.root.is_current()
    }

    /// Loads the state, without the releases that have been deleted.
    pub(super) fn load(&self) -> Result<DeploymentState, DeployError> {
        let path = self.root.path.join(STATE_FILE);
        let mut state = match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).unwrap_or_else(|error| {
                warn!("[Deploy] {} is damaged ({error}); deploying again", path.display());
                DeploymentState::default()
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => DeploymentState::default(),
            Err(error) => return Err(TreeError::io("read", &path)(error).into()),
        };
        for slot in [&mut state.live, &mut state.previous, &mut state.pending] {
            slot.take_if(|release| !self.content_path(release).exists());
        }
        Ok(state)
    }

    pub(super) fn save(&self, state: &DeploymentState) -> Result<(), DeployError> {
        let path = self.root.path.join(STATE_FILE);
        let write = |temp: &Path| {
            let mut file = File::create_new(temp)?;
            file.write_all(&serde_json::to_vec_pretty(state)?).and_then(|()| file.sync_all())
        };
        Ok(self.replace(&path, write).map_err(TreeError::io("write", &path))?)
    }

    /// Unpacks `goal` into a new release and syncs it. `base` supplies the unchanged files.
    pub(super) fn stage(
        &self,
        goal: &Goal,
        base: Option<&Release>,
        attributes: Attributes,
        keep_free_bytes: Option<u64>,
    ) -> Result<Release, DeployError> {
        let blob = open_blob(goal)?;
        let base = base.map(|base| self.dir(base));
        let plan = Plan::new(&blob, self.file_name(), base.as_deref(), attributes)?;
        check_free_space(&self.root.path, plan.needed_bytes(), keep_free_bytes)
            .map_err(TreeError::io("unpack into", &self.root.path))?;
        let (file, version) = (goal.update.file.clone(), goal.update.version);
        let dir = format!("v{version}-{:08x}", getrandom::u32().unwrap_or_default());
        let (is_directory, content) = (plan.is_directory(), goal.content);
        let release = Release { dir, is_directory, file, version, content, publisher: None, attributes };
        let path = self.dir(&release);
        DirBuilder::new().mode(0o700).create(&path).map_err(TreeError::io("create", &path))?;
        plan.unpack(&path)?;
        Ok(release)
    }

    /// Whether `release`, which was unpacked from the content of `goal`, still has all of it.
    pub(super) fn is_intact(&self, release: &Release, goal: &Goal) -> Result<bool, DeployError> {
        Ok(Plan::new(&open_blob(goal)?, self.file_name(), Some(&self.dir(release)), release.attributes)?.is_in_base())
    }

    /// Points the symlink at `release`, atomically and durably.
    pub(super) fn swap(&self, release: &Release) -> Result<(), DeployError> {
        // Unpacking and checking take time, in which the path may have been taken.
        linked_release(&self.link)?;
        let mut target = Path::new(&dir_name(&self.link)).join(&release.dir);
        target.extend((!release.is_directory).then(|| self.file_name()));
        Ok(self.replace(&self.link, |temp| symlink(&target, temp)).map_err(TreeError::io("replace", &self.link))?)
    }

    /// Deletes the releases that neither the state nor the symlink refers to.
    pub(super) fn prune(&self) -> Result<(), DeployError> {
        let state = self.load()?;
        let linked = linked_release(&self.link).ok().flatten();
        let kept = [&state.live, &state.previous, &state.pending].into_iter().flatten();
        let kept: Vec<&OsStr> = kept.map(|release| release.dir.as_ref()).chain(linked.as_deref()).collect();
        for entry in fs::read_dir(&self.root.path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if is_release_name(&name)
                && !kept.contains(&&*name)
                && let Err(error) = remove_tree(&entry.path())
            {
                warn!("[Deploy] failed to delete the old release {}: {error}", entry.path().display());
            }
        }
        Ok(())
    }

    pub(super) fn dir(&self, release: &Release) -> PathBuf {
        self.root.path.join(&release.dir)
    }

    /// Returns the path of the release's file or directory.
    pub(super) fn content_path(&self, release: &Release) -> PathBuf {
        if release.is_directory { self.dir(release) } else { self.dir(release).join(self.file_name()) }
    }

    fn file_name(&self) -> &OsStr {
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

fn open_blob(goal: &Goal) -> io::Result<File> {
    File::open(verified_blob(std::slice::from_ref(&goal.blob_dir), &goal.content.to_string())?)
}

fn is_release_name(name: &OsStr) -> bool {
    let parts = name.to_str().and_then(|name| name.strip_prefix('v')?.split_once('-'));
    parts.is_some_and(|(version, id)| {
        version.parse::<u64>().is_ok() && id.len() == 8 && u32::from_str_radix(id, 16).is_ok()
    })
}
