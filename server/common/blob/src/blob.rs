//! An open blob, plain or layered.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use grapevine_base::os;
use shared::content::manifest::Manifest;
use shared::wire::layout::{Extent, Layout};

use crate::placed::Placed;
use crate::verification::Verification;

/// Stays readable after the blob is deleted, except for its placed files. Clones share the open files.
#[derive(Debug, Clone)]
pub struct Blob {
    layout: Arc<Layout>,
    /// The first pack, which has its data at the blob's own offsets.
    own: Arc<File>,
    others: Vec<Arc<File>>,
    /// Opened for each access, because there can be thousands.
    placed: Arc<Vec<Arc<Placed>>>,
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
        Self { layout: Arc::new(layout), own, others, placed: Arc::default(), verification: None }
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
        (self.others.is_empty() && self.placed.is_empty()).then_some(&self.own)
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
    pub fn slices(&self, range: Range<u64>) -> impl Iterator<Item = io::Result<(Arc<File>, Range<u64>)>> {
        self.layout.extents_in(range).map(|extent| {
            let file = match self.placed_at(extent.pack) {
                Some(placed) => Arc::new(placed.open()?),
                None => Arc::clone(self.packs().nth(extent.pack).ok_or(io::ErrorKind::UnexpectedEof)?),
            };
            Ok((file, extent.offset..extent.offset + extent.len))
        })
    }

    /// Returns whether `pack` was created for this blob, and not for an earlier one.
    pub fn is_writable(&self, pack: usize) -> bool {
        pack == 0 || self.placed_at(pack).is_some_and(|placed| placed.is_writable())
    }

    /// Opens a pack or placed file that [`Self::is_writable`].
    pub fn open_writable(&self, pack: usize) -> io::Result<Arc<File>> {
        match self.placed_at(pack) {
            _ if !self.is_writable(pack) => Err(io::ErrorKind::PermissionDenied.into()),
            Some(placed) => placed.open_writable().map(Arc::new),
            None => Ok(Arc::clone(&self.own)),
        }
    }

    /// Returns the parts of `range` that are in the files of earlier blobs.
    pub fn inherited(&self, range: Range<u64>) -> impl Iterator<Item = Extent> {
        self.layout.extents_in(range).filter(|extent| !self.is_writable(extent.pack))
    }

    /// Returns whether all of `range` is in the files of earlier blobs.
    pub fn is_inherited(&self, range: Range<u64>) -> bool {
        self.as_plain().is_none() && self.layout.extents_in(range).all(|extent| !self.is_writable(extent.pack))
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
        let Some(verification) = &self.verification else { return Ok(()) };
        let read = |buffer: &mut [u8], offset| self.read_unverified(buffer, offset);
        verification.check(range.clone(), known, self.has_changed(range), read)
    }

    fn read_unverified(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let range = offset..offset.saturating_add(buffer.len() as u64);
        let mut left = buffer;
        let read = self.slices(range.clone()).try_for_each(|slice| {
            let (file, part) = slice?;
            let len = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
            file.read_exact_at(left.split_off_mut(..len).unwrap_or_default(), part.start)
        });
        if let Some(verification) = &self.verification
            && read.is_err()
            && self.has_changed(range)
        {
            verification.fail();
        }
        read.and_then(|()| if left.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) })
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader { blob: self, position: 0 }
    }
}

/// Placed files.
impl Blob {
    pub fn placed(&self) -> &[Arc<Placed>] {
        &self.placed
    }

    /// Returns the placed file that an extent's `pack` refers to.
    pub fn placed_at(&self, pack: usize) -> Option<&Arc<Placed>> {
        self.placed.get(pack.checked_sub(self.layout.packs().len())?)
    }

    /// Returns the placed file whose content is exactly `range`.
    pub fn placed_file(&self, range: Range<u64>) -> Option<&Arc<Placed>> {
        let first = self.layout.extents_in(range.clone()).next()?;
        let is_whole = first.end() == range.end && first.offset == 0;
        self.placed_at(first.pack).filter(|placed| is_whole && placed.record().size_bytes == first.len)
    }

    /// Returns whether a part of `range` is in a placed file that has been edited or deleted.
    pub fn has_changed(&self, range: Range<u64>) -> bool {
        let mut placed = self.layout.extents_in(range).filter_map(|extent| self.placed_at(extent.pack));
        placed.any(|placed| placed.has_changed())
    }

    /// Returns the placed files that have been edited or deleted.
    pub fn changed_files(&self) -> impl Iterator<Item = &Arc<Placed>> {
        self.placed.iter().filter(|placed| placed.has_changed())
    }

    /// Verifies the data in those files. One that was only touched passes.
    pub fn verify_changed(&self) -> io::Result<()> {
        let mut changed = self.layout.extents().iter().filter(|it| self.has_changed(it.start..it.end()));
        changed.try_for_each(|extent| self.verify(extent.start..extent.end()))
    }

    /// Returns the number by which extents refer to the file.
    pub fn add_placed(&mut self, placed: Arc<Placed>) -> usize {
        Arc::make_mut(&mut self.placed).push(placed);
        self.layout.packs().len() + self.placed.len() - 1
    }

    /// Reads the range of `extent` from there from now on, and frees it in the own file.
    pub fn remap(&mut self, extent: Extent) {
        if extent.pack != 0 {
            // Without holes, the space stays in use until the blob is deleted.
            os::punch_hole(&self.own, extent.start, extent.len).unwrap_or_default();
        }
        Arc::make_mut(&mut self.layout).remap(extent);
    }

    /// Drops the placed files that are not used, and gives the new ones the modification time `modified`. Each of the
    /// others must be one extent.
    pub fn seal_placed(&mut self, modified: SystemTime) -> io::Result<()> {
        let mut extents = Vec::new();
        let mut sealed = Vec::new();
        for extent in self.layout.extents() {
            if let Some(placed) = self.placed_at(extent.pack) {
                extents.push(Extent { pack: self.layout.packs().len() + sealed.len(), ..*extent });
                sealed.push(if placed.is_writable() { Arc::new(placed.seal(modified)?) } else { Arc::clone(placed) });
            }
        }
        let layout = Arc::make_mut(&mut self.layout);
        layout.name_own_pack(new_pack_name()?);
        for extent in extents {
            layout.remap(extent);
        }
        layout.measure_own_pack();
        self.placed = Arc::new(sealed);
        Ok(())
    }
}

pub(crate) fn new_pack_name() -> io::Result<String> {
    Ok(format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?))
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
