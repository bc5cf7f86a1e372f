//! The binary format of a manifest, which lists a blob's chunks in exactly two levels. The root holds the blob's size,
//! hash and page list, and each page lists chunks. All fields are fixed-width and integers are big-endian:
//!
//! ```text
//! root = 1 (format)  1 (level)  size u64  content 32 bytes  then per page: hash 32 bytes, chunks u32, size u64
//! page = 1 (format)  0 (level)  then per chunk: hash 32 bytes, length u32
//! ```
//!
//! Entry counts follow from the input length, so malformed input cannot cause large allocations. A manifest is
//! identified by the BLAKE3 hash of its root, which holds the page hashes, so each part can be verified on arrival.
//! [`crate::content`] chooses the chunk and page boundaries.

use crate::ids::{ChunkHash, ContentHash, ManifestHash};

/// The only supported manifest format version.
pub const FORMAT: u8 = 1;
/// Maximum encoded size of a manifest root or page.
pub(crate) const MAX_LEVEL_BYTES: usize = 64 << 10;
/// Maximum chunk size: four times the largest average chunk size.
pub const MAX_CHUNK_BYTES: u32 = 4 << 20;
/// Maximum number of chunks per blob: five times the average for a 64 GiB file. The list then takes 20 MiB of memory.
pub const MAX_CHUNKS: u32 = 512 << 10;
/// Maximum number of pages per manifest.
pub(crate) const MAX_PAGES: usize = (MAX_LEVEL_BYTES - ROOT_HEADER_BYTES) / PAGE_REF_BYTES;
pub const MAX_PAGE_CHUNKS: usize = (MAX_LEVEL_BYTES - PAGE_HEADER_BYTES) / CHUNK_REF_BYTES;

const PAGE_HEADER_BYTES: usize = 2;
const ROOT_HEADER_BYTES: usize = PAGE_HEADER_BYTES + 8 + 32;
const PAGE_REF_BYTES: usize = 32 + 4 + 8;
const CHUNK_REF_BYTES: usize = 32 + 4;
const ROOT_LEVEL: u8 = 1;
const PAGE_LEVEL: u8 = 0;

/// The top level of a manifest, which describes the blob and lists the pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    pub size_bytes: u64,
    /// BLAKE3 hash of the blob.
    pub content: ContentHash,
    pub pages: Vec<PageRef>,
}

/// A page's entry in the manifest root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRef {
    /// The BLAKE3 hash of the page.
    pub hash: [u8; 32],
    /// Number of chunks listed in the page.
    pub chunks: u32,
    /// Total size of the page's chunks.
    pub size_bytes: u64,
}

/// A piece of a blob: the unit of verification, storage and announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    pub hash: ChunkHash,
    pub len_bytes: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("{0} does not match the expected hash")]
    WrongName(&'static str),
    #[error("{what} of {len} bytes exceeds the limit of {MAX_LEVEL_BYTES}")]
    TooLong { what: &'static str, len: usize },
    /// The encoded manifest root or page is truncated or has trailing bytes.
    #[error("{what} has an invalid length of {len} bytes")]
    Length { what: &'static str, len: usize },
    #[error("unsupported manifest format {0}; expected {FORMAT}")]
    Format(u8),
    /// Found a manifest page where a root was expected, or the reverse.
    #[error("{what} has unexpected level {level}")]
    Level { what: &'static str, level: u8 },
    #[error("{what} lists {chunks} chunks; expected 1 to {max}")]
    Chunks { what: &'static str, chunks: u64, max: u64 },
    #[error("invalid chunk size of {0} bytes; expected 1 to {MAX_CHUNK_BYTES}")]
    ChunkLength(u64),
    #[error("{what} declares {said} bytes, but its entries total {found}")]
    Sum {
        what: &'static str,
        /// The total size in bytes that the manifest declares.
        said: u64,
        /// The total size in bytes that the manifest's entries add up to.
        found: u64,
    },
}

const ROOT_LABEL: &str = "manifest root";
const PAGE_LABEL: &str = "manifest page";

impl Root {
    /// Encodes the root.
    ///
    /// # Errors
    /// Fails if the root is inconsistent or exceeds a limit.
    pub fn encode(&self) -> Result<Vec<u8>, ManifestError> {
        self.check()?;
        let mut bytes = Vec::with_capacity(ROOT_HEADER_BYTES + self.pages.len() * PAGE_REF_BYTES);
        bytes.extend([FORMAT, ROOT_LEVEL]);
        bytes.extend(self.size_bytes.to_be_bytes());
        bytes.extend(self.content.0);
        for page in &self.pages {
            bytes.extend(page.hash);
            bytes.extend(page.chunks.to_be_bytes());
            bytes.extend(page.size_bytes.to_be_bytes());
        }
        if bytes.len() > MAX_LEVEL_BYTES {
            return Err(ManifestError::TooLong { what: ROOT_LABEL, len: bytes.len() });
        }
        Ok(bytes)
    }

    /// Verifies `bytes` against the manifest hash and decodes the root.
    ///
    /// # Errors
    /// Fails if the hash does not match, or the root is malformed or exceeds a limit.
    pub fn verify(name: ManifestHash, bytes: &[u8]) -> Result<Self, ManifestError> {
        let fields = verify_header(ROOT_LABEL, ROOT_LEVEL, name.0, bytes)?;
        let wrong = || ManifestError::Length { what: ROOT_LABEL, len: bytes.len() };
        let (size, fields) = fields.split_first_chunk().ok_or_else(wrong)?;
        let (content, fields) = fields.split_first_chunk().ok_or_else(wrong)?;
        let (pages, rest) = fields.as_chunks::<PAGE_REF_BYTES>();
        if !rest.is_empty() {
            return Err(wrong());
        }
        let pages = pages.iter().map(PageRef::read).collect::<Option<_>>().ok_or_else(wrong)?;
        let root = Self { size_bytes: u64::from_be_bytes(*size), content: ContentHash(*content), pages };
        root.check()?;
        Ok(root)
    }

    /// Computes the manifest hash of an encoded root.
    pub fn name(bytes: &[u8]) -> ManifestHash {
        ManifestHash(*blake3::hash(bytes).as_bytes())
    }

    fn check(&self) -> Result<(), ManifestError> {
        self.pages.iter().try_for_each(PageRef::check)?;
        let chunks = self.pages.iter().map(|page| u64::from(page.chunks)).sum();
        if chunks > u64::from(MAX_CHUNKS) {
            return Err(ManifestError::Chunks { what: ROOT_LABEL, chunks, max: MAX_CHUNKS.into() });
        }
        // Each page's size is bounded by its chunk count, so the sum cannot overflow.
        check_size(ROOT_LABEL, self.size_bytes, self.pages.iter().map(|page| page.size_bytes).sum())
    }
}

impl PageRef {
    fn read(bytes: &[u8; PAGE_REF_BYTES]) -> Option<Self> {
        let (hash, numbers) = bytes.split_first_chunk()?;
        let (chunks, size) = numbers.split_first_chunk()?;
        let size_bytes = u64::from_be_bytes(size.try_into().ok()?);
        Some(Self { hash: *hash, chunks: u32::from_be_bytes(*chunks), size_bytes })
    }

    /// Returns the encoded size of the manifest page.
    pub fn len_bytes(&self) -> usize {
        PAGE_HEADER_BYTES + usize::try_from(self.chunks).unwrap_or(usize::MAX).saturating_mul(CHUNK_REF_BYTES)
    }

    fn check(&self) -> Result<(), ManifestError> {
        let (chunks, max) = (u64::from(self.chunks), MAX_PAGE_CHUNKS as u64);
        if chunks == 0 || chunks > max {
            return Err(ManifestError::Chunks { what: PAGE_LABEL, chunks, max });
        }
        if self.size_bytes < chunks || self.size_bytes > chunks * u64::from(MAX_CHUNK_BYTES) {
            return Err(ManifestError::ChunkLength(self.size_bytes / chunks));
        }
        Ok(())
    }

    /// Verifies an encoded page against this entry and returns its chunks.
    ///
    /// # Errors
    /// Fails if the hash, chunk count or total size does not match, or a limit is exceeded.
    pub fn verify(&self, bytes: &[u8]) -> Result<Vec<Chunk>, ManifestError> {
        let fields = verify_header(PAGE_LABEL, PAGE_LEVEL, self.hash, bytes)?;
        let (entries, rest) = fields.as_chunks::<CHUNK_REF_BYTES>();
        if !rest.is_empty() || u32::try_from(entries.len()) != Ok(self.chunks) {
            return Err(ManifestError::Length { what: PAGE_LABEL, len: bytes.len() });
        }
        let chunks: Vec<_> = entries.iter().map(Chunk::read).collect();
        chunks.iter().try_for_each(Chunk::check)?;
        check_size(PAGE_LABEL, self.size_bytes, size(&chunks))?;
        Ok(chunks)
    }
}

impl Chunk {
    fn read(bytes: &[u8; CHUNK_REF_BYTES]) -> Self {
        let [hash @ .., a, b, c, d] = *bytes;
        Self { hash: ChunkHash(hash), len_bytes: u32::from_be_bytes([a, b, c, d]) }
    }

    fn check(&self) -> Result<(), ManifestError> {
        let is_allowed = (1..=MAX_CHUNK_BYTES).contains(&self.len_bytes);
        if is_allowed { Ok(()) } else { Err(ManifestError::ChunkLength(self.len_bytes.into())) }
    }
}

/// Encodes a page and returns it together with its entry for the root.
///
/// # Errors
/// Fails if the chunk count or a chunk's size is out of range.
pub fn encode_page(chunks: &[Chunk]) -> Result<(Vec<u8>, PageRef), ManifestError> {
    chunks.iter().try_for_each(Chunk::check)?;
    let mut bytes = Vec::with_capacity(PAGE_HEADER_BYTES + chunks.len() * CHUNK_REF_BYTES);
    bytes.extend([FORMAT, PAGE_LEVEL]);
    for chunk in chunks {
        bytes.extend(chunk.hash.0);
        bytes.extend(chunk.len_bytes.to_be_bytes());
    }
    let count = u32::try_from(chunks.len()).unwrap_or(u32::MAX);
    let page = PageRef { hash: *blake3::hash(&bytes).as_bytes(), chunks: count, size_bytes: size(chunks) };
    page.check()?;
    Ok((bytes, page))
}

fn size(chunks: &[Chunk]) -> u64 {
    chunks.iter().map(|chunk| u64::from(chunk.len_bytes)).sum()
}

fn check_size(what: &'static str, said: u64, found: u64) -> Result<(), ManifestError> {
    if said == found { Ok(()) } else { Err(ManifestError::Sum { what, said, found }) }
}

/// Verifies the size, hash and header of a root or page, and returns the bytes after the format and level.
fn verify_header<'a>(
    what: &'static str,
    level: u8,
    hash: [u8; 32],
    bytes: &'a [u8],
) -> Result<&'a [u8], ManifestError> {
    if bytes.len() > MAX_LEVEL_BYTES {
        return Err(ManifestError::TooLong { what, len: bytes.len() });
    }
    if *blake3::hash(bytes).as_bytes() != hash {
        return Err(ManifestError::WrongName(what));
    }
    match bytes {
        [FORMAT, found, fields @ ..] if *found == level => Ok(fields),
        [FORMAT, level, ..] => Err(ManifestError::Level { what, level: *level }),
        [format, _, ..] => Err(ManifestError::Format(*format)),
        [] | [_] => Err(ManifestError::Length { what, len: bytes.len() }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn chunks() -> impl Strategy<Value = Vec<Chunk>> {
        let chunk = (any::<[u8; 32]>(), 1..=MAX_CHUNK_BYTES);
        vec(chunk.prop_map(|(hash, len_bytes)| Chunk { hash: ChunkHash(hash), len_bytes }), 1..40)
    }

    fn root_of(pages: Vec<PageRef>) -> Root {
        let size_bytes = pages.iter().map(|page| page.size_bytes).sum();
        Root { size_bytes, content: ContentHash([7; 32]), pages }
    }

    /// Returns the error from decoding `bytes` as a root whose hash matches.
    fn root_error(bytes: &[u8]) -> ManifestError {
        Root::verify(Root::name(bytes), bytes).unwrap_err()
    }

    fn chunk(len_bytes: u32) -> Chunk {
        Chunk { hash: ChunkHash([1; 32]), len_bytes }
    }

    proptest! {
        #[test]
        fn manifest_round_trips(pages in vec(chunks(), 0..6)) {
            let (bytes, refs): (Vec<_>, Vec<_>) = pages.iter().map(|page| encode_page(page).unwrap()).unzip();
            for ((bytes, page), chunks) in bytes.iter().zip(&refs).zip(pages) {
                prop_assert_eq!(page.verify(bytes), Ok(chunks));
            }
            let root = root_of(refs);
            let bytes = root.encode().unwrap();
            prop_assert_eq!(Root::verify(Root::name(&bytes), &bytes), Ok(root));
        }

        #[test]
        fn any_bit_flip_is_detected(chunks in chunks(), place in any::<prop::sample::Index>(), bit in 0_u8..8) {
            let (mut bytes, page) = encode_page(&chunks).unwrap();
            let flipped = place.index(bytes.len());
            bytes[flipped] ^= 1_u8 << bit;
            prop_assert_eq!(page.verify(&bytes), Err(ManifestError::WrongName("manifest page")));
            let mut bytes = root_of(vec![page]).encode().unwrap();
            let name = Root::name(&bytes);
            let flipped = place.index(bytes.len());
            bytes[flipped] ^= 1_u8 << bit;
            prop_assert_eq!(Root::verify(name, &bytes), Err(ManifestError::WrongName("manifest root")));
        }

        #[test]
        fn decoded_roots_round_trip(rest in vec(any::<u8>(), 0..200), level in 0_u8..3) {
            let bytes = [vec![FORMAT, level], rest].concat();
            if let Ok(root) = Root::verify(Root::name(&bytes), &bytes) {
                prop_assert_eq!(root.encode(), Ok(bytes));
            }
        }
    }

    #[test]
    fn manifest_matches_snapshot() {
        let (page, page_ref) = encode_page(&[chunk(65_536), Chunk { hash: ChunkHash([2; 32]), len_bytes: 5 }]).unwrap();
        let root = root_of(vec![page_ref]).encode().unwrap();
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        insta::assert_snapshot!(format!("page {}\nroot {}\nname {}", hex(&page), hex(&root), Root::name(&root)));
    }

    #[test]
    fn empty_blob_has_no_pages() {
        let root = root_of(Vec::new());
        let bytes = root.encode().unwrap();
        assert_eq!(Root::verify(Root::name(&bytes), &bytes), Ok(root));
    }

    #[test]
    fn largest_root_and_page_fit_the_limit() {
        let (bytes, page) = encode_page(&vec![chunk(1); MAX_PAGE_CHUNKS]).unwrap();
        assert!(bytes.len() <= MAX_LEVEL_BYTES && page.verify(&bytes).unwrap().len() == MAX_PAGE_CHUNKS);
        let few = PageRef { chunks: 1, size_bytes: 1, ..page };
        let bytes = root_of(vec![few; MAX_PAGES]).encode().unwrap();
        assert!(bytes.len() <= MAX_LEVEL_BYTES && Root::verify(Root::name(&bytes), &bytes).is_ok());
        assert!(matches!(root_of(vec![few; MAX_PAGES + 1]).encode(), Err(ManifestError::TooLong { .. })));
    }

    #[test]
    fn malformed_manifests_report_specific_errors() {
        let (page, page_ref) = encode_page(&[chunk(9)]).unwrap();
        let root = root_of(vec![page_ref]).encode().unwrap();
        assert_eq!(root_error(&page), ManifestError::Level { what: "manifest root", level: 0 });
        let below = PageRef { hash: *blake3::hash(&root).as_bytes(), ..page_ref };
        assert_eq!(below.verify(&root), Err(ManifestError::Level { what: "manifest page", level: 1 }), "a third level");
        assert_eq!(
            root_error(&[&root[..], &[0]].concat()),
            ManifestError::Length { what: "manifest root", len: root.len() + 1 }
        );
        assert_eq!(root_error(&[FORMAT]), ManifestError::Length { what: "manifest root", len: 1 });
        assert_eq!(root_error(&[2, ROOT_LEVEL]), ManifestError::Format(2));
        assert!(matches!(root_error(&vec![FORMAT; MAX_LEVEL_BYTES + 1]), ManifestError::TooLong { .. }));
        let more = PageRef { chunks: 2, size_bytes: 10, ..page_ref };
        assert_eq!(more.verify(&page), Err(ManifestError::Length { what: "manifest page", len: page.len() }));
        let less = PageRef { size_bytes: 8, ..page_ref };
        assert_eq!(less.verify(&page), Err(ManifestError::Sum { what: "manifest page", said: 8, found: 9 }));
    }

    #[test]
    fn inconsistent_sizes_are_rejected() {
        let page = PageRef { hash: [1; 32], chunks: 2, size_bytes: 9 };
        let error = |root: Root| root.encode().unwrap_err();
        assert_eq!(
            error(Root { size_bytes: 8, ..root_of(vec![page]) }),
            ManifestError::Sum { what: "manifest root", said: 8, found: 9 }
        );
        for (chunks, size_bytes) in [(2, 1), (2, u64::MAX), (1, u64::from(MAX_CHUNK_BYTES) + 1)] {
            let page = PageRef { chunks, size_bytes, ..page };
            let root = Root { size_bytes, ..root_of(Vec::new()) };
            assert!(matches!(error(Root { pages: vec![page], ..root }), ManifestError::ChunkLength(_)));
        }
        for chunks in [0, u32::MAX] {
            let page = PageRef { chunks, ..page };
            assert!(matches!(error(root_of(vec![page])), ManifestError::Chunks { what: "manifest page", .. }));
        }
        let full = PageRef { chunks: u32::try_from(MAX_PAGE_CHUNKS).unwrap(), size_bytes: 2000, ..page };
        assert!(matches!(error(root_of(vec![full; 300])), ManifestError::Chunks { what: "manifest root", .. }));
        for len in [0, MAX_CHUNK_BYTES + 1] {
            assert_eq!(encode_page(&[chunk(len)]), Err(ManifestError::ChunkLength(len.into())));
        }
    }
}
