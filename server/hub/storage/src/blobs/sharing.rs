//! Completes an upload that has left out the bytes that an earlier version has.

use std::io;
use std::sync::Arc;

use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::{Blob, digest, sharing};
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::content::rechunker::{Piece, Rechunker, manifest_of};
use shared::content::scanner::Scanned;
use shared::content::sharing::{Match, Matches};
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::manifest::Chunk;
use tempfile::NamedTempFile;

use crate::blobs::disk_space::DiskSpace;
use crate::blobs::temporary::Temporary;

/// The earlier version, and the parts of it that the new blob repeats.
#[derive(Debug)]
pub(super) struct Sharing {
    base: Blob,
    manifest: Arc<Manifest>,
    pub(super) matches: Matches,
}

#[derive(Debug)]
pub(super) struct Completed {
    pub(super) temporary: Temporary,
    pub(super) hash: ContentHash,
    pub(super) manifest: Scanned,
}

impl Sharing {
    pub(super) fn new(base: &Blob, manifest: &Arc<Manifest>) -> Self {
        Self { base: base.verifying(Arc::clone(manifest)), manifest: Arc::clone(manifest), matches: Matches::default() }
    }

    pub(super) fn base(&self) -> ContentHash {
        self.manifest.content()
    }

    /// `own` has the blob's length and its unmatched bytes. Performs blocking I/O.
    ///
    /// # Errors
    /// Returns [`BlobError::Bad`] if the base is damaged.
    pub(super) fn complete(
        &self,
        own: NamedTempFile,
        space: &DiskSpace,
        must_sync: bool,
    ) -> Result<Completed, BlobError> {
        let (file, path) = own.into_parts();
        let failed = |error| self.explain(error);
        let blob = sharing::layer(file, &self.base, &self.matches).map_err(failed)?;
        space.check(sharing::copies(&blob, &self.matches).map(|copy| copy.len).sum())?;
        for copy in sharing::copies(&blob, &self.matches) {
            sharing::copy(&self.base, copy, blob.own_file()).map_err(failed)?;
        }
        let (chunks, unread) = self.rechunk(&blob).map_err(failed)?;
        // Blobs are keyed by this hash across users, so it cannot come from the client.
        let hash = digest::hash(&blob, &unread).map_err(failed)?.ok_or_else(|| self.damage())?;
        let sync = |file: &std::fs::File| if must_sync { file.sync_all() } else { Ok(()) };
        let temporary = Temporary::complete(&blob, path, sync).map_err(failed)?;
        Ok(Completed { temporary, hash, manifest: manifest_of(&chunks, hash)? })
    }

    /// Returns the base itself, without reading it, if the new blob equals it.
    pub(super) fn unchanged(&self, own: &NamedTempFile) -> Option<Completed> {
        let len = self.base.size_bytes();
        if self.matches.as_slice() != [Match { to: 0, from: 0, len }] || own.as_file().metadata().ok()?.len() != len {
            return None;
        }
        let manifest = Scanned { name: self.manifest.name(), bytes: self.manifest.to_bytes()? };
        Some(Completed {
            temporary: Temporary::link(&self.base, own.path().parent()?).ok()?,
            hash: self.base(),
            manifest,
        })
    }

    /// Returns all chunks, and the locations of those that were taken from the base's manifest without being read.
    fn rechunk(&self, blob: &Blob) -> io::Result<(Vec<Chunk>, Vec<ChunkLocation>)> {
        let read = |buffer: &mut [u8], offset: u64| {
            let mut repeated = self.matches.within(offset..offset + buffer.len() as u64);
            repeated.try_for_each(|found| self.base.verify(found.from..found.from + found.len))?;
            blob.read_exact_at(buffer, offset)
        };
        let mut rechunker = Rechunker::new(blob.size_bytes(), Some((&self.manifest, &self.matches)));
        let mut chunks = Vec::new();
        let mut unread = Vec::new();
        loop {
            let offset = rechunker.offset();
            match rechunker.next(read)? {
                None => return Ok((chunks, unread)),
                Some(Piece::Known(chunk)) => {
                    unread.push(ChunkLocation { hash: chunk.hash, offset, len_bytes: chunk.len_bytes });
                    chunks.push(chunk);
                }
                Some(Piece::Read(bytes)) => {
                    let len_bytes = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                    chunks.push(Chunk { hash: ChunkHash(blake3::hash(bytes).into()), len_bytes });
                }
            }
        }
    }

    fn explain(&self, error: io::Error) -> BlobError {
        if self.base.is_corrupt() || error.kind() == io::ErrorKind::UnexpectedEof {
            self.damage()
        } else {
            BlobError::io("write a blob")(error)
        }
    }

    fn damage(&self) -> BlobError {
        let bad = |found| BlobError::Bad(BlobFault::Bytes { read: Inode::of(&found) });
        self.base.metadata().map_or_else(BlobError::io("read a blob"), bad)
    }
}
