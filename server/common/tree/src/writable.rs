//! Changes the entries of a directory that was published as read-only.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;

const OWNER_MAY_WRITE: u32 = 0o200;

/// Runs `change` while the owner of `dir` may write to it, and then syncs the directory.
pub fn with_writable<T>(dir: &File, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let permissions = dir.metadata()?.permissions();
    let is_read_only = permissions.mode() & OWNER_MAY_WRITE == 0;
    if is_read_only {
        dir.set_permissions(Permissions::from_mode(permissions.mode() | OWNER_MAY_WRITE))?;
    }
    let result = change();
    if is_read_only {
        dir.set_permissions(permissions)?;
    }
    match dir.sync_all() {
        // Some file systems cannot sync directories.
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => result.and(Err(error)),
        _ => result,
    }
}
