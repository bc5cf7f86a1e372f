//! Makes the two calls that neither rustix nor nix has: write leases and `sync_file_range`. They are in a crate of their own so
//! that all others can forbid unsafe code.

use std::fs::File;

/// Returns whether `file` is provably not open elsewhere, mapped or running. There is no proof on a file system without
/// leases, or for another user's file without `CAP_LEASE`. Unlike `/proc`, a lease covers every user and container.
pub fn is_only_handle(file: &File) -> bool {
    take_and_return(file)
}

/// Starts writing `file` to the disk, without waiting. It is only advice: the sync that must follow reports any error.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has the call"))]
pub fn start_writeback(file: &File) {
    // SAFETY: `file` keeps the descriptor open, and the call takes only integers.
    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "no dependency wraps this call")]
    unsafe {
        libc::sync_file_range(std::os::fd::AsRawFd::as_raw_fd(file), 0, 0, libc::SYNC_FILE_RANGE_WRITE);
    }
}

#[cfg(target_os = "linux")]
fn take_and_return(file: &File) -> bool {
    use std::os::fd::AsRawFd as _;

    /// From `asm-generic/fcntl.h`.
    const F_SETSIG: libc::c_int = 10;
    /// These grant a lease although the file beneath them may be mapped or open.
    const OVERLAYFS_AND_FUSE: [i128; 2] = [0x794c_7630, 0x6573_5546];

    // SAFETY: `file` keeps the descriptor open, and each command below takes an integer and accesses no memory.
    #[expect(unsafe_code, reason = "no dependency wraps these commands")]
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 };

    // Opening a leased file signals the holder. The default, SIGIO, would kill this process, whereas SIGURG is ignored.
    // Closing the file would not end the lease while a child that has just been forked shares the descriptor.
    rustix::fs::fstatfs(file).is_ok_and(|disk| !OVERLAYFS_AND_FUSE.contains(&disk.f_type.into()))
        && set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(not(target_os = "linux"))]
fn take_and_return(_file: &File) -> bool {
    false
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn any_other_handle_prevents_the_proof() {
        // In a container, the usual directory may be on overlayfs.
        let path = tempfile::NamedTempFile::new_in("/dev/shm").unwrap().into_temp_path();
        let file = File::open(&path).unwrap();
        for may_write in [false, true] {
            assert!(is_only_handle(&file));
            let _other = File::options().read(true).write(may_write).open(&path).unwrap();
            assert!(!is_only_handle(&file));
        }
    }
}
