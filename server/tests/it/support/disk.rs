//! A small tmpfs in a private mount namespace, which disappears when the test process exits.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::rerun::{current_test, rerun_current_test};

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
    let Some(unshare) = unshare_flags() else {
        let test = current_test();
        assert!(std::env::var_os("CI").is_none(), "{test} needs a mount namespace, and mustn't be skipped in CI");
        eprintln!("SKIPPED {test}: not permitted to mount a tmpfs in a private namespace");
        return None;
    };
    let dir = tempfile::tempdir().unwrap();
    let script = format!("mount -t tmpfs -o size={mib}m tmpfs \"${MOUNT_VAR}\" && exec \"$@\"");
    rerun_current_test(
        Command::new("unshare")
            .args(unshare)
            .args(["sh", "-c", &script, "sh"])
            .arg(std::env::current_exe().unwrap())
            .env(MOUNT_VAR, dir.path()),
    );
    None
}

/// Finds `unshare` flags that allow mounting on this machine.
fn unshare_flags() -> Option<&'static [&'static str]> {
    let candidates: [&[&str]; 2] = [&["--mount"], &["--mount", "--map-root-user"]];
    let works = |flags: &&&[&str]| {
        let tried = Command::new("unshare").args(**flags).args(["mount", "-t", "tmpfs", "tmpfs", "/tmp"]).output();
        tried.is_ok_and(|done| done.status.success())
    };
    candidates.iter().find(works).copied()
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
