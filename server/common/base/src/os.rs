//! The system calls that only Linux has. Elsewhere they fail with `ENOSYS`, as they do under an old kernel or in a
//! sandbox, so a caller needs one fallback for all three.

#![cfg_attr(not(target_os = "linux"), expect(unused_imports, unused_variables, reason = "the calls are left out"))]

use std::fs::File;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd as _};
use std::path::Path;

use rustix::fs::{self, AtFlags, CWD, FallocateFlags, Mode, OFlags, Stat};
use rustix::io::{Errno, Result};
use rustix::process::{Gid, Uid};
use rustix::thread;

pub const IS_LINUX: bool = cfg!(target_os = "linux");

macro_rules! on_linux {
    ($call:expr) => {{
        #[cfg(target_os = "linux")]
        let result = $call;
        #[cfg(not(target_os = "linux"))]
        let result = Err(Errno::NOSYS);
        result
    }};
}

/// Returns the permission bits, with set-user-ID, set-group-ID and sticky.
#[cfg_attr(target_os = "linux", expect(clippy::useless_conversion, reason = "a mode has 16 bits on macOS"))]
pub fn permissions(stat: &Stat) -> u32 {
    u32::from(stat.st_mode) & 0o7777
}

/// Returns whether `error` reports damaged file system structures.
pub fn is_corruption(error: Errno) -> bool {
    let code: Result<Errno> = on_linux!(Ok(Errno::UCLEAN));
    code == Ok(error)
}

/// Creates a file without a name in the directory `path`, which is relative to `dir`.
pub fn create_unnamed(dir: impl AsFd, path: &Path, mode: Mode) -> Result<File> {
    on_linux!(fs::openat(dir, path, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, mode).map(File::from))
}

/// Creates a file in memory, which child processes inherit.
pub fn create_in_memory(name: &str) -> Result<File> {
    on_linux!(fs::memfd_create(name, fs::MemfdFlags::empty()).map(File::from))
}

/// Creates a hard link to an open file at `path`, which is relative to `dir`. Fails if the file was deleted.
pub fn link(file: &File, dir: impl AsFd, path: &Path) -> Result<()> {
    on_linux!(fs::linkat(CWD, format!("/proc/self/fd/{}", file.as_raw_fd()), dir, path, AtFlags::SYMLINK_FOLLOW))
}

/// Makes `target` share the blocks of `source`.
pub fn clone_into(target: &File, source: &File) -> Result<()> {
    on_linux!(fs::ioctl_ficlone(target, source))
}

/// Copies up to `len` bytes within the kernel, and returns their number.
pub fn copy_range(source: &File, from: &mut u64, target: &File, to: &mut u64, len: usize) -> Result<usize> {
    on_linux!(fs::copy_file_range(source, Some(from), target, Some(to), len))
}

/// Sends up to `len` bytes from the page cache, advances `offset` and returns their number.
pub fn send_file(socket: impl AsFd, file: &File, offset: &mut u64, len: usize) -> Result<usize> {
    on_linux!(fs::sendfile(socket, file, Some(offset), len))
}

/// Allocates the first `len` bytes of `file` without writing them.
pub fn allocate(file: &File, len: u64) -> Result<()> {
    on_linux!(fs::fallocate(file, FallocateFlags::empty(), 0, len))
}

/// Frees the blocks of a range, which then reads as zeros.
pub fn punch_hole(file: &File, offset: u64, len: u64) -> Result<()> {
    on_linux!(fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len))
}

/// Turns on direct I/O for `file`, whose status flags are `flags`.
pub fn bypass_cache(file: &File, flags: OFlags) -> Result<()> {
    on_linux!(fs::fcntl_setfl(file, flags | OFlags::DIRECT))
}

/// Drops a range from the page cache.
pub fn evict(file: &File, offset: u64, len: u64) -> Result<()> {
    on_linux!(fs::fadvise(file, offset, NonZeroU64::new(len), fs::Advice::DontNeed))
}

pub fn disable_read_ahead(file: &File) -> Result<()> {
    on_linux!(fs::fadvise(file, 0, None, fs::Advice::Random))
}

pub fn sync_file_system(dir: &File) -> Result<()> {
    on_linux!(fs::syncfs(dir))
}

/// Returns the magic number of a file system, as listed in `statfs(2)`.
pub fn file_system_magic(disk: fs::StatFs) -> Result<i128> {
    on_linux!(Ok(disk.f_type.into()))
}

/// Makes a network file system fetch the attributes of `path` again.
pub fn refresh_attributes(path: &Path) -> Result<()> {
    on_linux!(fs::statx(CWD, path, AtFlags::STATX_FORCE_SYNC, fs::StatxFlags::BASIC_STATS).map(drop))
}

pub fn mount_id(dir: impl AsFd) -> Result<u64> {
    on_linux!(fs::statx(dir, "", AtFlags::EMPTY_PATH, fs::StatxFlags::MNT_ID).map(|found| found.stx_mnt_id))
}

pub fn is_mount_point(path: &Path) -> Result<bool> {
    on_linux!(
        fs::statx(CWD, path, AtFlags::empty(), fs::StatxFlags::empty())
            .map(|found| found.stx_attributes.contains(fs::StatxAttributes::MOUNT_ROOT))
    )
}

pub fn set_tcp_user_timeout(socket: impl AsFd, limit_ms: u32) -> Result<()> {
    on_linux!(rustix::net::sockopt::set_tcp_user_timeout(socket, limit_ms))
}

pub fn are_huge_pages_disabled() -> Result<bool> {
    on_linux!(thread::transparent_huge_pages_are_disabled())
}

pub fn disable_huge_pages(is_disabled: bool) -> Result<()> {
    on_linux!(thread::disable_transparent_huge_pages(is_disabled))
}

/// Sets the effective user of this thread alone.
pub(crate) fn set_thread_user(user: Uid) -> Result<()> {
    on_linux!(thread::set_thread_res_uid(None, user, None))
}

/// Sets the effective group of this thread alone.
pub(crate) fn set_thread_group(group: Gid) -> Result<()> {
    on_linux!(thread::set_thread_res_gid(None, group, None))
}

pub(crate) fn set_thread_other_groups(groups: &[Gid]) -> Result<()> {
    on_linux!(thread::set_thread_groups(groups))
}
