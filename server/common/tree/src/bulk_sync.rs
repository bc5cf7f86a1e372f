//! Makes many files durable with one `syncfs` call, where that call can be trusted.

use std::fs::File;
use std::io;

use grapevine_base::os;
use rustix::fs::fstatfs;
use rustix::system::uname;

/// Magic numbers of ext4, XFS, Btrfs and overlayfs. Elsewhere, as on FUSE, `syncfs` can succeed without syncing.
const SYNCFS_FILE_SYSTEMS: [i128; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0x794C_7630];
/// The first Linux release whose `syncfs` reports write errors.
const SYNCFS_KERNEL: [u32; 2] = [5, 8];

/// Whether [`sync_file_system`] makes the files below `dir` durable. If not, sync each file.
pub fn is_supported(dir: &File) -> bool {
    let kind = fstatfs(dir).and_then(os::file_system_magic);
    kind.is_ok_and(|kind| is_syncfs_reliable(kind, &uname().release().to_string_lossy()))
}

/// Syncs the whole file system of `dir`, including other programs' data.
///
/// # Errors
/// A write failed, or a sandbox forbids the call.
pub fn sync_file_system(dir: &File) -> io::Result<()> {
    Ok(os::sync_file_system(dir)?)
}

fn is_syncfs_reliable(file_system: i128, kernel: &str) -> bool {
    let release = kernel.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    SYNCFS_FILE_SYSTEMS.contains(&file_system) && release.ge(SYNCFS_KERNEL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_is_trusted_only_where_it_syncs_and_reports_errors() {
        let (ext4, fuse) = (0xEF53, 0x6573_5546);
        assert!(["5.8.0", "5.15.0-91-generic", "6.1-rc1"].iter().all(|kernel| is_syncfs_reliable(ext4, kernel)));
        assert!(!["5.7.19", "4.18.0-553.el8", ""].iter().any(|kernel| is_syncfs_reliable(ext4, kernel)));
        assert!(!is_syncfs_reliable(fuse, "6.1.0"));
    }
}
