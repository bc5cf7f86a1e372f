//! Encodes content as a delta upload, in which the chunks that the server has are replaced by their hashes.

use shared::content::chunker::Chunker;
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::delta_upload::Record;

#[derive(Debug)]
pub(super) struct DeltaEncoder {
    /// Sorted.
    known: Vec<[u8; 32]>,
    chunker: Chunker,
    /// The part of the current chunk that has arrived.
    chunk: Vec<u8>,
}

impl DeltaEncoder {
    pub(super) fn start(known: Vec<[u8; 32]>, size_bytes: u64, out: &mut Vec<u8>) -> Self {
        Record::Size(size_bytes).encode(out);
        Self { known, chunker: Chunker::default(), chunk: Vec::new() }
    }

    pub(super) fn push(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        if self.known.is_empty() {
            return Record::Literal(bytes).encode(out);
        }
        while !bytes.is_empty() {
            let (taken, ended) = self.chunker.push(bytes);
            self.chunk.extend_from_slice(bytes.split_off(..taken).unwrap_or_default());
            if ended.is_some() {
                self.end_chunk(out);
            }
        }
    }

    pub(super) fn finish(mut self, content: ContentHash, out: &mut Vec<u8>) {
        self.end_chunk(out);
        Record::End(content).encode(out);
    }

    fn end_chunk(&mut self, out: &mut Vec<u8>) {
        let hash = *blake3::hash(&self.chunk).as_bytes();
        let is_known = self.known.binary_search(&hash).is_ok();
        if is_known { Record::Known(ChunkHash(hash)) } else { Record::Literal(&self.chunk) }.encode(out);
        self.chunk.clear();
    }
}
