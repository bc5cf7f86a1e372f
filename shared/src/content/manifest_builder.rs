//! Builds a manifest incrementally. Pages are returned as they fill, so only the current page and the root's page
//! references stay in memory.

use crate::ids::{ContentHash, ManifestHash};
use crate::wire::manifest::{Chunk, MAX_PAGE_CHUNKS, ManifestError, PageRef, Root, encode_page};

/// Minimum chunks in every page but the last. Ensures that the largest blob's page references fit in the root.
const MIN_PAGE_CHUNKS: usize = 512;
/// Past its minimum size, a page ends at the first chunk whose hash has this many leading zero bits, giving about 1,000
/// chunks per page. Content-defined boundaries mean an insertion changes only nearby pages.
const PAGE_END_BITS: u32 = 9;

#[derive(Debug, Default)]
pub struct ManifestBuilder {
    /// Chunks of the current page.
    chunks: Vec<Chunk>,
    pages: Vec<PageRef>,
    size_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuiltManifest {
    /// Hash of the encoded root, which identifies the manifest.
    pub name: ManifestHash,
    /// The encoded root.
    pub root: Vec<u8>,
    /// The encoded last page, unless `push` has already returned every page.
    pub last_page: Option<Vec<u8>>,
}

impl ManifestBuilder {
    /// Appends a chunk. Returns the encoded page if the chunk completes one.
    ///
    /// # Errors
    /// Fails if a chunk in the completed page is empty or too long.
    pub fn push(&mut self, chunk: Chunk) -> Result<Option<Vec<u8>>, ManifestError> {
        self.chunks.push(chunk);
        self.size_bytes += u64::from(chunk.len_bytes);
        let count = self.chunks.len();
        let is_full = count >= MAX_PAGE_CHUNKS || (count >= MIN_PAGE_CHUNKS && is_page_boundary(&chunk));
        if is_full { self.end_page().map(Some) } else { Ok(None) }
    }

    /// Completes the manifest. `content` is the hash of the whole blob.
    ///
    /// # Errors
    /// Fails if the blob has too many chunks.
    pub fn finish(mut self, content: ContentHash) -> Result<BuiltManifest, ManifestError> {
        let last_page = if self.chunks.is_empty() { None } else { Some(self.end_page()?) };
        let root = Root { size_bytes: self.size_bytes, content, pages: self.pages }.encode()?;
        Ok(BuiltManifest { name: Root::name(&root), root, last_page })
    }

    fn end_page(&mut self) -> Result<Vec<u8>, ManifestError> {
        let (bytes, page) = encode_page(&self.chunks)?;
        self.chunks.clear();
        self.pages.push(page);
        Ok(bytes)
    }
}

fn is_page_boundary(chunk: &Chunk) -> bool {
    let [a, b, ..] = chunk.hash.0;
    u16::from_be_bytes([a, b]).leading_zeros() >= PAGE_END_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ChunkHash;

    fn chunk(number: u32) -> Chunk {
        Chunk { hash: ChunkHash(*blake3::hash(&number.to_be_bytes()).as_bytes()), len_bytes: 1000 }
    }

    fn build(chunks: impl Iterator<Item = Chunk>) -> (Vec<Vec<u8>>, BuiltManifest) {
        let mut builder = ManifestBuilder::default();
        let mut pages: Vec<_> = chunks.filter_map(|chunk| builder.push(chunk).unwrap()).collect();
        let built = builder.finish(ContentHash([9; 32])).unwrap();
        pages.extend(built.last_page.clone());
        (pages, built)
    }

    #[test]
    fn lists_chunks_in_order() {
        let (pages, built) = build((0..5000).map(chunk));
        let root = Root::verify(built.name, &built.root).unwrap();
        assert_eq!((root.size_bytes, root.content), (5_000_000, ContentHash([9; 32])));
        let listed = root.pages.iter().zip(&pages).flat_map(|(page, bytes)| page.verify(bytes).unwrap());
        assert!(listed.eq((0..5000).map(chunk)));
    }

    #[test]
    fn an_insertion_changes_few_pages() {
        let (old, _) = build((0..20_000).map(chunk));
        let (new, _) = build([chunk(99_999)].into_iter().chain((0..20_000).map(chunk)));
        assert!(old.len() > 10);
        let changed = new.iter().filter(|page| !old.contains(page)).count();
        assert!(changed <= 3, "{changed} of {} pages changed", old.len());
    }

    #[test]
    fn page_without_boundary_ends_at_max_size() {
        let same = Chunk { hash: ChunkHash([0xff; 32]), len_bytes: 1 };
        let (pages, built) = build(std::iter::repeat_n(same, MAX_PAGE_CHUNKS + 1));
        assert_eq!((pages.len(), Root::verify(built.name, &built.root).unwrap().size_bytes), (2, 1821));
    }

    #[test]
    fn chunk_limit_is_enforced() {
        let ends = Chunk { hash: ChunkHash([0; 32]), len_bytes: 1 };
        let most = usize::try_from(crate::wire::manifest::MAX_CHUNKS).unwrap();
        let mut builder = ManifestBuilder::default();
        for chunk in std::iter::repeat_n(ends, most) {
            builder.push(chunk).unwrap();
        }
        assert!(builder.finish(ContentHash([9; 32])).is_ok());
        let mut builder = ManifestBuilder::default();
        for chunk in std::iter::repeat_n(ends, most + 1) {
            builder.push(chunk).unwrap();
        }
        assert!(matches!(builder.finish(ContentHash([9; 32])), Err(ManifestError::Chunks { .. })));
    }
}
