//! Data directory locking, ownership checks and permissions.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use grapevine_base::{private_file, run_as};
use grapevine_storage::store::LOCK_FILE;
use rustix::process::{Gid, Uid, geteuid};
use tracing::warn;

use crate::commands::BadInput;

/// How the names of the entries begin that hold metadata, content or keys. Each also covers journals and quarantined
/// copies. The directory itself stays as it is, because it may have an export or other programs' files.
const PRIVATE_ENTRIES: [&str; 18] = [
    "grapevine.db",
    "fleet.sqlite",
    "peer.sqlite",
    "export.sqlite",
    "contents",
    "cache",
    "peers",
    "openings",
    "cluster",
    "identity.key",
    "tls.key",
    "tls-ca.key",
    "users.json",
    "sessions.json",
    "database.json",
    "deployments.json",
    "changes.json",
    "audit.log",
];

/// Makes root act as the user who owns a data directory. That user's server could not use files written by root, and
/// their symlinks could redirect root's writes.
///
/// # Errors
/// Fails if the process runs as root and a third user owns a symlink in the path, or the user cannot be switched.
pub(super) fn act_as_owner(dir: &Path) -> Result<(), BadInput> {
    if !geteuid().is_root() {
        return Ok(());
    }
    // Strip any trailing slash, which would make `symlink_metadata` follow a symlink.
    let dir: PathBuf = dir.components().collect();
    let refusal = |uid| BadInput::Others(dir.display().to_string(), uid);
    // The lock file belongs to the user who runs the server.
    let found = fs::symlink_metadata(dir.join(LOCK_FILE)).or_else(|_none| fs::metadata(&dir));
    let (uid, gid) = found.map_or((0, 0), |found| (found.uid(), found.gid()));
    let mut links = dir.ancestors().filter_map(|part| fs::symlink_metadata(part).ok()).filter(fs::Metadata::is_symlink);
    if let Some(link) = links.find(|link| ![0, uid].contains(&link.uid())) {
        return Err(refusal(link.uid()));
    }
    if uid == 0 {
        return Ok(());
    }
    // The owner may have no account here, as with a container's volume.
    let user = uzers::get_user_by_uid(uid);
    let groups = user.as_ref().and_then(uzers::User::groups).unwrap_or_default();
    let groups: Vec<_> = groups.iter().map(|group| Gid::from_raw(group.gid())).collect();
    let group = Gid::from_raw(user.map_or(gid, |user| user.primary_group_id()));
    run_as::assume(Uid::from_raw(uid), group, &groups).map_err(|_not_permitted| refusal(uid))
}

/// Takes away the access of other users, who have it in a directory from `mkdir`, a volume or a copy.
pub(super) fn close_to_others(dir: &Path) {
    let is_private = |name: &str| {
        let mut endings = PRIVATE_ENTRIES.iter().filter_map(|start| name.strip_prefix(start));
        endings.any(|ending| ending.is_empty() || ending.starts_with(['.', '-']))
    };
    // The lock reports a directory that is unusable.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_private)
            && let Err(error) = private_file::close(&entry.path())
        {
            warn!("failed to close {} to other users: {error}", entry.path().display());
        }
    }
}

/// Creates the data directory if needed and locks it, since concurrent processes would corrupt it.
pub(super) fn lock(dir: &Path) -> anyhow::Result<DataDirLock> {
    private_file::create_dir(dir).with_context(|| format!("failed to create the data directory {}", dir.display()))?;
    let path = dir.join(LOCK_FILE);
    // Do not truncate: the path may be a symlink to another file.
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
    let file = file.with_context(|| format!("failed to open {} for writing", path.display()))?;
    let dir_handle = File::open(dir).with_context(|| format!("failed to open {}", dir.display()))?;
    let in_use = || BadInput::InUse(dir.display().to_string());
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(in_use().into()),
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("failed to lock {}", path.display()));
        }
    }
    match dir_handle.try_lock() {
        Err(TryLockError::WouldBlock) => Err(in_use().into()),
        // Some file systems cannot lock directories; rely on the lock file there.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(DataDirLock { _file: file, _dir: dir_handle }),
    }
}

/// An exclusive lock on a data directory, released on drop or process exit.
#[derive(Debug)]
pub(super) struct DataDirLock {
    /// The locked `lock` file.
    _file: File,
    /// A lock on the directory itself, which holds even if the lock file is deleted and recreated.
    _dir: File,
}
