//! The body of a delta upload: a series of records that refer to chunks the server already has.
//!
//! Each record is a tag byte and one big-endian field. Only literals, patches and the manifest are followed by data.

use std::time::Duration;

use crate::ids::{ChunkHash, ContentHash};

pub const MEDIA_TYPE: &str = "application/vnd.grapevine.delta";

const END: u8 = 0;
const SIZE: u8 = 1;
const LITERAL: u8 = 2;
const KNOWN: u8 = 3;
pub(crate) const COMPRESSED: u8 = 4;
pub(crate) const END_OF_CHUNKS: u8 = 5;
pub(crate) const MANIFEST: u8 = 6;
pub(crate) const PATCH: u8 = 7;

/// The header with which a server's list of chunks says that it accepts compressed literals and
/// [`DeltaRecord::EndOfChunks`]. The client of 0.7.0 needs it.
pub const EXTENDED_HEADER: &str = "x-delta-extended";
/// The header with which that list says that machines would prefetch an upload that has a [`DeltaRecord::Manifest`].
pub const PREFETCH_HEADER: &str = "x-delta-prefetch";
/// The header with which an ordered list counts the chunks of the latest version, and allows [`DeltaRecord::Patch`].
pub const BASE_CHUNKS_HEADER: &str = "x-delta-base-chunks";
/// The header with which that list offers [`LANES`], and with which a request then says `ID/NUMBER` to be one of them.
pub const LANE_HEADER: &str = "x-delta-lane";
/// How many requests share a body that is divided. Each takes the next block when it has room.
pub const LANES: usize = 4;
/// How long the server lets a streamed lane wait for the others. If a proxy has refused them, this one may hold the client's
/// only slot there, so the wait is short.
pub const MEETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Begins each block of a lane, before its number and its length, of 8 bytes each. No record has this tag.
pub const BLOCK_TAG: u8 = 8;
/// Maximum size of a [`DeltaRecord::Manifest`]: more than 200,000 chunks.
pub const MAX_MANIFEST_BYTES: usize = 8 << 20;
/// Maximum size of a compressed literal or patch, both before and after decompression.
pub const MAX_COMPRESSED_BYTES: usize = 1 << 20;

/// One record of a delta upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeltaRecord<'a> {
    /// Announces the content's size, so that the server can refuse it early.
    Size(u64),
    /// The next bytes of the content. A decoder may return one record in several parts.
    Literal(&'a [u8]),
    /// The next bytes are the chunk with this hash.
    Known(ChunkHash),
    /// The content is complete and has this hash.
    End(ContentHash),
    /// The next bytes of the content, as a zstd frame.
    Compressed(Vec<u8>),
    /// The content is complete, and its chunks have this [`chunks_digest`]. Unlike the content's hash, that can be
    /// computed without reading the unchanged chunks.
    EndOfChunks([u8; 32]),
    /// Announces the content's manifest, as [`Manifest::to_bytes`](crate::content::manifest::Manifest::to_bytes) encodes it.
    Manifest(Vec<u8>),
    /// The next bytes of the content, as a zstd frame with a patch against the latest version.
    Patch(Vec<u8>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("a delta record begins with the byte {0}, but the tags are 0 to {PATCH}")]
    Tag(u8),
    #[error("a compressed delta record has {0} bytes, but must have 1 to {MAX_COMPRESSED_BYTES}")]
    Length(u64),
    #[error("the manifest in a delta has {0} bytes, but must have 1 to {MAX_MANIFEST_BYTES}")]
    ManifestLength(u64),
    #[error("a patch in a delta has {0} bytes, but must have 1 to {MAX_COMPRESSED_BYTES}")]
    PatchLength(u64),
}

/// Returns the BLAKE3 hash of the concatenated hashes of a blob's chunks.
pub fn chunks_digest(chunks: impl IntoIterator<Item = ChunkHash>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for chunk in chunks {
        hasher.update(&chunk.0);
    }
    hasher.finalize().into()
}

/// Decodes records from input that arrives in arbitrary pieces.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The part of a tag and its field that has arrived.
    head: Vec<u8>,
    literal_left: u64,
    /// The tag and length of the compressed literal, patch or manifest that is arriving, and the part that has.
    buffered: Option<(u8, usize, Vec<u8>)>,
}

impl DeltaRecord<'_> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Size(bytes) => out.extend([SIZE].into_iter().chain(bytes.to_be_bytes())),
            Self::Literal(data) => encode_data(LITERAL, data, out),
            Self::Known(hash) => out.extend([KNOWN].into_iter().chain(hash.0)),
            Self::End(hash) => out.extend([END].into_iter().chain(hash.0)),
            Self::Compressed(data) => encode_data(COMPRESSED, data, out),
            Self::EndOfChunks(digest) => out.extend([END_OF_CHUNKS].into_iter().chain(*digest)),
            Self::Manifest(data) => encode_data(MANIFEST, data, out),
            Self::Patch(data) => encode_data(PATCH, data, out),
        }
    }
}

fn encode_data(tag: u8, data: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    out.extend((data.len() as u64).to_be_bytes());
    out.extend_from_slice(data);
}

impl Decoder {
    /// Returns the declared length of the compressed literal, patch or manifest that is arriving, which is kept in memory.
    pub fn buffering_bytes(&self) -> usize {
        self.buffered.as_ref().map_or(0, |(_, len, _)| *len)
    }

    /// Consumes the next record from `input`. Returns `None` once `input` is used up.
    ///
    /// # Errors
    /// Fails on an undefined tag, or a compressed literal, patch or manifest beyond its limit.
    pub fn decode<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<DeltaRecord<'a>>, Malformed> {
        while !input.is_empty() {
            if let Some((tag, len, data)) = &mut self.buffered {
                data.extend_from_slice(input.split_off(..input.len().min(*len - data.len())).unwrap_or_default());
                let record = match *tag {
                    MANIFEST => DeltaRecord::Manifest,
                    PATCH => DeltaRecord::Patch,
                    _ => DeltaRecord::Compressed,
                };
                return Ok(self.buffered.take_if(|(_, len, data)| data.len() == *len).map(|(.., data)| record(data)));
            }
            if self.literal_left > 0 {
                let data = input.split_off(..input.len().min(self.literal_left.try_into().unwrap_or(usize::MAX)));
                self.literal_left -= data.unwrap_or_default().len() as u64;
                return Ok(data.map(DeltaRecord::Literal));
            }
            self.head.extend(input.split_off_first());
            let Some((&tag, field)) = self.head.split_first() else { continue };
            let record = match (tag, <[u8; 8]>::try_from(field), <[u8; 32]>::try_from(field)) {
                (SIZE, Ok(number), _) => Some(DeltaRecord::Size(u64::from_be_bytes(number))),
                (LITERAL, Ok(number), _) => {
                    self.literal_left = u64::from_be_bytes(number);
                    None
                }
                (COMPRESSED | MANIFEST | PATCH, Ok(number), _) => {
                    let declared = u64::from_be_bytes(number);
                    let (limit, error) = match tag {
                        MANIFEST => (MAX_MANIFEST_BYTES, Malformed::ManifestLength(declared)),
                        PATCH => (MAX_COMPRESSED_BYTES, Malformed::PatchLength(declared)),
                        _ => (MAX_COMPRESSED_BYTES, Malformed::Length(declared)),
                    };
                    let len = usize::try_from(declared).ok().filter(|len| (1..=limit).contains(len));
                    self.buffered = Some((tag, len.ok_or(error)?, Vec::new()));
                    None
                }
                (KNOWN, _, Ok(hash)) => Some(DeltaRecord::Known(ChunkHash(hash))),
                (END, _, Ok(hash)) => Some(DeltaRecord::End(ContentHash(hash))),
                (END_OF_CHUNKS, _, Ok(digest)) => Some(DeltaRecord::EndOfChunks(digest)),
                (END..=PATCH, ..) => continue,
                _ => return Err(Malformed::Tag(tag)),
            };
            self.head.clear();
            if record.is_some() {
                return Ok(record);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The literal data, and every other record with its position in that data.
    type Decoded<'a> = (Vec<u8>, Vec<(usize, DeltaRecord<'a>)>);

    fn decode(bytes: &[u8], piece: usize) -> Result<Decoded<'_>, Malformed> {
        let (mut decoder, mut data, mut others) = (Decoder::default(), Vec::new(), Vec::new());
        for mut piece in bytes.chunks(piece) {
            while let Some(record) = decoder.decode(&mut piece)? {
                match record {
                    DeltaRecord::Literal(part) => data.extend_from_slice(part),
                    other => others.push((data.len(), other)),
                }
            }
        }
        Ok((data, others))
    }

    #[test]
    fn records_round_trip() {
        let size = DeltaRecord::Size(7);
        let known = DeltaRecord::Known(ChunkHash([3; 32]));
        let end = DeltaRecord::End(ContentHash([4; 32]));
        let mut bytes = Vec::new();
        for record in [
            &size,
            &DeltaRecord::Literal(b"grape"),
            &known,
            &DeltaRecord::Literal(b""),
            &DeltaRecord::Literal(b"vine"),
            &end,
        ] {
            record.encode(&mut bytes);
        }
        assert!(bytes.starts_with(b"\x01\0\0\0\0\0\0\0\x07\x02\0\0\0\0\0\0\0\x05grape\x03\x03"));
        assert_eq!(decode(&bytes, 3), Ok((b"grapevine".to_vec(), vec![(0, size), (5, known), (9, end)])));
        assert_eq!(decode(&[9], 1), Err(Malformed::Tag(9)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_input_decodes_alike_in_any_pieces(bytes in vec(prop_oneof![8 => Just(0), 3 => 0_u8..5], 0..300), piece in 1_usize..50) {
            prop_assert_eq!(decode(&bytes, piece), decode(&bytes, usize::MAX));
        }
    }
}
