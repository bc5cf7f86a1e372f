//! Bypasses the attribute cache of NFS, FUSE and the like, in which a changed file still looks unchanged.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Remembers for each device whether it may cache attributes.
#[derive(Debug, Default)]
pub(super) struct Fresh(BTreeMap<u64, bool>);

impl Fresh {
    /// Returns the current metadata of the entry for which `stat` has returned `found`.
    pub(super) fn metadata(&mut self, location: &Path, found: Metadata) -> io::Result<Metadata> {
        if found.is_symlink() || !*self.0.entry(found.dev()).or_insert_with(|| may_cache(location)) {
            return Ok(found);
        }
        // An error is left to the next call.
        drop(refresh(location));
        fs::metadata(location)
    }
}

#[cfg(target_os = "linux")]
fn may_cache(location: &Path) -> bool {
    /// The magic numbers of ext4, XFS, Btrfs, ZFS and tmpfs.
    const LOCAL: [i128; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0x0102_1994];
    !rustix::fs::statfs(location).is_ok_and(|found| LOCAL.contains(&found.f_type.into()))
}

#[cfg(target_os = "linux")]
fn refresh(location: &Path) -> io::Result<()> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    Ok(statx(CWD, location, AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS).map(drop)?)
}

#[cfg(not(target_os = "linux"))]
fn may_cache(_location: &Path) -> bool {
    true
}

/// NFS revalidates a file when it is opened.
#[cfg(not(target_os = "linux"))]
fn refresh(location: &Path) -> io::Result<()> {
    use rustix::fs::{Mode, OFlags, open};
    Ok(open(location, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).map(drop)?)
}
