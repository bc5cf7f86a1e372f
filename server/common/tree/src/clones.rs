//! Tells whether a file system can share the blocks of two separate files.

use std::path::Path;

use grapevine_base::os;
use rustix::fs::{CWD, Mode};

/// Returns whether files in `dir` can be cloned, as on XFS and Btrfs. Leaves nothing behind.
pub fn are_supported(dir: &Path) -> bool {
    let create = || os::create_unnamed(CWD, dir, Mode::RUSR | Mode::WUSR);
    create().and_then(|original| os::clone_into(&create()?, &original)).is_ok()
}
