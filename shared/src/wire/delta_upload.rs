//! The body of a delta upload: a series of records that refer to chunks the server already has.
//!
//! Each record is a tag byte and one big-endian field. Only a literal is followed by data.

use crate::ids::{ChunkHash, ContentHash};

/// The media type of a delta upload.
pub const MEDIA_TYPE: &str = "application/vnd.grapevine.delta";

const END: u8 = 0;
const SIZE: u8 = 1;
const LITERAL: u8 = 2;
const KNOWN: u8 = 3;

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

impl Decoder {
    /// Consumes the next record from `input`. Returns `None` once `input` is used up.
    ///
    /// # Errors
    /// Fails on an undefined tag.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Record<'a>>, UnknownRecord> {
        while !input.is_empty() {
            if self.literal_left > 0 {
                let data = input.split_off(..input.len().min(self.literal_left.try_into().unwrap_or(usize::MAX)));
                self.literal_left -= data.unwrap_or_default().len() as u64;
                return Ok(data.map(Record::Literal));
            }
            self.head.extend(input.split_off_first());
            let Some((&tag, field)) = self.head.split_first() else { continue };
            let record = match (tag, <[u8; 8]>::try_from(field), <[u8; 32]>::try_from(field)) {
                (SIZE, Ok(number), _) => Some(Record::Size(u64::from_be_bytes(number))),
                (LITERAL, Ok(number), _) => {
                    self.literal_left = u64::from_be_bytes(number);
                    None
                }
                (KNOWN, _, Ok(hash)) => Some(Record::Known(ChunkHash(hash))),
                (END, _, Ok(hash)) => Some(Record::End(ContentHash(hash))),
                (END | SIZE | LITERAL | KNOWN, ..) => continue,
                _ => return Err(UnknownRecord(tag)),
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
