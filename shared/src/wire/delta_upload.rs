//! The body of a delta upload: a series of records that refer to chunks the server already has.
//!
//! Each record is a tag byte and one big-endian field. Only literals and the manifest are followed by data.

use crate::ids::{ChunkHash, ContentHash};

/// The media type of a delta upload.
pub const MEDIA_TYPE: &str = "application/vnd.grapevine.delta";

const END: u8 = 0;
const SIZE: u8 = 1;
const LITERAL: u8 = 2;
const KNOWN: u8 = 3;
const COMPRESSED: u8 = 4;
const END_OF_CHUNKS: u8 = 5;
const MANIFEST: u8 = 6;

/// The header with which a server's list of chunks says that it accepts [`Extended`] records. Internal.
#[doc(hidden)]
pub const EXTENDED_HEADER: &str = "x-delta-extended";
/// The header with which that list says that machines would prefetch an upload that has an [`Extended::Manifest`].
/// Internal.
#[doc(hidden)]
pub const PREFETCH_HEADER: &str = "x-delta-prefetch";
/// Maximum size of an [`Extended::Manifest`]: more than 200,000 chunks. Internal.
#[doc(hidden)]
pub const MAX_MANIFEST_BYTES: usize = 8 << 20;
/// Maximum size of a compressed literal, both before and after decompression. Internal.
#[doc(hidden)]
pub const MAX_COMPRESSED_BYTES: usize = 1 << 20;

/// A record, including those that servers up to release 0.2.0 reject. Internal.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extended<'a> {
    Basic(Record<'a>),
    /// The next bytes of the content, as a zstd frame.
    Compressed(Vec<u8>),
    /// The content is complete, and its chunks have this [`chunks_digest`]. Unlike the content's hash, that can be
    /// computed without reading the unchanged chunks.
    EndOfChunks([u8; 32]),
    /// Announces the content's manifest, as [`Manifest::to_bytes`](crate::content::manifest::Manifest::to_bytes) encodes it.
    Manifest(Vec<u8>),
}

#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("a delta record begins with the byte {0}, but the tags are 0 to {MANIFEST}")]
    Tag(u8),
    #[error("a compressed delta record has {0} bytes, but must have 1 to {MAX_COMPRESSED_BYTES}")]
    Length(u64),
    #[error("the manifest in a delta has {0} bytes, but must have 1 to {MAX_MANIFEST_BYTES}")]
    ManifestLength(u64),
}

/// Returns the BLAKE3 hash of the concatenated hashes of a blob's chunks. Internal.
#[doc(hidden)]
pub fn chunks_digest(chunks: impl IntoIterator<Item = ChunkHash>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for chunk in chunks {
        hasher.update(&chunk.0);
    }
    hasher.finalize().into()
}

/// One record of a delta upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    /// Announces the content's size, so that the server can refuse it early.
    Size(u64),
    /// The next bytes of the content. A decoder may return one record in several parts.
    Literal(&'a [u8]),
    /// The next bytes are the chunk with this hash.
    Known(ChunkHash),
    /// The content is complete and has this hash.
    End(ContentHash),
}

/// A record begins with an undefined tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a delta record begins with the byte {0}, but the tags are 0 to 3")]
pub struct UnknownRecord(pub u8);

/// Decodes records from input that arrives in arbitrary pieces.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The part of a tag and its field that has arrived.
    head: Vec<u8>,
    literal_left: u64,
    /// The tag and length of the compressed literal or manifest that is arriving, and the part that has.
    buffered: Option<(u8, usize, Vec<u8>)>,
}

impl Record<'_> {
    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Size(bytes) => out.extend([SIZE].into_iter().chain(bytes.to_be_bytes())),
            Self::Literal(data) => {
                out.extend([LITERAL].into_iter().chain((data.len() as u64).to_be_bytes()));
                out.extend_from_slice(data);
            }
            Self::Known(hash) => out.extend([KNOWN].into_iter().chain(hash.0)),
            Self::End(hash) => out.extend([END].into_iter().chain(hash.0)),
        }
    }
}

impl Extended<'_> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Basic(record) => record.encode(out),
            Self::Compressed(data) | Self::Manifest(data) => {
                out.push(if matches!(self, Self::Manifest(_)) { MANIFEST } else { COMPRESSED });
                out.extend((data.len() as u64).to_be_bytes());
                out.extend_from_slice(data);
            }
            Self::EndOfChunks(digest) => out.extend([END_OF_CHUNKS].into_iter().chain(*digest)),
        }
    }
}

impl Decoder {
    /// Consumes the next record from `input`. Returns `None` once `input` is used up.
    ///
    /// # Errors
    /// Fails on an undefined tag.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Record<'a>>, UnknownRecord> {
        match self.next_extended(input) {
            Ok(None) => Ok(None),
            Ok(Some(Extended::Basic(record))) => Ok(Some(record)),
            Ok(Some(Extended::Compressed(_))) | Err(Malformed::Length(_)) => Err(UnknownRecord(COMPRESSED)),
            Ok(Some(Extended::EndOfChunks(_))) => Err(UnknownRecord(END_OF_CHUNKS)),
            Ok(Some(Extended::Manifest(_))) | Err(Malformed::ManifestLength(_)) => Err(UnknownRecord(MANIFEST)),
            Err(Malformed::Tag(tag)) => Err(UnknownRecord(tag)),
        }
    }

    /// Like [`Self::next`], for all records. Internal.
    ///
    /// # Errors
    /// Fails on an undefined tag, or a compressed literal or manifest beyond its limit.
    #[doc(hidden)]
    pub fn next_extended<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Extended<'a>>, Malformed> {
        while !input.is_empty() {
            if let Some((tag, len, data)) = &mut self.buffered {
                data.extend_from_slice(input.split_off(..input.len().min(*len - data.len())).unwrap_or_default());
                let record = if *tag == MANIFEST { Extended::Manifest } else { Extended::Compressed };
                return Ok(self.buffered.take_if(|(_, len, data)| data.len() == *len).map(|(.., data)| record(data)));
            }
            if self.literal_left > 0 {
                let data = input.split_off(..input.len().min(self.literal_left.try_into().unwrap_or(usize::MAX)));
                self.literal_left -= data.unwrap_or_default().len() as u64;
                return Ok(data.map(Record::Literal).map(Extended::Basic));
            }
            self.head.extend(input.split_off_first());
            let Some((&tag, field)) = self.head.split_first() else { continue };
            let record = match (tag, <[u8; 8]>::try_from(field), <[u8; 32]>::try_from(field)) {
                (SIZE, Ok(number), _) => Some(Extended::Basic(Record::Size(u64::from_be_bytes(number)))),
                (LITERAL, Ok(number), _) => {
                    self.literal_left = u64::from_be_bytes(number);
                    None
                }
                (COMPRESSED | MANIFEST, Ok(number), _) => {
                    let declared = u64::from_be_bytes(number);
                    let (limit, error) = match tag {
                        MANIFEST => (MAX_MANIFEST_BYTES, Malformed::ManifestLength(declared)),
                        _ => (MAX_COMPRESSED_BYTES, Malformed::Length(declared)),
                    };
                    let len = usize::try_from(declared).ok().filter(|len| (1..=limit).contains(len));
                    self.buffered = Some((tag, len.ok_or(error)?, Vec::new()));
                    None
                }
                (KNOWN, _, Ok(hash)) => Some(Extended::Basic(Record::Known(ChunkHash(hash)))),
                (END, _, Ok(hash)) => Some(Extended::Basic(Record::End(ContentHash(hash)))),
                (END_OF_CHUNKS, _, Ok(digest)) => Some(Extended::EndOfChunks(digest)),
                (END..=MANIFEST, ..) => continue,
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
    type Decoded<'a> = (Vec<u8>, Vec<(usize, Record<'a>)>);

    fn decode(bytes: &[u8], piece: usize) -> Result<Decoded<'_>, UnknownRecord> {
        let (mut decoder, mut data, mut others) = (Decoder::default(), Vec::new(), Vec::new());
        for mut piece in bytes.chunks(piece) {
            while let Some(record) = decoder.next(&mut piece)? {
                match record {
                    Record::Literal(part) => data.extend_from_slice(part),
                    other => others.push((data.len(), other)),
                }
            }
        }
        Ok((data, others))
    }

    #[test]
    fn records_round_trip() {
        let (size, known, end) =
            (Record::Size(7), Record::Known(ChunkHash([3; 32])), Record::End(ContentHash([4; 32])));
        let mut bytes = Vec::new();
        for record in [size, Record::Literal(b"grape"), known, Record::Literal(b""), Record::Literal(b"vine"), end] {
            record.encode(&mut bytes);
        }
        assert!(bytes.starts_with(b"\x01\0\0\0\0\0\0\0\x07\x02\0\0\0\0\0\0\0\x05grape\x03\x03"));
        assert_eq!(decode(&bytes, 3), Ok((b"grapevine".to_vec(), vec![(0, size), (5, known), (9, end)])));
        assert_eq!(decode(&[9], 1), Err(UnknownRecord(9)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_input_decodes_alike_in_any_pieces(bytes in vec(prop_oneof![8 => Just(0), 3 => 0_u8..5], 0..300), piece in 1_usize..50) {
            prop_assert_eq!(decode(&bytes, piece), decode(&bytes, usize::MAX));
        }
    }
}
