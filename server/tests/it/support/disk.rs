//! A small tmpfs in a private mount namespace, which disappears when the test process exits, and other disk fixtures.

use std::fs::{File, Metadata};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use grapevine_testbed::prerequisites::{missing, program};

use crate::support::rerun::rerun_current_test;
use crate::support::unshare::unshare;

/// Environment variable that passes the mount point to the child process.
const MOUNT_VAR: &str = "GRAPEVINE_TEST_DISK";

/// Reruns the current test in a child process with a tmpfs of `mib` MiB. Returns the mount point in the child and
/// `None` in the parent.
pub(crate) fn small_disk(mib: u32) -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os(MOUNT_VAR) {
        return Some(dir.into());
    }
    let dir = tempfile::tempdir().unwrap();
    let script = format!("mount -t tmpfs -o size={mib}m tmpfs \"${MOUNT_VAR}\" && exec \"$@\"");
    rerun_current_test(
        unshare(&["--mount"])
            .args(["sh", "-c", &script, "sh"])
            .arg(std::env::current_exe().unwrap())
            .env(MOUNT_VAR, dir.path()),
    );
    None
}

/// Requires that the test may mount through `device`, which containers often lack.
pub(crate) fn require_device(device: &str) {
    if File::options().write(true).open(device).is_err() {
        missing(&format!("access to {device}"));
    }
}

/// A file system that is unmounted when dropped.
pub(crate) struct Mount(PathBuf);

impl Mount {
    /// Runs `command` with the mount point as its last argument.
    pub(crate) fn new(command: &mut Command, at: &Path) -> Self {
        assert!(command.arg(at).status().unwrap().success(), "{command:?}");
        Self(at.to_owned())
    }

    /// Creates a file system of the given kind in the file `image`.
    pub(crate) fn image(kind: &str, image: &Path, at: &Path) -> Self {
        Self::image_with(kind, &[], image, at)
    }

    /// Like [`Self::image`], with further `options` for `mkfs`.
    pub(crate) fn image_with(kind: &str, options: &[&str], image: &Path, at: &Path) -> Self {
        // XFS needs 300 MiB.
        File::create(image).unwrap().set_len(320 << 20).unwrap();
        let mkfs = program(&format!("mkfs.{kind}"));
        assert!(Command::new(mkfs).arg("-q").args(options).arg(image).status().unwrap().success());
        require_device("/dev/loop-control");
        let mounted =
            Command::new("mount").env("LC_ALL", "C").args(["-o", "loop"]).arg(image).arg(at).output().unwrap();
        if String::from_utf8_lossy(&mounted.stderr).contains("unknown filesystem type") {
            missing(&format!("the kernel's {kind} driver"));
        }
        assert!(mounted.status.success(), "{mounted:?}");
        Self(at.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

/// Fills a disk with the file `name`, except for `free_bytes`.
pub(crate) fn leave_free(dir: &Path, name: &str, free_bytes: u64) {
    let file = File::create(dir.join(name)).unwrap();
    rustix::fs::syncfs(&file).unwrap();
    let disk = rustix::fs::statvfs(dir).unwrap();
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, disk.f_bavail * disk.f_frsize - free_bytes)
        .unwrap();
    rustix::fs::syncfs(&file).unwrap();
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

/// Asserts that an unchanged file in a new release is separate from `original`, and has its modification time.
#[track_caller]
pub(crate) fn assert_reused(path: &Path, original: &Metadata) {
    let found = path.metadata().unwrap();
    assert_ne!(found.ino(), original.ino());
    assert_eq!((found.nlink(), found.modified().unwrap()), (1, original.modified().unwrap()));
}
