//! The formats with which a client patches a version that only the server has: the checksums of that version's blocks,
//! and a patch that copies some of them. All integers are big-endian.

use crate::content::sharing::Matches;
use crate::wire::delta_upload::MAX_COMPRESSED_BYTES;

/// Blocks begin at multiples of this size, as the files of a tar archive do.
pub const BLOCK_BYTES: usize = 512;
/// The chunks that one request for checksums may list.
pub const MAX_REQUEST_CHUNKS: usize = 128;
/// A response omits the chunks beyond this total size.
pub const MAX_CHECKSUMMED_BYTES: u64 = 32 << 20;

/// The length of the literal data before a copy, and the copy's offset and length.
const COPY_BYTES: usize = 4 + 8 + 4;

/// The checksums of consecutive blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checksums {
    pub offset: u64,
    pub sums: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    #[error(
        "a patch must be complete, copy at least {BLOCK_BYTES} bytes at a time and yield at most {MAX_COMPRESSED_BYTES}"
    )]
    Malformed,
    #[error("a patch does not fit the latest version of this name; list its chunks again")]
    WrongBase,
}

impl Checksums {
    pub fn encode(runs: &[Self]) -> Vec<u8> {
        let mut out = Vec::new();
        for run in runs {
            out.extend(run.offset.to_be_bytes());
            out.extend((run.sums.len() as u64).to_be_bytes());
            out.extend(run.sums.iter().flat_map(|sum| sum.to_be_bytes()));
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Vec<Self>> {
        let (mut words, []) = bytes.as_chunks() else { return None };
        let mut runs = Vec::new();
        while let Some(offset) = words.split_off_first() {
            let offset = u64::from_be_bytes(*offset);
            let count = u64::from_be_bytes(*words.split_off_first()?);
            let sums = words.split_off(..usize::try_from(count).ok()?)?;
            offset.checked_add(count * BLOCK_BYTES as u64)?;
            runs.push(Self { offset, sums: sums.iter().copied().map(u64::from_be_bytes).collect() });
        }
        Some(runs)
    }
}

/// Returns the patch that yields `data`, whose `copies` the old version has. Literal data comes last, to compress well.
pub fn encode(data: &[u8], copies: &Matches) -> Vec<u8> {
    let short = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let mut patch = blake3::hash(data).as_bytes().to_vec();
    patch.extend(short(copies.as_slice().len() as u64).to_be_bytes());

    let mut end = 0;
    for copy in copies.as_slice() {
        patch.extend(short(copy.to - end).to_be_bytes());
        patch.extend(copy.from.to_be_bytes());
        patch.extend(short(copy.len).to_be_bytes());
        end = copy.to + copy.len;
    }

    for gap in copies.gaps(0..data.len() as u64) {
        patch.extend_from_slice(data.get(short(gap.start) as usize..short(gap.end) as usize).unwrap_or_default());
    }
    patch
}

/// Returns the verified result of a patch. `read` fills a buffer from an offset of the old version, and returns whether
/// it could.
///
/// # Errors
/// Fails if the patch is malformed, or was made for other data.
pub fn apply(patch: &[u8], mut read: impl FnMut(&mut [u8], u64) -> bool) -> Result<Vec<u8>, PatchError> {
    let patch = Patch::decode(patch).ok_or(PatchError::Malformed)?;
    let mut data = vec![0; patch.len];
    let mut left = data.as_mut_slice();
    for (literal, from, len) in patch.steps {
        left.split_off_mut(..literal.len()).unwrap_or_default().copy_from_slice(literal);
        if !read(left.split_off_mut(..len).unwrap_or_default(), from) {
            return Err(PatchError::WrongBase);
        }
    }
    left.copy_from_slice(patch.tail);

    if blake3::hash(&data) == patch.hash { Ok(data) } else { Err(PatchError::WrongBase) }
}

struct Patch<'a> {
    hash: [u8; 32],
    /// Literal data, and the offset and length of the copy that follows it.
    steps: Vec<(&'a [u8], u64, usize)>,
    tail: &'a [u8],
    /// The total of `steps` and `tail`.
    len: usize,
}

impl<'a> Patch<'a> {
    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (hash, bytes) = bytes.split_first_chunk()?;
        let (count, bytes) = bytes.split_first_chunk()?;
        let (copies, tail) = bytes.split_at_checked((u32::from_be_bytes(*count) as usize).checked_mul(COPY_BYTES)?)?;

        let mut patch = Self { hash: *hash, steps: Vec::new(), tail, len: tail.len() };
        for copy in copies.chunks(COPY_BYTES) {
            let (literal_len, copy) = copy.split_first_chunk()?;
            let from = u64::from_be_bytes(*copy.first_chunk()?);
            let len = u32::from_be_bytes(*copy.last_chunk()?) as usize;
            patch.len = patch.len.checked_add(len)?;
            // Each copy costs the server a read, so a small patch must not ask for very many.
            if len < BLOCK_BYTES || patch.len > MAX_COMPRESSED_BYTES {
                return None;
            }
            from.checked_add(len as u64)?;
            patch.steps.push((patch.tail.split_off(..u32::from_be_bytes(*literal_len) as usize)?, from, len));
        }
        (patch.len <= MAX_COMPRESSED_BYTES).then_some(patch)
    }
}
