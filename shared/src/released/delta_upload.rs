//! The four delta records of release 0.2.0.

use crate::ids::{ChunkHash, ContentHash};
use crate::wire::delta_upload::{COMPRESSED, Decoder, DeltaRecord, END_OF_CHUNKS, MANIFEST, Malformed, PATCH};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    Size(u64),
    Literal(&'a [u8]),
    Known(ChunkHash),
    End(ContentHash),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a delta record begins with the byte {0}, but the tags are 0 to 3")]
pub struct UnknownRecord(pub u8);

impl Record<'_> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let record = match *self {
            Self::Size(bytes) => DeltaRecord::Size(bytes),
            Self::Literal(data) => DeltaRecord::Literal(data),
            Self::Known(hash) => DeltaRecord::Known(hash),
            Self::End(hash) => DeltaRecord::End(hash),
        };
        record.encode(out);
    }
}

impl Decoder {
    /// # Errors
    /// Fails on a tag that release 0.2.0 does not define.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Record<'a>>, UnknownRecord> {
        match self.decode(input) {
            Ok(None) => Ok(None),
            Ok(Some(DeltaRecord::Size(bytes))) => Ok(Some(Record::Size(bytes))),
            Ok(Some(DeltaRecord::Literal(data))) => Ok(Some(Record::Literal(data))),
            Ok(Some(DeltaRecord::Known(hash))) => Ok(Some(Record::Known(hash))),
            Ok(Some(DeltaRecord::End(hash))) => Ok(Some(Record::End(hash))),
            Ok(Some(DeltaRecord::Compressed(_))) | Err(Malformed::Length(_)) => Err(UnknownRecord(COMPRESSED)),
            Ok(Some(DeltaRecord::EndOfChunks(_))) => Err(UnknownRecord(END_OF_CHUNKS)),
            Ok(Some(DeltaRecord::Manifest(_))) | Err(Malformed::ManifestLength(_)) => Err(UnknownRecord(MANIFEST)),
            Ok(Some(DeltaRecord::Patch(_))) | Err(Malformed::PatchLength(_)) => Err(UnknownRecord(PATCH)),
            Err(Malformed::Tag(tag)) => Err(UnknownRecord(tag)),
        }
    }
}
