//! Copies large files with direct I/O. A buffered copy would fill the page cache with a second copy of the data, which
//! costs more CPU time than reading and hashing it, and would leave all writing to the final sync.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use grapevine_base::os;
use rustix::fs::SeekFrom::Data;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl, seek};
use rustix::io::Errno;

/// Smaller files are better copied through the page cache, where their readers then find them.
pub const MIN_BYTES: u64 = 32 << 20;
const BUFFER_BYTES: usize = 2 << 20;
const CACHED_BUFFER_BYTES: usize = 256 << 10;
/// Satisfies the alignment of direct I/O on common disks.
const BLOCK_BYTES: usize = 4096;
static ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
/// Shorter runs of zeros are written, so that scattered ones cause neither small writes nor fragmentation.
const MIN_HOLE_BYTES: usize = 64 << 10;

/// Copies the first `len` bytes of `source` into the empty file `target`, and adds them to `hasher` if there is one.
/// Zeros become holes, and file systems with reflinks share the blocks. The caller must still sync `target`.
///
/// # Errors
/// Fails on an I/O error or if `source` is too short.
pub fn copy(source: &File, len: u64, target: &File, mut hasher: Option<&mut blake3::Hasher>) -> io::Result<()> {
    if source.metadata()?.len() < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let is_cloned = os::clone_into(target, source).is_ok();
    let mut target = DirectFile::new(target)?;
    let mut storage = vec![0; BUFFER_BYTES + BLOCK_BYTES];
    let aligned = storage.as_ptr().align_offset(BLOCK_BYTES).min(BLOCK_BYTES);
    for offset in (0..len).step_by(BUFFER_BYTES) {
        let count = usize::try_from(len - offset).unwrap_or(usize::MAX).min(BUFFER_BYTES);
        if hasher.is_none() && (is_cloned || is_hole(source, offset, count)) {
            continue;
        }
        let buffer = storage.get_mut(aligned..aligned + count).unwrap_or_default();
        source.read_exact_at(buffer, offset)?;
        if let Some(hasher) = &mut hasher {
            hasher.update(buffer);
        }
        if !is_cloned {
            target.write_sparse(buffer, offset)?;
        }
    }
    target.use_cache()?;
    // Last, because a file system without holes would first fill the file with zeros.
    target.file.set_len(len)
}

/// Writes `len` bytes to the empty file `target`, taking each part and its offset from `read`. Zeros become holes. The
/// caller must still sync `target`.
pub fn write(len: u64, target: &File, mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>) -> io::Result<()> {
    let is_large = len >= MIN_BYTES;
    let mut target = DirectFile::if_large(target, len)?;
    let capacity =
        usize::try_from(len).unwrap_or(usize::MAX).min(if is_large { BUFFER_BYTES } else { CACHED_BUFFER_BYTES });
    let mut storage = vec![0; capacity + if is_large { BLOCK_BYTES } else { 0 }];
    let aligned = storage.as_ptr().align_offset(BLOCK_BYTES).min(storage.len() - capacity);
    for offset in (0..len).step_by(capacity.max(1)) {
        let count = usize::try_from(len - offset).unwrap_or(usize::MAX).min(capacity);
        let buffer = storage.get_mut(aligned..aligned + count).unwrap_or_default();
        read(buffer, offset)?;
        if len < MIN_HOLE_BYTES as u64 {
            return target.write(buffer, offset);
        }
        target.write_sparse(buffer, offset)?;
    }
    target.use_cache()?;
    target.file.set_len(len)
}

/// Fills a hole of `len` bytes at `offset` of `target` from `read`. `storage` is a buffer that calls can share.
pub(crate) fn write_at(
    target: &File,
    offset: u64,
    len: usize,
    storage: &mut Vec<u8>,
    read: impl FnOnce(&mut [u8]) -> io::Result<()>,
) -> io::Result<()> {
    storage.resize(len + BLOCK_BYTES, 0);
    let aligned = storage.as_ptr().align_offset(BLOCK_BYTES).min(BLOCK_BYTES);
    let buffer = storage.get_mut(aligned..aligned + len).unwrap_or_default();
    read(buffer)?;

    let mut target = DirectFile::if_large(target, target.metadata()?.len())?;
    target.write_sparse(buffer, offset)?;
    target.use_cache()
}

fn is_hole(file: &File, offset: u64, len: usize) -> bool {
    seek(file, Data(offset)).map_or_else(|error| error == Errno::NXIO, |data| data >= offset + len as u64)
}

/// A file that is written directly for as long as its file system accepts that.
struct DirectFile<'a> {
    file: &'a File,
    /// The flags to restore, while direct I/O is on.
    cached_flags: Option<OFlags>,
}

impl<'a> DirectFile<'a> {
    fn new(file: &'a File) -> io::Result<Self> {
        let flags = fcntl_getfl(file)?;
        Ok(Self { file, cached_flags: os::bypass_cache(file, flags).ok().map(|()| flags) })
    }

    fn if_large(file: &'a File, len: u64) -> io::Result<Self> {
        if len >= MIN_BYTES { Self::new(file) } else { Ok(Self { file, cached_flags: None }) }
    }

    fn use_cache(&mut self) -> io::Result<()> {
        Ok(self.cached_flags.take().map_or(Ok(()), |flags| fcntl_setfl(self.file, flags))?)
    }

    fn write_sparse(&mut self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        let is_zero = |piece: &[u8]| piece.chunks(BLOCK_BYTES).all(|block| ZERO_BLOCK.starts_with(block));
        while let Some(starts_with_hole) = bytes.chunks(MIN_HOLE_BYTES).next().map(is_zero) {
            let run = bytes.chunks(MIN_HOLE_BYTES).take_while(|piece| is_zero(piece) == starts_with_hole);
            let (run, rest) = bytes.split_at(run.map(<[u8]>::len).sum());
            if !starts_with_hole {
                self.write(run, offset)?;
            }
            (bytes, offset) = (rest, offset + run.len() as u64);
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.file.write_all_at(bytes, offset) {
            // The end of the file is not aligned, or the disk has larger blocks.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && self.cached_flags.is_some() => {
                self.use_cache()?;
                self.file.write_all_at(bytes, offset)
            }
            written => written,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Seek as _, Write as _};
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn file_with(content: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content).unwrap();
        file
    }

    fn data(len: usize) -> Vec<u8> {
        (1..=251).cycle().take(len).collect()
    }

    /// Copies `content`, checks the result and returns the space that it takes.
    fn copy_and_compare(content: &[u8]) -> u64 {
        let (mut target, mut hasher, mut copied) = (file_with(&[]), blake3::Hasher::new(), Vec::new());
        copy(&file_with(content), content.len() as u64, &target, Some(&mut hasher)).unwrap();
        assert!(!fcntl_getfl(&target).unwrap().contains(OFlags::DIRECT));
        // Without a hasher, the holes of the first copy are skipped.
        let mut second = file_with(&[]);
        copy(&target, content.len() as u64, &second, None).unwrap();
        for file in [&mut target, &mut second] {
            copied.clear();
            file.rewind().and_then(|()| file.read_to_end(&mut copied)).unwrap();
            assert!(copied == content, "{} bytes", content.len());
        }
        assert_eq!(hasher.finalize(), blake3::hash(content));
        target.metadata().unwrap().blocks() * 512
    }

    #[test]
    fn copies_aligned_and_unaligned_lengths() {
        for len in [0, 1, BLOCK_BYTES, BUFFER_BYTES - 1, BUFFER_BYTES, BUFFER_BYTES + 1, 2 * BUFFER_BYTES + 5000] {
            copy_and_compare(&data(len));
        }
    }

    #[test]
    fn zeros_become_holes() {
        let content = [data(100_001), vec![0; 2 * BUFFER_BYTES], data(7), vec![0; BUFFER_BYTES]].concat();
        let source = file_with(&content);
        let shares_blocks = os::clone_into(&file_with(&[]), &source).is_ok();
        assert!(copy_and_compare(&content) <= 256 << 10 || shares_blocks);
    }

    #[test]
    fn short_source_is_an_error() {
        let error = copy(&file_with(b"abc"), 4, &file_with(&[]), None).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
