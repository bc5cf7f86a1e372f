//! The free space on a peer's disk, and the part of it that must stay free.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{statfs, statvfs};
use shared::format::bytes;

use crate::os;

/// Upper bound of the default amount of disk space left free.
const MAX_KEEP_FREE_BYTES: u64 = 1 << 30;

#[derive(Debug, Clone, Copy)]
pub struct FreeSpace {
    pub free_bytes: u64,
    pub keep_free_bytes: u64,
}

impl FreeSpace {
    /// Measures the disk that holds `dir`. If its size is unknown, callers rely on write errors. Blocking.
    pub fn of(dir: &Path, keep_free_bytes: Option<u64>) -> Option<Self> {
        let disk = statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
        let usual = (disk.f_blocks.saturating_mul(disk.f_frsize) / 100).min(MAX_KEEP_FREE_BYTES);
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Some(Self { free_bytes, keep_free_bytes: keep_free_bytes.unwrap_or(usual) })
    }
}

/// Checks that `size_bytes` fit on the disk that holds `dir`. Blocking.
///
/// # Errors
/// Fails with [`io::ErrorKind::StorageFull`] if they do not.
pub fn check_free_space(dir: &Path, size_bytes: u64, keep_free_bytes: Option<u64>) -> io::Result<()> {
    let space = FreeSpace::of(dir, keep_free_bytes);
    let available = space.map_or(u64::MAX, |space| space.free_bytes.saturating_sub(space.keep_free_bytes));
    if size_bytes <= available {
        return Ok(());
    }
    let message = format!(
        "not enough disk space ({} needed, {} available after subtracting --keep-free); free space or lower --keep-free",
        bytes(size_bytes),
        bytes(available)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// ZFS frees the blocks of deleted files in the background, and [`release_deleted`] cannot wait for that.
pub fn is_slow_to_free(dir: &Path) -> bool {
    const ZFS: i128 = 0x2fc1_2fc1;
    statfs(dir).and_then(os::file_system_magic).is_ok_and(|magic| magic == ZFS)
}

/// Btrfs and XFS free the blocks of deleted files only in the background. Returns whether that was finished now.
pub fn release_deleted(dir: &Path) -> bool {
    const BTRFS_AND_XFS: [i128; 2] = [0x9123_683e, 0x5846_5342];
    statfs(dir).and_then(os::file_system_magic).is_ok_and(|magic| BTRFS_AND_XFS.contains(&magic))
        && File::open(dir).is_ok_and(|dir| os::sync_file_system(&dir).is_ok())
}
