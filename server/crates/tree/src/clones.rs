//! Tells whether a file system can share the blocks of two separate files.

use std::path::Path;

use rustix::fs::{Mode, OFlags, ioctl_ficlone, open};

/// Returns whether files in `dir` can be cloned, as on XFS and Btrfs. Leaves nothing behind.
pub fn are_supported(dir: &Path) -> bool {
    let create = || open(dir, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    create().and_then(|original| ioctl_ficlone(create()?, original)).is_ok()
}
