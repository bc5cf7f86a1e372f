//! The chunks that a server has of a name, and the kinds of delta record that it accepts.

use reqwest::header::HeaderMap;
use shared::ids::ChunkHash;
use shared::wire::delta_upload::{BASE_CHUNKS_HEADER, LANE_HEADER, PREFETCH_HEADER};

#[derive(Debug)]
pub(crate) struct KnownChunks {
    /// Each hash with its place in the server's list, sorted.
    hashes: Vec<([u8; 32], u32)>,
    /// The first this many places are the chunks of the latest version, in order. 0 if the upload cannot patch it.
    pub(crate) base_chunks: u32,
    /// Whether the upload may compress literals and rely on the cache. False once the server has rejected such an upload.
    pub(crate) is_extended: bool,
    /// Whether machines would download the content during its upload, given its manifest.
    pub(crate) is_prefetched: bool,
    /// Whether a large upload should be divided into lanes.
    pub(crate) has_lanes: bool,
}

impl KnownChunks {
    pub(crate) fn new(headers: &HeaderMap, list: &[u8]) -> Self {
        let mut hashes: Vec<_> = list.as_chunks().0.iter().copied().zip(0..).collect();
        hashes.sort_unstable();

        let base_chunks = headers.get(BASE_CHUNKS_HEADER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        Self {
            base_chunks: base_chunks.filter(|count| *count as usize <= hashes.len()).unwrap_or(0),
            hashes,
            is_extended: true,
            is_prefetched: headers.contains_key(PREFETCH_HEADER),
            has_lanes: headers.contains_key(LANE_HEADER),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.hashes.len()
    }

    pub(crate) fn contains(&self, hash: ChunkHash) -> bool {
        self.places(hash).next().is_some()
    }

    /// Returns the numbers of the latest version's chunks that have `hash`, in order.
    pub(crate) fn in_base(&self, hash: ChunkHash) -> impl Iterator<Item = u32> {
        self.places(hash).take_while(|place| *place < self.base_chunks)
    }

    /// Makes an upload send all of its content.
    pub(crate) fn forget(&mut self) {
        self.hashes = Vec::new();
        self.base_chunks = 0;
    }

    fn places(&self, hash: ChunkHash) -> impl Iterator<Item = u32> {
        let first = self.hashes.partition_point(|entry| entry.0 < hash.0);
        self.hashes.iter().skip(first).take_while(move |entry| entry.0 == hash.0).map(|entry| entry.1)
    }
}
