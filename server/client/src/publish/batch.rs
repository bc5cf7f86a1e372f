//! Hashes consecutive chunks of a source, and encodes them as the records of a delta upload.

use std::ops::Range;

use shared::content::block_patch;
use shared::content::blocks::BlockIndex;
use shared::ids::ChunkHash;
use shared::wire::delta_upload::{DeltaRecord, MAX_COMPRESSED_BYTES};
use shared::wire::manifest::Chunk;

use crate::client::known_chunks::KnownChunks;

/// Data is compressed if a sample of this size shrinks by a tenth.
const SAMPLE_BYTES: usize = 16 << 10;
/// The fastest of zstd's regular levels.
const COMPRESSION_LEVEL: i32 = 1;
/// A patch must copy this fraction of its data.
const MIN_COPIED_DIVISOR: u64 = 8;

/// Consecutive chunks, with the data of those that were read.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) chunks: Vec<BatchChunk>,
    pub(super) data: Vec<u8>,
    /// The position in the source that the batch reaches.
    pub(super) end: u64,
}

#[derive(Debug)]
pub(super) struct BatchChunk {
    pub(super) len: usize,
    pub(super) hash: Option<ChunkHash>,
    pub(super) is_read: bool,
}

#[derive(Debug, Default)]
pub(super) struct Encoded {
    pub(super) chunks: Vec<Chunk>,
    pub(super) records: Vec<u8>,
    pub(super) has_patch: bool,
    pub(super) end: u64,
    /// The batch's buffer, for another batch. A new one would cost a page fault for every 4 KiB.
    pub(super) buffer: Vec<u8>,
}

impl Batch {
    /// Without `known`, only hashes the chunks.
    pub(super) fn encode(self, known: Option<&KnownChunks>, old: Option<&BlockIndex>) -> Encoded {
        let part = |range: &Range<usize>| self.data.get(range.clone()).unwrap_or_default();
        let mut encoded = Encoded { end: self.end, ..Encoded::default() };
        let mut new = 0..0;
        for BatchChunk { len, hash, is_read } in self.chunks {
            let data = new.end..new.end + if is_read { len } else { 0 };
            let hash = hash.unwrap_or_else(|| ChunkHash(blake3::hash(part(&data)).into()));
            encoded.chunks.push(Chunk { hash, len_bytes: u32::try_from(len).unwrap_or(u32::MAX) });
            if let Some(known) = known.filter(|known| known.contains(hash)) {
                encoded.add_new(part(&new), known.is_extended, old);
                DeltaRecord::Known(hash).encode(&mut encoded.records);
                new.start = data.end;
            }
            new.end = data.end;
        }

        if let Some(known) = known {
            encoded.add_new(part(&new), known.is_extended, old);
        }
        Encoded { buffer: self.data, ..encoded }
    }
}

impl Encoded {
    fn add_new(&mut self, data: &[u8], may_compress: bool, old: Option<&BlockIndex>) {
        for data in data.chunks(MAX_COMPRESSED_BYTES) {
            let record = if let Some(frame) = old.and_then(|old| patch(data, old)) {
                self.has_patch = true;
                DeltaRecord::Patch(frame)
            } else if may_compress && let Some(frame) = compress(data) {
                DeltaRecord::Compressed(frame)
            } else {
                DeltaRecord::Literal(data)
            };
            record.encode(&mut self.records);
        }
    }
}

fn patch(data: &[u8], old: &BlockIndex) -> Option<Vec<u8>> {
    let copies = old.find(data);
    if copies.as_slice().iter().map(|copy| copy.len).sum::<u64>() <= data.len() as u64 / MIN_COPIED_DIVISOR {
        return None;
    }
    zstd::bulk::compress(&block_patch::encode(data, &copies), COMPRESSION_LEVEL).ok()
}

fn compress(data: &[u8]) -> Option<Vec<u8>> {
    let shrink = |bytes: &[u8]| {
        zstd::bulk::compress(bytes, COMPRESSION_LEVEL).ok().filter(|frame| frame.len() < bytes.len() - bytes.len() / 10)
    };
    let middle = data.len().saturating_sub(SAMPLE_BYTES) / 2;
    if let Some(sample) = data.get(middle..middle + SAMPLE_BYTES) {
        shrink(sample)?;
    }
    shrink(data)
}
