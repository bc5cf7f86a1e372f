//! An *early copy* is a large file of a future tree, which is written while its blob is being downloaded. It has no name
//! until the tree takes it, so no other user can open it, and a crash leaves nothing behind.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use grapevine_base::os;
use grapevine_blob::Blob;
use rustix::fs::{CWD, Mode};
use shared::content::bitset::BitSet;

use crate::direct;

/// Larger parts take fewer writes, but more of them stay incomplete until the download ends.
const PART_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub struct EarlyCopy {
    file: File,
    /// The position of the file's data in the blob.
    pub(super) range: Range<u64>,
    /// The numbers of the parts that the file has.
    written: BitSet,
}

/// The unit in which an early copy is written.
#[derive(Debug, Clone)]
pub struct Part {
    number: u32,
    /// The position in the blob.
    pub range: Range<u64>,
}

/// Divides the file that has this range of a blob.
pub fn parts(Range { start, end }: Range<u64>) -> impl Iterator<Item = Part> {
    let starts = (start..end).step_by(PART_BYTES);
    starts.zip(0..).map(move |(start, number)| Part { number, range: start..end.min(start + PART_BYTES as u64) })
}

impl EarlyCopy {
    /// `dir` will be the tree's parent, so that the file inherits the same ACL as the tree's other files.
    pub fn create(dir: &Path, range: Range<u64>) -> io::Result<Self> {
        let file = os::create_unnamed(CWD, dir, Mode::RUSR | Mode::WUSR)?;
        file.set_len(range.end - range.start)?;
        Ok(Self { file, range, written: BitSet::default() })
    }

    /// Writes one of the file's [`parts`], whose verified bytes `read` supplies. `storage` is a buffer that calls can share.
    pub fn write(
        &mut self,
        part: &Part,
        storage: &mut Vec<u8>,
        read: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.fill(part, storage, read)?;
        self.written.insert(part.number);
        Ok(())
    }

    /// Takes the remaining parts from `blob`, and syncs the data.
    pub(super) fn finish(&self, blob: &Blob) -> io::Result<&File> {
        let mut storage = Vec::new();
        for part in parts(self.range.clone()).filter(|part| !self.written.contains(part.number)) {
            self.fill(&part, &mut storage, |buffer| blob.read_exact_at(buffer, part.range.start))?;
        }

        // The tree's `syncfs` may not report a write that failed during the download.
        self.file.sync_data()?;
        Ok(&self.file)
    }

    /// Frees the space of a copy that the tree could not take.
    pub(super) fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)
    }

    fn fill(
        &self,
        part: &Part,
        storage: &mut Vec<u8>,
        read: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let len = usize::try_from(part.range.end - part.range.start).map_err(io::Error::other)?;
        direct::write_at(&self.file, part.range.start - self.range.start, len, storage, read)
    }
}
