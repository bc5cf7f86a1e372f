//! An open blob, plain or layered.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use shared::content::manifest::Manifest;
use shared::wire::layout::Layout;

use crate::verification::Verification;

/// Stays readable after the blob is deleted. Clones share the open files.
#[derive(Debug, Clone)]
pub struct Blob {
    layout: Arc<Layout>,
    /// The first pack, which has its data at the blob's own offsets.
    own: Arc<File>,
    others: Vec<Arc<File>>,
    verification: Option<Arc<Verification>>,
}

/// Reads a [`Blob`] sequentially.
#[derive(Debug)]
pub struct Reader<'a> {
    blob: &'a Blob,
    position: u64,
}

impl Blob {
    /// Wraps a file that holds, or will hold, a whole blob.
    pub fn plain(file: File) -> io::Result<Self> {
        let size_bytes = file.metadata()?.len();
        Ok(Self::growing(file, size_bytes))
    }

    /// Like [`Self::plain`], for a file that has not reached its length.
    pub fn growing(file: File, size_bytes: u64) -> Self {
        Self::new(Layout::whole(String::new(), size_bytes), Arc::new(file), Vec::new())
    }

    pub(crate) fn new(layout: Layout, own: Arc<File>, others: Vec<Arc<File>>) -> Self {
        Self { layout: Arc::new(layout), own, others, verification: None }
    }

    /// Returns a handle whose reads fail unless the chunks that they touch match `manifest`.
    #[must_use]
    pub fn verifying(&self, manifest: Arc<Manifest>) -> Self {
        Self { verification: Some(Arc::new(Verification::new(manifest))), ..self.clone() }
    }

    /// Returns the manifest that reads are verified against.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.verification.as_ref().map(|verification| &*verification.manifest)
    }

    /// Returns whether a read has failed verification.
    pub fn is_corrupt(&self) -> bool {
        self.verification.as_ref().is_some_and(|verification| verification.has_failed())
    }

    pub fn size_bytes(&self) -> u64 {
        self.layout.size_bytes()
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the file that was written for this blob. It is the whole blob unless that is layered.
    pub fn own_file(&self) -> &File {
        &self.own
    }

    pub fn as_plain(&self) -> Option<&File> {
        self.others.is_empty().then_some(&self.own)
    }

    /// Returns the metadata of [`Self::own_file`], whose inode identifies this copy of the blob.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.own.metadata()
    }

    /// Returns the files in the order of the layout's packs.
    pub fn packs(&self) -> impl Iterator<Item = &Arc<File>> {
        std::iter::once(&self.own).chain(&self.others)
    }

    /// Returns the files and ranges that hold a range of the blob, unverified.
    pub fn slices(&self, range: Range<u64>) -> impl Iterator<Item = (&File, Range<u64>)> {
        self.layout
            .extents_in(range)
            .filter_map(|extent| Some((&**self.packs().nth(extent.pack)?, extent.offset..extent.offset + extent.len)))
    }

    /// Returns whether all of `range` is in the packs of earlier blobs.
    pub fn is_inherited(&self, range: Range<u64>) -> bool {
        !self.others.is_empty() && self.layout.extents_in(range).all(|extent| extent.pack != 0)
    }

    pub fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_unverified(buffer, offset)?;
        self.check(offset..offset + buffer.len() as u64, buffer)
    }

    /// Verifies a range as a read of it would.
    pub fn verify(&self, range: Range<u64>) -> io::Result<()> {
        self.check(range, &[])
    }

    fn check(&self, range: Range<u64>, known: &[u8]) -> io::Result<()> {
        let read = |buffer: &mut [u8], offset| self.read_unverified(buffer, offset);
        self.verification.as_ref().map_or(Ok(()), |verification| verification.check(range, known, read))
    }

    fn read_unverified(&self, mut buffer: &mut [u8], offset: u64) -> io::Result<()> {
        for (file, range) in self.slices(offset..offset.saturating_add(buffer.len() as u64)) {
            let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
            file.read_exact_at(buffer.split_off_mut(..len).unwrap_or_default(), range.start)?;
        }
        if buffer.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader { blob: self, position: 0 }
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.blob.size_bytes().saturating_sub(self.position);
        let count = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        self.blob.read_exact_at(buffer.get_mut(..count).unwrap_or_default(), self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Reader<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let position = match position {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(delta) => self.position.checked_add_signed(delta),
            SeekFrom::End(delta) => self.blob.size_bytes().checked_add_signed(delta),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
