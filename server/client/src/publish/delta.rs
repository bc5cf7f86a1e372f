//! Encodes a source as a delta upload, in which the chunks that the server has are replaced by their hashes.
//!
//! The calling thread reads the source and finds the chunk boundaries. Other threads hash, patch and compress.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::sync::Arc;

use grapevine_base::names::Name;
use grapevine_control::wire::prefetch::MIN_NEW_BYTES;
use grapevine_tree::TreeError;
use grapevine_tree::pack::Source;
use grapevine_tree::pack::contents::Reader;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::content::rechunker::{Piece, Rechunker, manifest_of};
use shared::content::sharing::{self, Match, Matches};
use shared::ids::ContentHash;
use shared::wire::delta_upload::{DeltaRecord, MAX_MANIFEST_BYTES, chunks_digest};
use shared::wire::listing::Listing;
use shared::wire::manifest::Chunk;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::client::known_chunks::KnownChunks;
use crate::progress::Progress;
use crate::publish::batch::{Batch, BatchChunk, Encoded};
use crate::publish::cache::Cache;
use crate::publish::old_blocks::OldBlocks;

/// The data that a thread hashes and compresses at once.
const BATCH_BYTES: usize = 512 << 10;
const MAX_THREADS: usize = 8;

/// The source is hashed before its upload only if it must be read for at least this fraction anyway.
const HASH_FIRST_DIVISOR: u64 = 4;
/// A smaller upload ends before further connections have reached their speed.
const MIN_DIVIDED_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct Delta {
    pub(super) known: Arc<KnownChunks>,
    /// The cache, and the files' stamps from before they were read.
    remembered: Option<(Cache, Listing)>,
    /// Whether the upload ends with the content's hash, which takes a read of every byte. The server then verifies its
    /// own copy.
    needs_hash: bool,
    /// An earlier manifest, and the parts of the source that it still describes.
    base: Option<(Manifest, Matches)>,
    /// Whether `base` lists the source's own chunks.
    is_listed: bool,
    /// The content's hash, if listing the chunks has read every byte.
    hash: Option<ContentHash>,
    old: Option<OldBlocks>,
}

/// One pass over a source.
struct Pass<'a> {
    source: &'a Source,
    runtime: &'a Handle,
    base: Option<&'a (Manifest, Matches)>,
    known: &'a Arc<KnownChunks>,
    needs_records: bool,
    /// Whether the chunks of `base` need not be hashed again when they are read.
    trusts_base: bool,
}

impl Delta {
    /// Consults the cache, unless `is_rescan`. Lists the source's chunks now if that lets machines download during the
    /// upload, or shows which chunks of the latest version to patch. Blocking.
    pub(super) fn plan(
        source: &Source,
        runtime: &Handle,
        (client, name): (Client, Name),
        mut known: KnownChunks,
        cache: Option<Cache>,
        is_rescan: bool,
    ) -> Result<Self, TreeError> {
        let size_bytes = source.size_bytes();
        let needs_hash = is_rescan || !known.is_extended;
        let index = if needs_hash { None } else { cache.as_ref().and_then(Cache::load) };
        let remembered = cache.map(|cache| (cache, source.contents().listing()));
        let base = index.map(|index| (source.contents().matches(&index), index)).map(|(all, it)| (it.manifest, all));

        let unchanged_bytes = base.as_ref().map_or(0, |(manifest, matches)| {
            // The cache may come from a dry run, whose chunks the server has not kept.
            let chunks = (0..manifest.chunks()).filter_map(|number| manifest.chunk(number));
            let stored_bytes = chunks.filter(|it| known.contains(it.hash)).map(|it| u64::from(it.len_bytes)).sum();
            matches.as_slice().iter().map(|found| found.len).sum::<u64>().min(stored_bytes)
        });
        let changed_bytes = size_bytes - unchanged_bytes;
        let is_announced = known.is_prefetched && changed_bytes >= MIN_NEW_BYTES.max(size_bytes / HASH_FIRST_DIVISOR);
        let is_listed = is_announced || known.base_chunks > 0;
        known.has_lanes &= changed_bytes >= MIN_DIVIDED_BYTES;
        let known = Arc::new(known);
        if !is_listed {
            return Ok(Self { known, remembered, needs_hash, base, is_listed, hash: None, old: None });
        }

        let base = if is_announced { None } else { base };
        let pass =
            Pass { source, runtime, base: base.as_ref(), known: &known, needs_records: false, trusts_base: false };
        let (manifest, hash) = pass.list(is_announced || needs_hash)?;
        let old = (known.base_chunks > 0).then(|| runtime.block_on(OldBlocks::new(client, name, &known, &manifest)));

        let mut matches = Matches::default();
        matches.push(Match { to: 0, from: 0, len: size_bytes });
        Ok(Self { known, remembered, needs_hash, base: Some((manifest, matches)), is_listed, hash, old })
    }

    /// Passes each part of the body, with the position in the source that it reaches, to `send`. Sends the end record only
    /// if the source has not changed. Returns the content's hash if that had to be computed. Blocking.
    pub(super) fn encode(
        mut self,
        source: &Source,
        runtime: &Handle,
        mut send: impl FnMut(Vec<u8>, u64) -> io::Result<()>,
    ) -> Result<Option<ContentHash>, TreeError> {
        let mut head = Vec::new();
        DeltaRecord::Size(source.size_bytes()).encode(&mut head);
        if self.hash.is_some()
            && self.known.is_prefetched
            && let Some((manifest, _)) = &self.base
            && let Some(bytes) = self.announcement(manifest)
        {
            DeltaRecord::Manifest(bytes).encode(&mut head);
        }
        send(head, 0).map_err(TreeError::Output)?;

        let mut whole = (self.needs_hash && !self.is_listed).then(blake3::Hasher::new);
        let pass = Pass {
            source,
            runtime,
            base: self.base.as_ref(),
            known: &self.known,
            needs_records: true,
            trusts_base: self.is_listed,
        };
        let chunks = pass.run(self.old.take(), whole.as_mut(), &mut send)?;
        source.check_unchanged()?;

        let hash = self.hash.or(whole.map(|whole| ContentHash(whole.finalize().into())));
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

impl Pass<'_> {
    /// Returns the source's manifest. That has the content's hash only if it `needs_hash`, which rules out a `base`.
    /// Blocking.
    fn list(&self, needs_hash: bool) -> Result<(Manifest, Option<ContentHash>), TreeError> {
        let mut whole = needs_hash.then(blake3::Hasher::new);
        let mut progress = Progress::new("hashing");
        let show = |_records, done| {
            progress.set_bytes(done, self.source.size_bytes());
            Ok(())
        };
        let chunks = self.run(None, whole.as_mut(), show)?;
        // Machines must not prefetch what is already out of date. Otherwise, the check after the upload is enough.
        if needs_hash {
            self.source.check_unchanged()?;
        }

        let hash = whole.map(|whole| ContentHash(whole.finalize().into()));
        let scanned = manifest_of(&chunks, hash.unwrap_or(ContentHash([0; 32]))).ok();
        let manifest = scanned.and_then(|scanned| Manifest::from_bytes(scanned.name, &scanned.bytes));
        let root = self.source.contents().root();
        let too_large = || TreeError::io("hash", root)(io::Error::from(io::ErrorKind::FileTooLarge));
        Ok((manifest.ok_or_else(too_large)?, hash))
    }

    /// Passes the data that is read to `whole` and the records to `send`. Returns all chunks. Blocking.
    fn run(
        &self,
        mut old: Option<OldBlocks>,
        mut whole: Option<&mut blake3::Hasher>,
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
            let start = rechunker.offset();
            let batch = self.read_batch(&mut rechunker, &mut reader, std::mem::take(&mut buffer))?;
            let is_last = batch.end == size_bytes;
            whole.as_mut().map(|whole| whole.update(&batch.data));

            let known = self.needs_records.then(|| Arc::clone(self.known));
            let blocks = old.as_mut().and_then(|old| self.runtime.block_on(old.near(start, batch.data.len() as u64)));
            let is_searched = blocks.is_some();
            running.push_back(self.runtime.spawn_blocking(move || batch.encode(known.as_deref(), blocks.as_deref())));

            // Before it skips a batch, the sampling must know whether those in progress have found anything.
            let must_wait = is_last || (is_searched && old.as_ref().is_some_and(OldBlocks::is_sampling));
            while running.len() > if must_wait { 0 } else { threads }
                && let Some(oldest) = running.pop_front()
            {
                let encoded = self.runtime.block_on(oldest).map_err(|error| TreeError::Output(error.into()))?;
                if encoded.has_patch
                    && let Some(old) = &mut old
                {
                    old.record_useful_patch();
                }
                chunks.extend(encoded.chunks);
                buffer = encoded.buffer;
                send(encoded.records, encoded.end).map_err(TreeError::Output)?;
            }
            if is_last {
                return Ok(chunks);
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
                Some(Piece::Known(chunk)) if self.known.contains(chunk.hash) => {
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
