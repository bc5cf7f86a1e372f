//! Copies file data without filling its holes. File systems with reflinks share the copied blocks.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;

use rustix::fs::SeekFrom::{Data, Hole};
use rustix::fs::seek;
use rustix::io::Errno;

use crate::direct;

/// Smaller ranges are not searched for holes, which saves three system calls per file.
const MIN_SPARSE_BYTES: u64 = 256 << 10;

/// Copies `range` of `source` into the empty file `target`. May move the positions of both.
///
/// # Errors
/// Fails on an I/O error or if `source` is too short.
pub fn copy(source: &File, range: Range<u64>, target: &File) -> io::Result<()> {
    if range.end - range.start < MIN_SPARSE_BYTES {
        return copy_data(source, range, target);
    }
    if source.metadata()?.len() < range.end {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if range.start == 0 && range.end >= direct::MIN_BYTES {
        return direct::copy(source, range.end, target, None);
    }
    let mut from = range.start;
    while let Some(data) = next_data(source, from..range.end) {
        (&*target).seek(SeekFrom::Start(data.start - range.start))?;
        from = data.end;
        copy_data(source, data, target)?;
    }
    target.set_len(range.end - range.start)
}

/// Returns the first part of `range` that is not a hole. Without support for holes, that is all of it.
fn next_data(file: &File, range: Range<u64>) -> Option<Range<u64>> {
    let start = match seek(file, Data(range.start)) {
        Err(Errno::NXIO) => return None,
        found => found.unwrap_or(range.start).max(range.start),
    };
    let end = seek(file, Hole(start)).ok().filter(|end| *end > start).map_or(range.end, |end| end.min(range.end));
    (start < end).then_some(start..end)
}

fn copy_data(mut source: &File, range: Range<u64>, mut target: &File) -> io::Result<()> {
    source.seek(SeekFrom::Start(range.start))?;
    let len = range.end - range.start;
    if io::copy(&mut source.take(len), &mut target)? < len { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};

    use super::*;

    #[test]
    fn any_range_is_copied_and_holes_take_no_space() {
        const MIB: u64 = 1 << 20;
        let source = tempfile::tempfile().unwrap();
        source.set_len(8 * MIB).unwrap();
        for offset in [MIB + 1, 5 * MIB - 3] {
            source.write_all_at(b"data", offset).unwrap();
        }
        let read = |file: &File, range: Range<u64>| {
            let mut bytes = vec![1; usize::try_from(range.end - range.start).unwrap()];
            file.read_exact_at(&mut bytes, range.start).unwrap();
            bytes
        };
        for range in [0..8 * MIB, MIB + 2..5 * MIB - 1, 2 * MIB..3 * MIB, 6 * MIB..8 * MIB, MIB..MIB + 9, 0..0] {
            let target = tempfile::tempfile().unwrap();
            copy(&source, range.clone(), &target).unwrap();
            let found = target.metadata().unwrap();
            assert!(read(&target, 0..found.len()) == read(&source, range.clone()), "{range:?}");
            assert!(found.blocks() * 512 < MIB, "{range:?}");
        }
        assert!(copy(&source, 0..9 * MIB, &tempfile::tempfile().unwrap()).is_err());
    }
}
