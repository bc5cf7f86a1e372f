//! Unpacks a downloaded directory into a staging directory, and moves it into place. All functions block.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use grapevine_tree::TreeError;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::unpack::Plan;
use rustix::fs::{Mode, OFlags};
use shared::wire::deployment::Attributes;
use tokio_util::sync::CancellationToken;

use crate::publish::error::PublishError;
use crate::publish::pull::{TEMP_PREFIX, check_stop, parent};

/// A new ext4 or XFS volume may contain this directory.
const LOST_AND_FOUND: &str = "lost+found";
const OWNER_WRITE: u32 = 0o200;

/// Deleted when dropped. Its path depends only on the destination, so the next pull finds what a killed one left.
struct Staging {
    path: PathBuf,
    /// Locked while this pull runs.
    handle: File,
    is_renamed: bool,
}

/// Creates `destination` atomically, or fills it if it is an empty directory, whose owner and mode then stay.
pub(super) fn unpack(
    archive: &File,
    destination: &Path,
    is_confidential: bool,
    stop: &CancellationToken,
) -> Result<(), PublishError> {
    let plan = Plan::new(archive, "".as_ref(), None, Attributes::default());
    let plan = plan.map(|plan| if is_confidential { plan.owner_only() } else { plan });
    check_stop(stop, destination)?;
    let plan = plan?;
    let exists = destination.symlink_metadata().is_ok();
    let staging = if exists {
        require_empty(destination)?;
        // The destination may be a mount point, or its parent read-only.
        Staging::create(destination.join(TEMP_PREFIX), destination)?
    } else {
        let hash = blake3::hash(destination.file_name().unwrap_or_default().as_bytes());
        Staging::create(parent(destination).join(format!("{TEMP_PREFIX}-{:.16}", hash.to_hex())), destination)?
    };
    let unpacked = plan.unpack(&staging.path);
    check_stop(stop, destination)?;
    unpacked?;
    if exists {
        require_empty(destination)?;
        Ok(staging.move_entries_to(destination).map_err(TreeError::io("fill", destination))?)
    } else {
        Ok(staging.rename_to(destination).map_err(TreeError::io("create", destination))?)
    }
}

fn require_empty(dir: &Path) -> Result<(), PublishError> {
    let is_ignored = |name: &OsString| name == TEMP_PREFIX || name == LOST_AND_FOUND;
    if entry_names(dir).is_ok_and(|names| names.iter().all(is_ignored)) {
        return Ok(());
    }
    let problem = "exists and is not an empty directory; choose another destination";
    Err(PublishError::Refused(format!("{} {problem}", dir.display())))
}

impl Staging {
    fn create(path: PathBuf, destination: &Path) -> Result<Self, PublishError> {
        let lock = |handle: File| match handle.try_lock() {
            Err(TryLockError::WouldBlock) => {
                Err(PublishError::Refused(format!("another pull is writing to {}", destination.display())))
            }
            // Some file systems cannot lock directories.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(handle),
        };
        if let Ok(abandoned) = open_dir(&path) {
            let _locked = lock(abandoned)?;
            remove_tree(&path).map_err(TreeError::io("delete", &path))?;
        }
        let created = DirBuilder::new().mode(0o700).create(&path).and_then(|()| open_dir(&path));
        let handle = lock(created.map_err(TreeError::io("create", &path))?)?;
        Ok(Self { path, handle, is_renamed: false })
    }

    fn rename_to(mut self, destination: &Path) -> io::Result<()> {
        fs::rename(&self.path, destination)?;
        self.is_renamed = true;
        Ok(())
    }

    /// Moves every entry or none.
    fn move_entries_to(self, dir: &Path) -> io::Result<()> {
        // Unpacking has applied the mode of the archive's root.
        self.handle.set_permissions(Permissions::from_mode(0o700))?;
        let names = entry_names(&self.path)?;
        for (moved, name) in names.iter().enumerate() {
            if let Err(error) = move_entry(&self.path.join(name), &dir.join(name)) {
                for name in names.iter().take(moved) {
                    // The first error is the one to report.
                    drop(move_entry(&dir.join(name), &self.path.join(name)));
                }
                return Err(error);
            }
        }
        // Some file systems cannot sync directories.
        drop(File::open(dir).and_then(|dir| dir.sync_all()));
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.is_renamed {
            // The next pull tries again.
            drop(remove_tree(&self.path));
        }
    }
}

/// A directory must be writable to get another parent.
fn move_entry(from: &Path, to: &Path) -> io::Result<()> {
    let found = from.symlink_metadata()?;
    let mode = found.permissions().mode();
    if !found.is_dir() || mode & OWNER_WRITE != 0 {
        return fs::rename(from, to);
    }
    let dir = open_dir(from)?;
    dir.set_permissions(Permissions::from_mode(mode | OWNER_WRITE))?;
    fs::rename(from, to).and(dir.set_permissions(found.permissions()))
}

fn open_dir(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn entry_names(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}
