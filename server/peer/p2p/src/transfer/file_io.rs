//! File operations with a Linux fast path that not every file system, kernel or sandbox supports. All of them block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use grapevine_base::os;
use rustix::io::Errno;

/// Copies `len_bytes` between two files at the given offsets. File systems with reflinks share the blocks.
pub(super) fn copy_range(source: &File, from: u64, target: &File, to: u64, len_bytes: u32) -> io::Result<()> {
    let len = len_bytes as usize;
    let (mut read_at, mut write_at) = (from, to);
    if os::copy_range(source, &mut read_at, target, &mut write_at, len) == Ok(len) {
        return Ok(());
    }
    // Lack of support shows as one of many error codes, or as a short count. A real error recurs here.
    let mut bytes = vec![0; len];
    source.read_exact_at(&mut bytes, from)?;
    target.write_all_at(&bytes, to)
}

/// Reads a byte range from the disk rather than the page cache, and does not leave it in the cache.
pub(super) fn read_uncached(file: &File, offset: u64, len_bytes: u32) -> io::Result<Vec<u8>> {
    // Only advice: the read works without it.
    let evict = || os::evict(file, offset, len_bytes.into()).unwrap_or_default();
    // Read-ahead would be evicted before its use.
    os::disable_read_ahead(file).unwrap_or_default();
    let mut bytes = vec![0; len_bytes as usize];
    evict();
    file.read_exact_at(&mut bytes, offset)?;
    evict();
    Ok(bytes)
}

/// Whether a read failed because the data is lost: truncation, a bad sector or a file system checksum error.
pub(super) fn is_data_loss(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
        || Errno::from_io_error(error)
            .is_some_and(|code| matches!(code, Errno::IO | Errno::BADMSG) || os::is_corruption(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_crosses_file_systems_and_rejects_a_short_source() {
        let (source, target) = (tempfile::tempfile().unwrap(), tempfile::tempfile_in("/dev/shm").unwrap());
        source.write_all_at(b"grapevine", 0).unwrap();
        copy_range(&source, 5, &target, 1, 4).unwrap();
        assert_eq!(read_uncached(&target, 0, 5).unwrap(), b"\0vine");
        assert!(is_data_loss(&copy_range(&source, 5, &target, 0, 5).unwrap_err()));
    }
}
