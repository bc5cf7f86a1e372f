//! Bypasses the attribute cache of NFS, FUSE and the like, in which a changed file still looks unchanged.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use grapevine_base::os;
use rustix::fs::{Mode, OFlags, open, statfs};
use rustix::io::Errno;

/// Remembers for each device whether it may cache attributes.
#[derive(Debug, Default)]
pub(super) struct Fresh(BTreeMap<u64, bool>);

impl Fresh {
    /// Returns the current metadata of the entry for which `stat` has returned `found`.
    pub(super) fn metadata(&mut self, location: &Path, found: Metadata) -> io::Result<Metadata> {
        // Opening a pipe or a device has side effects.
        let is_plain = found.is_file() || found.is_dir();
        if !is_plain || !*self.0.entry(found.dev()).or_insert_with(|| may_cache(location)) {
            return Ok(found);
        }
        // An error is left to the next call.
        drop(refresh(location));
        fs::metadata(location)
    }
}

fn may_cache(location: &Path) -> bool {
    /// The magic numbers of ext4, XFS, Btrfs, ZFS and tmpfs.
    const LOCAL: [i128; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0x0102_1994];
    !statfs(location).and_then(os::file_system_magic).is_ok_and(|magic| LOCAL.contains(&magic))
}

fn refresh(location: &Path) -> io::Result<()> {
    match os::refresh_attributes(location) {
        // NFS revalidates a file when it is opened.
        Err(Errno::NOSYS) => Ok(open(location, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).map(drop)?),
        refreshed => Ok(refreshed?),
    }
}
