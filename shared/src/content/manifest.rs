//! An in-memory manifest whose pages can be added in any order and are verified on arrival.

use crate::ids::{ChunkHash, ContentHash, ManifestHash};
use crate::wire::manifest::{Chunk, ManifestError, PageRef, Root, encode_page};

/// The list of a blob's chunks. Some pages may still be missing.
#[derive(Debug, Clone)]
pub struct Manifest {
    name: ManifestHash,
    size_bytes: u64,
    content: ContentHash,
    pages: Vec<Page>,
    missing: usize,
}

#[derive(Debug, Clone)]
struct Page {
    reference: PageRef,
    /// Index of the page's first chunk, which starts at byte `offset`.
    first: u32,
    offset: u64,
    /// Hash and end offset of each chunk, once the page is loaded.
    chunks: Option<Box<[(ChunkHash, u64)]>>,
}

/// A chunk's hash and byte range within its blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkLocation {
    pub hash: ChunkHash,
    pub offset: u64,
    pub len_bytes: u32,
}

impl Manifest {
    /// Verifies an encoded root against the hash `name` and returns a manifest with no pages loaded.
    ///
    /// # Errors
    /// Fails if the root does not match `name`, is malformed or exceeds a limit.
    pub fn open(name: ManifestHash, root: &[u8]) -> Result<Self, ManifestError> {
        Ok(Self::from_root(name, Root::verify(name, root)?))
    }

    /// Derives the manifest of an empty or single-chunk blob from its hash and size, which saves fetching it. Returns
    /// `None` if the result does not match `name`.
    pub fn of_one_chunk(name: ManifestHash, content: ContentHash, size_bytes: u64) -> Option<Self> {
        let chunk = Chunk { hash: ChunkHash(content.0), len_bytes: u32::try_from(size_bytes).ok()? };
        let page = if size_bytes == 0 { None } else { Some(encode_page(&[chunk]).ok()?) };
        let (bytes, pages): (Vec<_>, Vec<_>) = page.into_iter().unzip();
        let root = Root { size_bytes, content, pages };
        if Root::name(&root.encode().ok()?) != name {
            return None;
        }
        let mut manifest = Self::from_root(name, root);
        bytes.iter().try_for_each(|bytes| manifest.take_page(0, bytes)).ok()?;
        Some(manifest)
    }

    fn from_root(name: ManifestHash, root: Root) -> Self {
        let (mut first, mut offset) = (0, 0);
        let page = |reference: PageRef| {
            let page = Page { reference, first, offset, chunks: None };
            first += reference.chunks;
            offset += reference.size_bytes;
            page
        };
        let pages: Vec<_> = root.pages.into_iter().map(page).collect();
        let missing = pages.len();
        Self { name, size_bytes: root.size_bytes, content: root.content, pages, missing }
    }

    /// Extracts the unverified manifest root from the output of [`Manifest::to_bytes`].
    pub fn root_of(bytes: &[u8]) -> Option<&[u8]> {
        split(bytes).map(|(root, _pages)| root)
    }

    /// Parses the output of [`Manifest::to_bytes`]. Returns `None` if it is invalid or does not match `name`.
    pub fn from_bytes(name: ManifestHash, bytes: &[u8]) -> Option<Self> {
        let (root, mut rest) = split(bytes)?;
        let mut manifest = Self::open(name, root).ok()?;
        for number in 0..manifest.pages() {
            let len = manifest.page(number)?.reference.len_bytes();
            let (page, after) = rest.split_at_checked(len)?;
            manifest.take_page(number, page).ok()?;
            rest = after;
        }
        rest.is_empty().then_some(manifest)
    }

    /// Serializes the root and all pages for storage. Returns `None` if a page is missing.
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let root = self.root()?;
        let mut bytes = u32::try_from(root.len()).ok()?.to_be_bytes().to_vec();
        bytes.extend(root);
        for number in 0..self.pages() {
            bytes.extend(self.page_bytes(number)?);
        }
        Some(bytes)
    }

    /// Encodes the manifest root.
    pub fn root(&self) -> Option<Vec<u8>> {
        let pages = self.pages.iter().map(|page| page.reference).collect();
        Root { size_bytes: self.size_bytes, content: self.content, pages }.encode().ok()
    }

    /// Encodes a manifest page. Returns `None` if it is out of range or not loaded.
    pub fn page_bytes(&self, number: u32) -> Option<Vec<u8>> {
        let page = self.page(number)?;
        let mut offset = page.offset;
        let chunk = |(hash, end): &(ChunkHash, u64)| {
            let len_bytes = u32::try_from(end - std::mem::replace(&mut offset, *end)).unwrap_or(u32::MAX);
            Chunk { hash: *hash, len_bytes }
        };
        let chunks: Vec<Chunk> = page.chunks.as_ref()?.iter().map(chunk).collect();
        Some(encode_page(&chunks).ok()?.0)
    }

    /// Returns the hash that identifies the manifest.
    pub fn name(&self) -> ManifestHash {
        self.name
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the BLAKE3 hash of the whole blob.
    pub fn content(&self) -> ContentHash {
        self.content
    }

    /// Returns the page count.
    pub fn pages(&self) -> u32 {
        u32::try_from(self.pages.len()).unwrap_or(u32::MAX)
    }

    /// Returns the chunk count.
    pub fn chunks(&self) -> u32 {
        self.pages.last().map_or(0, |page| page.first + page.reference.chunks)
    }

    /// Returns whether every page of the manifest's chunk list is loaded.
    pub fn is_whole(&self) -> bool {
        self.missing == 0
    }

    /// Returns the index of the first manifest page at or after `from` that is not loaded.
    pub fn missing_page(&self, from: u32) -> Option<u32> {
        (from..self.pages()).find(|number| self.page(*number).is_some_and(|page| page.chunks.is_none()))
    }

    /// Verifies and loads a page. Loading it again has no effect.
    ///
    /// # Errors
    /// Fails if `number` is out of range, or the page does not match its hash or exceeds a limit.
    pub fn take_page(&mut self, number: u32, bytes: &[u8]) -> Result<(), ManifestError> {
        let place = usize::try_from(number).unwrap_or(usize::MAX);
        let page = self.pages.get_mut(place).ok_or(ManifestError::WrongName("manifest page"))?;
        let chunks = page.reference.verify(bytes)?;
        let mut end = page.offset;
        let ends = chunks.into_iter().map(|chunk| {
            end += u64::from(chunk.len_bytes);
            (chunk.hash, end)
        });
        if page.chunks.replace(ends.collect()).is_none() {
            self.missing -= 1;
        }
        Ok(())
    }

    /// Looks up a chunk. Returns `None` if it is out of range or its page is not loaded.
    pub fn chunk(&self, number: u32) -> Option<ChunkLocation> {
        let after = self.pages.partition_point(|page| page.first <= number);
        let page = self.pages.get(after.checked_sub(1)?)?;
        let within = usize::try_from(number - page.first).ok()?;
        let chunks = page.chunks.as_ref()?;
        let (hash, end) = *chunks.get(within)?;
        let offset = within.checked_sub(1).and_then(|before| chunks.get(before)).map_or(page.offset, |(_, end)| *end);
        Some(ChunkLocation { hash, offset, len_bytes: u32::try_from(end - offset).ok()? })
    }

    /// Returns the hashes of the chunks whose pages are loaded, in order.
    pub fn hashes(&self) -> impl Iterator<Item = &ChunkHash> {
        self.pages.iter().flat_map(|page| page.chunks.iter().flatten()).map(|(hash, _)| hash)
    }

    /// Returns the index of the chunk containing `offset`, or the chunk count if `offset` is past the end. The page
    /// must be loaded.
    pub fn chunk_at(&self, offset: u64) -> u32 {
        let after = self.pages.partition_point(|page| page.offset <= offset);
        let Some(page) = after.checked_sub(1).and_then(|number| self.pages.get(number)) else { return 0 };
        let within = page.chunks.as_deref().unwrap_or_default().partition_point(|(_, end)| *end <= offset);
        page.first + u32::try_from(within).unwrap_or(u32::MAX)
    }

    /// Returns a chunk's length, or 0 if unknown.
    pub fn len_bytes(&self, number: u32) -> u32 {
        self.chunk(number).map_or(0, |place| place.len_bytes)
    }

    fn page(&self, number: u32) -> Option<&Page> {
        self.pages.get(usize::try_from(number).ok()?)
    }
}

/// Splits a serialized manifest into its root and pages.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*len)).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::manifest_builder::ManifestBuilder;

    fn chunk(number: u32) -> Chunk {
        Chunk { hash: ChunkHash(*blake3::hash(&number.to_be_bytes()).as_bytes()), len_bytes: 1000 + number }
    }

    /// Returns the hash, root and pages of a manifest with `count` chunks.
    fn build(count: u32) -> (ManifestHash, Vec<u8>, Vec<Vec<u8>>) {
        let mut builder = ManifestBuilder::default();
        let mut pages: Vec<_> = (0..count).filter_map(|number| builder.push(chunk(number)).unwrap()).collect();
        let built = builder.finish(ContentHash([9; 32])).unwrap();
        pages.extend(built.last_page);
        (built.name, built.root, pages)
    }

    #[test]
    fn pages_load_in_any_order() {
        let (name, root, pages) = build(4000);
        let mut manifest = Manifest::open(name, &root).unwrap();
        assert_eq!((manifest.chunks(), manifest.missing_page(0), manifest.chunk(3)), (4000, Some(0), None));
        for (number, bytes) in pages.iter().enumerate().rev() {
            assert!(!manifest.is_whole());
            let number = u32::try_from(number).unwrap();
            manifest.take_page(number, bytes).unwrap();
            manifest.take_page(number, bytes).unwrap();
        }
        assert!(manifest.is_whole() && manifest.missing_page(0).is_none());
        let mut offset = 0;
        for number in 0..4000 {
            let (Chunk { hash, len_bytes }, place) = (chunk(number), manifest.chunk(number));
            assert_eq!(place, Some(ChunkLocation { hash, offset, len_bytes }));
            let last = offset + u64::from(len_bytes) - 1;
            assert_eq!((manifest.chunk_at(offset), manifest.chunk_at(last)), (number, number));
            offset = last + 1;
        }
        assert_eq!((manifest.size_bytes(), manifest.chunk(4000), manifest.chunk_at(offset)), (offset, None, 4000));
        assert_eq!((manifest.root(), manifest.page_bytes(1)), (Some(root), Some(pages[1].clone())));
        let bytes = manifest.to_bytes().unwrap();
        let again = Manifest::from_bytes(name, &bytes).unwrap();
        assert_eq!((again.chunk(3999), again.is_whole()), (manifest.chunk(3999), true));
        let mut damaged = bytes.clone();
        damaged[5000] ^= 1;
        assert!(Manifest::from_bytes(name, &damaged).is_none());
        assert!(Manifest::from_bytes(name, &bytes[..bytes.len() - 1]).is_none());
    }

    #[test]
    fn wrong_page_is_rejected() {
        let (name, root, pages) = build(4000);
        let mut manifest = Manifest::open(name, &root).unwrap();
        for number in [0, 99, u32::MAX] {
            assert_eq!(manifest.take_page(number, &pages[1]), Err(ManifestError::WrongName("manifest page")));
        }
        assert_eq!(manifest.missing_page(0), Some(0));
    }

    #[test]
    fn single_chunk_manifest_is_derived_from_hash_and_size() {
        for bytes in [&b"grapevine"[..], b""] {
            let (content, len) = (ContentHash(*blake3::hash(bytes).as_bytes()), bytes.len());
            let mut builder = ManifestBuilder::default();
            if len > 0 {
                builder.push(Chunk { hash: ChunkHash(content.0), len_bytes: u32::try_from(len).unwrap() }).unwrap();
            }
            let name = builder.finish(content).unwrap().name;
            let size = u64::try_from(len).unwrap();
            let manifest = Manifest::of_one_chunk(name, content, size).unwrap();
            assert!(manifest.is_whole() && manifest.size_bytes() == size);
            assert!(Manifest::of_one_chunk(name, content, size + 1).is_none());
        }
        let (name, ..) = build(2);
        assert!(Manifest::of_one_chunk(name, ContentHash([9; 32]), 2001).is_none());
    }
}
