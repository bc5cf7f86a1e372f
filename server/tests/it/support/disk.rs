//! A small tmpfs in a private mount namespace, which disappears when the test process exits, and other disk fixtures.

use std::fs::{File, Metadata};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::support::rerun::rerun_current_test;
use crate::support::unshare::unshare;

/// Environment variable that passes the mount point to the child process.
const MOUNT_VAR: &str = "GRAPEVINE_TEST_DISK";

/// Reruns the current test in a child process with a tmpfs of `mib` MiB. Returns the mount point in the child and
/// `None` in the parent.
///
/// Without mount namespaces, the test is skipped, or fails in CI.
pub(crate) fn small_disk(mib: u32) -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os(MOUNT_VAR) {
        return Some(dir.into());
    }
    let dir = tempfile::tempdir().unwrap();
    let script = format!("mount -t tmpfs -o size={mib}m tmpfs \"${MOUNT_VAR}\" && exec \"$@\"");
    rerun_current_test(
        unshare(&["--mount"])?
            .args(["sh", "-c", &script, "sh"])
            .arg(std::env::current_exe().unwrap())
            .env(MOUNT_VAR, dir.path()),
    );
    None
}

/// A file that uses all free space on a disk. Deleted when dropped.
pub(crate) struct DiskFiller(PathBuf);

impl DiskFiller {
    pub(crate) fn fill(dir: &Path) -> Self {
        let path = dir.join("full");
        let mut file = File::create(&path).unwrap();
        for size in [1 << 20, 4096, 1] {
            let piece = vec![1; size];
            while file.write_all(&piece).is_ok() {}
        }
        Self(path)
    }
}

impl Drop for DiskFiller {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).unwrap();
    }
}

/// Asserts that a file in a new release is a clone of `original` or, where the file system has none, a hard link to it.
#[track_caller]
pub(crate) fn assert_reused(path: &Path, original: &Metadata) {
    let probe = tempfile::tempfile_in(path.parent().unwrap()).unwrap();
    let has_clones = rustix::fs::ioctl_ficlone(probe, File::open(path).unwrap()).is_ok();
    let found = path.metadata().unwrap();
    assert_eq!((found.ino() != original.ino(), found.modified().unwrap()), (has_clones, original.modified().unwrap()));
}
