//! Encodes a source as a delta upload, in which the chunks that the server has are replaced by their hashes.
//!
//! The calling thread reads the source and finds the chunk boundaries. Other threads hash and compress.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::sync::Arc;

use grapevine_control::publish_rules::KeySearch;
use grapevine_control::wire::prefetch::MIN_NEW_BYTES;
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use grapevine_tree::pack::contents::Reader;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::content::rechunker::{Piece, Rechunker, manifest_of};
use shared::content::sharing::{self, Match, Matches};
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::delta_upload::{DeltaRecord, MAX_COMPRESSED_BYTES, MAX_MANIFEST_BYTES, chunks_digest};
use shared::wire::listing::Listing;
use shared::wire::manifest::Chunk;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::client::names::KnownChunks;
use crate::progress::Progress;
use crate::publish::cache::Cache;

/// The data that a thread hashes and compresses at once.
const BATCH_BYTES: usize = 512 << 10;
const MAX_THREADS: usize = 8;
/// Data is compressed if a sample of this size shrinks by a tenth.
const SAMPLE_BYTES: usize = 16 << 10;
/// The fastest of zstd's regular levels.
const COMPRESSION_LEVEL: i32 = 1;

/// The source is hashed before its upload only if it must be read for at least this fraction anyway.
const HASH_FIRST_DIVISOR: u64 = 4;

#[derive(Debug)]
pub(super) struct Delta {
    pub(super) known: Arc<KnownChunks>,
    /// The cache, and the files' stamps from before they were read.
    remembered: Option<(Cache, Listing)>,
    /// Whether the upload ends with the content's hash, which takes a read of every byte. An older server needs it; a
    /// newer one then verifies its own copy.
    needs_hash: bool,
    /// An earlier manifest, and the parts of the source that it still describes.
    base: Option<(Manifest, Matches)>,
    /// Whether `base` is the source's own manifest.
    is_hashed: bool,
}

/// One pass over a source.
struct Pass<'a> {
    source: &'a Source,
    runtime: &'a Handle,
    base: Option<&'a (Manifest, Matches)>,
    /// `None` if no records are needed.
    known: Option<&'a Arc<KnownChunks>>,
    /// Whether the chunks of `base` need not be hashed again when they are read.
    trusts_base: bool,
}

/// Consecutive chunks, with the data of those that were read.
#[derive(Debug, Default)]
struct Batch {
    chunks: Vec<BatchChunk>,
    data: Vec<u8>,
    /// The position in the source that the batch reaches.
    end: u64,
}

#[derive(Debug)]
struct BatchChunk {
    len: usize,
    hash: Option<ChunkHash>,
    is_read: bool,
}

#[derive(Debug)]
struct Encoded {
    chunks: Vec<Chunk>,
    records: Vec<u8>,
    end: u64,
    /// The batch's buffer, for another batch. A new one would cost a page fault for every 4 KiB.
    buffer: Vec<u8>,
}

impl Delta {
    /// Consults the cache, unless `is_rescan`. Hashes the whole source if that lets machines download during the upload.
    /// Blocking.
    pub(super) fn plan(
        source: &Source,
        runtime: &Handle,
        known: KnownChunks,
        cache: Option<Cache>,
        is_rescan: bool,
        mut keys: KeySearch,
    ) -> Result<Self, TreeError> {
        let size_bytes = source.size_bytes();
        let needs_hash = is_rescan || !known.is_extended;
        let index = cache.as_ref().filter(|_| !needs_hash).and_then(Cache::load);
        let remembered = cache.map(|cache| (cache, source.contents().listing()));
        let base = index.map(|index| (source.contents().matches(&index), index)).map(|(all, it)| (it.manifest, all));
        let matches = base.iter().filter(|_| !known.hashes.is_empty()).flat_map(|(_, matches)| matches.as_slice());
        let changed_bytes = size_bytes - matches.map(|found| found.len).sum::<u64>();
        let is_hashed = known.is_prefetched && changed_bytes >= MIN_NEW_BYTES.max(size_bytes / HASH_FIRST_DIVISOR);
        let base = if is_hashed { Some(hash_source(source, runtime, &mut keys)?) } else { base };
        Ok(Self { known: Arc::new(known), remembered, needs_hash, base, is_hashed })
    }

    /// Passes each part of the body, with the position in the source that it reaches, to `send`. Sends the end record only
    /// if the source has not changed. Returns the content's hash if that had to be computed. Blocking.
    pub(super) fn encode(
        self,
        source: &Source,
        runtime: &Handle,
        mut keys: KeySearch,
        mut send: impl FnMut(Vec<u8>, u64) -> io::Result<()>,
    ) -> Result<Option<ContentHash>, TreeError> {
        let manifest = self.base.as_ref().filter(|_| self.is_hashed).map(|(manifest, _)| manifest);
        let mut head = Vec::new();
        DeltaRecord::Size(source.size_bytes()).encode(&mut head);
        if let Some(bytes) = manifest.and_then(|manifest| self.announcement(manifest)) {
            DeltaRecord::Manifest(bytes).encode(&mut head);
        }
        send(head, 0).map_err(TreeError::Output)?;

        let mut whole = (self.needs_hash && !self.is_hashed).then(blake3::Hasher::new);
        let inspect = |data: &[u8]| {
            if !self.is_hashed {
                whole.as_mut().map(|whole| whole.update(data));
                keys.feed(data);
            }
        };
        let pass =
            Pass { source, runtime, base: self.base.as_ref(), known: Some(&self.known), trusts_base: self.is_hashed };
        let chunks = pass.run(inspect, &mut send)?;

        let hash = manifest.map(Manifest::content).or(whole.map(|whole| ContentHash(whole.finalize().into())));
        let mut end = Vec::new();
        match hash {
            Some(hash) if self.needs_hash => DeltaRecord::End(hash).encode(&mut end),
            _ => DeltaRecord::EndOfChunks(chunks_digest(chunks.iter().map(|chunk| chunk.hash))).encode(&mut end),
        }
        send(end, source.size_bytes()).map_err(TreeError::Output)?;
        if let Some((cache, listing)) = &self.remembered {
            cache.save(&chunks, listing);
        }
        Ok(hash)
    }

    /// Returns the encoded manifest, unless it is too large or the upload too small for machines to gain from it.
    fn announcement(&self, manifest: &Manifest) -> Option<Vec<u8>> {
        let is_new = |chunk: &ChunkLocation| !self.known.contains(chunk.hash);
        let new_bytes: u64 = sharing::chunks(manifest).filter(is_new).map(|chunk| u64::from(chunk.len_bytes)).sum();
        manifest.to_bytes().filter(|bytes| new_bytes >= MIN_NEW_BYTES && bytes.len() <= MAX_MANIFEST_BYTES)
    }
}

/// Returns the source's manifest, as a base that matches all of it. Blocking.
fn hash_source(source: &Source, runtime: &Handle, keys: &mut KeySearch) -> Result<(Manifest, Matches), TreeError> {
    let mut whole = blake3::Hasher::new();
    let mut progress = Progress::new("hashing");
    let inspect = |data: &[u8]| {
        whole.update(data);
        keys.feed(data);
    };
    let show = |_records, done| {
        progress.set_bytes(done, source.size_bytes());
        Ok(())
    };
    let chunks = Pass { source, runtime, base: None, known: None, trusts_base: false }.run(inspect, show)?;
    let scanned = manifest_of(&chunks, ContentHash(whole.finalize().into())).ok();
    let manifest = scanned.and_then(|scanned| Manifest::from_bytes(scanned.name, &scanned.bytes));
    let too_large = || TreeError::io("hash", source.contents().root())(io::Error::from(io::ErrorKind::FileTooLarge));
    let mut matches = Matches::default();
    matches.push(Match { to: 0, from: 0, len: source.size_bytes() });
    Ok((manifest.ok_or_else(too_large)?, matches))
}

impl Pass<'_> {
    /// Passes the data that is read to `inspect` and the records to `send`. Returns all chunks, unless the source has
    /// changed. Blocking.
    fn run(
        &self,
        mut inspect: impl FnMut(&[u8]),
        mut send: impl FnMut(Vec<u8>, u64) -> io::Result<()>,
    ) -> Result<Vec<Chunk>, TreeError> {
        let size_bytes = self.source.size_bytes();
        let mut rechunker = Rechunker::new(size_bytes, self.base.map(|(manifest, matches)| (manifest, matches)));
        let mut reader = self.source.contents().reader();
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
        let mut running: VecDeque<JoinHandle<Encoded>> = VecDeque::new();
        let mut chunks = Vec::new();
        let mut buffer = Vec::new();
        loop {
            let batch = self.read_batch(&mut rechunker, &mut reader, std::mem::take(&mut buffer))?;
            let is_last = batch.end == size_bytes;
            inspect(&batch.data);
            let known = self.known.cloned();
            running.push_back(self.runtime.spawn_blocking(move || batch.encode(known.as_deref())));
            while running.len() > if is_last { 0 } else { threads }
                && let Some(oldest) = running.pop_front()
            {
                let encoded = self.runtime.block_on(oldest).map_err(|error| TreeError::Output(error.into()))?;
                chunks.extend(encoded.chunks);
                buffer = encoded.buffer;
                send(encoded.records, encoded.end).map_err(TreeError::Output)?;
            }
            if is_last {
                return self.source.check_unchanged().map(|()| chunks);
            }
        }
    }

    fn read_batch(
        &self,
        rechunker: &mut Rechunker<'_>,
        reader: &mut Reader<'_>,
        mut data: Vec<u8>,
    ) -> Result<Batch, TreeError> {
        data.clear();
        let mut batch = Batch { data, ..Batch::default() };
        while batch.data.len() < BATCH_BYTES {
            let offset = rechunker.offset();
            let start = batch.data.len();
            let hash = match rechunker.next(|buffer, at| reader.read_exact_at(buffer, at))? {
                None => break,
                Some(Piece::Known(chunk)) if self.known.is_some_and(|known| known.contains(chunk.hash)) => {
                    batch.chunks.push(BatchChunk {
                        len: chunk.len_bytes as usize,
                        hash: Some(chunk.hash),
                        is_read: false,
                    });
                    continue;
                }
                Some(Piece::Known(chunk)) => {
                    batch.data.resize(start + chunk.len_bytes as usize, 0);
                    reader.read_exact_at(batch.data.get_mut(start..).unwrap_or_default(), offset)?;
                    self.trusts_base.then_some(chunk.hash)
                }
                Some(Piece::Read(bytes)) => {
                    batch.data.extend_from_slice(bytes);
                    None
                }
            };
            batch.chunks.push(BatchChunk { len: batch.data.len() - start, hash, is_read: true });
        }
        batch.end = rechunker.offset();
        Ok(batch)
    }
}

impl Batch {
    fn encode(self, known: Option<&KnownChunks>) -> Encoded {
        let mut encoded = Encoded { chunks: Vec::new(), records: Vec::new(), end: self.end, buffer: Vec::new() };
        let mut literal = 0..0;
        for BatchChunk { len, hash, is_read } in self.chunks {
            let data = literal.end..literal.end + if is_read { len } else { 0 };
            let hash = hash.unwrap_or_else(|| ChunkHash(blake3::hash(part(&self.data, &data)).into()));
            encoded.chunks.push(Chunk { hash, len_bytes: u32::try_from(len).unwrap_or(u32::MAX) });
            if let Some(known) = known.filter(|known| known.contains(hash)) {
                encode_literal(part(&self.data, &literal), known.is_extended, &mut encoded.records);
                DeltaRecord::Known(hash).encode(&mut encoded.records);
                literal.start = data.end;
            }
            literal.end = data.end;
        }
        if let Some(known) = known {
            encode_literal(part(&self.data, &literal), known.is_extended, &mut encoded.records);
        }
        Encoded { buffer: self.data, ..encoded }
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
            Some(frame) => DeltaRecord::Compressed(frame).encode(out),
            None => DeltaRecord::Literal(bytes).encode(out),
        }
    }
}
