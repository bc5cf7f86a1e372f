//! Builds a manifest from a byte stream by chunking and hashing it.

use std::sync::Arc;

use crate::content::chunker::{ChunkSpan, Chunker};
use crate::content::manifest::{ChunkLocation, Manifest};
use crate::content::manifest_builder::{BuiltManifest, ManifestBuilder};
use crate::ids::{ChunkHash, ContentHash, ManifestHash};
use crate::wire::manifest::{Chunk, ManifestError};

/// Computes a blob's manifest without buffering its data.
#[derive(Debug, Default)]
pub struct Scanner {
    chunker: Chunker,
    /// Hashes the current chunk.
    hasher: Box<blake3::Hasher>,
    builder: ManifestBuilder,
    /// Completed pages, encoded and concatenated.
    pages: Vec<u8>,
    expected: Option<Arc<Manifest>>,
    verified: u32,
}

/// The manifest produced by a [`Scanner`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scanned {
    pub name: ManifestHash,
    /// The manifest in the format of [`Manifest::to_bytes`].
    pub bytes: Vec<u8>,
}

impl Scanned {
    /// `pages` are those that the builder returned before it finished.
    pub(super) fn assemble(built: BuiltManifest, pages: &[u8]) -> Self {
        let root_bytes = u32::try_from(built.root.len()).unwrap_or(u32::MAX).to_be_bytes();
        let bytes = [&root_bytes[..], &built.root, pages, &built.last_page.unwrap_or_default()].concat();
        Self { name: built.name, bytes }
    }
}

impl Scanner {
    /// Compares the chunks with those of `manifest`. Must precede the first bytes.
    pub fn expect(&mut self, manifest: Arc<Manifest>) {
        self.expected = Some(manifest);
    }

    /// Returns how many leading chunks have been found to be the expected ones.
    pub fn verified(&self) -> u32 {
        self.verified
    }

    /// Consumes the next bytes of the blob.
    ///
    /// # Errors
    /// Fails if a completed page exceeds a manifest limit.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), ManifestError> {
        while !bytes.is_empty() {
            let (taken, span) = self.chunker.push(bytes);
            let (head, tail) = bytes.split_at_checked(taken).unwrap_or((bytes, &[]));
            self.hasher.update(head);
            bytes = tail;
            if let Some(span) = span {
                self.end_chunk(span)?;
            }
        }
        Ok(())
    }

    /// Completes the manifest. `content` is the hash of the whole blob.
    ///
    /// # Errors
    /// Fails if the blob has too many chunks.
    pub fn finish(mut self, content: ContentHash) -> Result<Scanned, ManifestError> {
        if let Some(span) = std::mem::take(&mut self.chunker).finish() {
            self.end_chunk(span)?;
        }
        Ok(Scanned::assemble(self.builder.finish(content)?, &self.pages))
    }

    fn end_chunk(&mut self, span: ChunkSpan) -> Result<(), ManifestError> {
        let hash = ChunkHash(*self.hasher.finalize().as_bytes());
        self.hasher.reset();
        let found = ChunkLocation { hash, offset: span.offset, len_bytes: span.len_bytes };
        if self.expected.as_ref().and_then(|manifest| manifest.chunk(self.verified)) == Some(found) {
            self.verified += 1;
        }
        self.pages.extend(self.builder.push(Chunk { hash, len_bytes: span.len_bytes })?.unwrap_or_default());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn scan(bytes: &[u8], piece: usize) -> Scanned {
        let mut scanner = Scanner::default();
        bytes.chunks(piece).for_each(|piece| scanner.push(piece).unwrap());
        scanner.finish(ContentHash(*blake3::hash(bytes).as_bytes())).unwrap()
    }

    #[test]
    fn manifest_lists_every_chunk_for_any_read_size() {
        let mut rng = Rng::from_seed(1);
        let bytes: Vec<u8> = std::iter::from_fn(|| Some(rng.any().to_le_bytes())).flatten().take(3_000_000).collect();
        let scanned = scan(&bytes, 100_000);
        assert_eq!(scan(&bytes, 7777), scanned);
        let manifest = Manifest::from_bytes(scanned.name, &scanned.bytes).unwrap();
        assert_eq!(manifest.size_bytes(), 3_000_000);
        assert!(manifest.chunks() > 20);
        for number in 0..manifest.chunks() {
            let place = manifest.chunk(number).unwrap();
            let from = usize::try_from(place.offset).unwrap();
            let chunk = &bytes[from..from + usize::try_from(place.len_bytes).unwrap()];
            assert_eq!(place.hash, ChunkHash(*blake3::hash(chunk).as_bytes()));
        }
    }

    #[test]
    fn chunks_are_verified_up_to_the_first_difference() {
        let mut bytes = vec![0; 1 << 20];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        let original = scan(&bytes, 100_000);
        let manifest = Arc::new(Manifest::from_bytes(original.name, &original.bytes).unwrap());
        bytes[500_000] ^= 1;
        let mut scanner = Scanner::default();
        scanner.expect(Arc::clone(&manifest));
        scanner.push(&bytes).unwrap();
        assert_eq!(scanner.verified(), manifest.chunk_at(500_000));
    }

    #[test]
    fn single_chunk_scan_matches_derived_manifest() {
        for bytes in [&b"grapevine"[..], b""] {
            let (scanned, content) = (scan(bytes, 4), ContentHash(*blake3::hash(bytes).as_bytes()));
            let size_bytes = u64::try_from(bytes.len()).unwrap();
            assert!(Manifest::of_one_chunk(scanned.name, content, size_bytes).is_some());
        }
    }
}
