//! Encodes a source as a delta upload, in which the chunks that the server has are replaced by their hashes.
//!
//! The calling thread reads the source and finds the chunk boundaries. Other threads hash and compress.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::sync::Arc;

use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use shared::content::rechunker::{Piece, Rechunker};
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::delta_upload::{Extended, MAX_COMPRESSED_BYTES, Record, chunks_digest};
use shared::wire::manifest::Chunk;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::client::names::KnownChunks;
use crate::publish::cache::Cache;
use crate::publish::secrets::KeySearch;

/// The data that a thread hashes and compresses at once.
const BATCH_BYTES: usize = 512 << 10;
const MAX_THREADS: usize = 8;
/// Data is compressed if a sample of this size shrinks by a tenth.
const SAMPLE_BYTES: usize = 16 << 10;
/// The fastest of zstd's regular levels.
const COMPRESSION_LEVEL: i32 = 1;

#[derive(Debug)]
pub(super) struct Delta {
    pub(super) known: KnownChunks,
    pub(super) cache: Option<Cache>,
    /// Whether the cache is only written.
    pub(super) is_rescan: bool,
}

/// Consecutive chunks, with the data of those that were read.
#[derive(Debug, Default)]
struct Batch {
    /// Each chunk's length, and its hash if that is known and the chunk was not read.
    chunks: Vec<(usize, Option<ChunkHash>)>,
    data: Vec<u8>,
    /// The position in the source that the batch reaches.
    end: u64,
}

#[derive(Debug)]
struct Encoded {
    chunks: Vec<Chunk>,
    records: Vec<u8>,
    end: u64,
}

impl Delta {
    /// Passes each part of the body, with the position in the source that it reaches, to `send`. Sends the end record only
    /// if the source has not changed. Returns the content's hash if that had to be computed. Blocking.
    pub(super) fn encode(
        self,
        source: &Source,
        runtime: &Handle,
        mut keys: KeySearch,
        mut send: impl FnMut(Vec<u8>, u64) -> io::Result<()>,
    ) -> Result<Option<ContentHash>, TreeError> {
        let contents = source.contents();
        let size_bytes = source.size_bytes();
        let mut head = Vec::new();
        Record::Size(size_bytes).encode(&mut head);
        send(head, 0).map_err(TreeError::Output)?;

        // The content's hash takes a read of every byte. An older server needs it; a newer one then verifies its own copy.
        let mut whole = (self.is_rescan || !self.known.is_extended).then(blake3::Hasher::new);
        let remembered = self.cache.as_ref().map(|cache| (cache, contents.listing()));
        let index = self.cache.as_ref().filter(|_| whole.is_none()).and_then(Cache::load);
        let base = index.map(|index| (contents.matches(&index), index.manifest));
        let mut rechunker = Rechunker::new(size_bytes, base.as_ref().map(|(matches, manifest)| (manifest, matches)));
        let mut reader = contents.reader();
        let known = Arc::new(self.known);
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
        let mut running: VecDeque<JoinHandle<Encoded>> = VecDeque::new();
        let mut chunks = Vec::new();
        loop {
            let mut batch = Batch::default();
            while batch.data.len() < BATCH_BYTES {
                let offset = rechunker.offset();
                let start = batch.data.len();
                match rechunker.next(|buffer, at| reader.read_exact_at(buffer, at))? {
                    None => break,
                    Some(Piece::Known(chunk)) if known.contains(chunk.hash) => {
                        batch.chunks.push((chunk.len_bytes as usize, Some(chunk.hash)));
                        continue;
                    }
                    Some(Piece::Known(chunk)) => {
                        batch.data.resize(start + chunk.len_bytes as usize, 0);
                        reader.read_exact_at(batch.data.get_mut(start..).unwrap_or_default(), offset)?;
                    }
                    Some(Piece::Read(bytes)) => batch.data.extend_from_slice(bytes),
                }
                batch.chunks.push((batch.data.len() - start, None));
            }
            batch.end = rechunker.offset();
            let is_last = batch.end == size_bytes;
            if let Some(whole) = &mut whole {
                whole.update(&batch.data);
            }
            keys.feed(&batch.data);
            let known = Arc::clone(&known);
            running.push_back(runtime.spawn_blocking(move || batch.encode(&known)));
            while running.len() > if is_last { 0 } else { threads }
                && let Some(oldest) = running.pop_front()
            {
                let encoded = runtime.block_on(oldest).map_err(|error| TreeError::Output(error.into()))?;
                chunks.extend(encoded.chunks);
                send(encoded.records, encoded.end).map_err(TreeError::Output)?;
            }
            if is_last {
                break;
            }
        }

        source.check_unchanged()?;
        let hash = whole.map(|whole| ContentHash(whole.finalize().into()));
        let by_chunks = || Extended::EndOfChunks(chunks_digest(chunks.iter().map(|chunk| chunk.hash)));
        let mut end = Vec::new();
        hash.map_or_else(by_chunks, |hash| Extended::Basic(Record::End(hash))).encode(&mut end);
        send(end, size_bytes).map_err(TreeError::Output)?;
        if let Some((cache, listing)) = remembered {
            cache.save(&chunks, &listing);
        }
        Ok(hash)
    }
}

impl Batch {
    fn encode(self, known: &KnownChunks) -> Encoded {
        let mut encoded = Encoded { chunks: Vec::new(), records: Vec::new(), end: self.end };
        let mut literal = 0..0;
        for (len, unread) in self.chunks {
            let data = literal.end..literal.end + if unread.is_some() { 0 } else { len };
            let hash = unread.unwrap_or_else(|| ChunkHash(blake3::hash(part(&self.data, &data)).into()));
            encoded.chunks.push(Chunk { hash, len_bytes: u32::try_from(len).unwrap_or(u32::MAX) });
            if known.contains(hash) {
                encode_literal(part(&self.data, &literal), known.is_extended, &mut encoded.records);
                Record::Known(hash).encode(&mut encoded.records);
                literal.start = data.end;
            }
            literal.end = data.end;
        }
        encode_literal(part(&self.data, &literal), known.is_extended, &mut encoded.records);
        encoded
    }
}

fn part<'a>(data: &'a [u8], range: &std::ops::Range<usize>) -> &'a [u8] {
    data.get(range.clone()).unwrap_or_default()
}

fn encode_literal(bytes: &[u8], may_compress: bool, out: &mut Vec<u8>) {
    let compress = |bytes: &[u8]| {
        zstd::bulk::compress(bytes, COMPRESSION_LEVEL).ok().filter(|frame| frame.len() < bytes.len() - bytes.len() / 10)
    };
    for bytes in bytes.chunks(MAX_COMPRESSED_BYTES) {
        let middle = bytes.len().saturating_sub(SAMPLE_BYTES) / 2;
        let pays = || bytes.get(middle..middle + SAMPLE_BYTES).is_none_or(|sample| compress(sample).is_some());
        match (may_compress && pays()).then(|| compress(bytes)).flatten() {
            Some(frame) => Extended::Compressed(frame).encode(out),
            None => Record::Literal(bytes).encode(out),
        }
    }
}
