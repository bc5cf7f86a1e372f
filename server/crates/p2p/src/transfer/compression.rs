//! Zstandard compression of single chunks. All functions block.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use zstd::bulk::{Compressor, Decompressor};

/// The fastest regular level. Every peer that forwards a chunk compresses it again.
const LEVEL: i32 = 1;
/// Compression must save at least this fraction of a chunk.
const MIN_SAVING_DIVISOR: usize = 8;
/// Maximum chunks sent between two attempts on incompressible data.
const MAX_PAUSE_CHUNKS: u32 = 32;

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = RefCell::new(Compressor::new(LEVEL).ok());
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Decides which chunks of one connection to compress. Each failure doubles the pause before the next attempt.
#[derive(Debug)]
pub(super) struct Compression {
    /// Set once the remote peer announces support.
    is_accepted: Arc<AtomicBool>,
    pause_chunks: u32,
    paused_chunks_left: u32,
}

impl Compression {
    pub(super) fn new(is_accepted: Arc<AtomicBool>) -> Self {
        Self { is_accepted, pause_chunks: 0, paused_chunks_left: 0 }
    }

    /// Returns how many chunks to send as they are before the next attempt.
    pub(super) fn chunks_until_attempt(&self) -> u32 {
        if self.is_accepted.load(Ordering::Relaxed) { self.paused_chunks_left } else { u32::MAX }
    }

    pub(super) fn record_uncompressed(&mut self, chunks: u32) {
        self.paused_chunks_left = self.paused_chunks_left.saturating_sub(chunks);
    }

    /// Returns the compressed chunk, or starts a pause if it would save too little.
    pub(super) fn attempt(&mut self, chunk: &[u8]) -> Option<Vec<u8>> {
        let compressed = COMPRESSOR.with_borrow_mut(|compressor| compressor.as_mut()?.compress(chunk).ok());
        let compressed = compressed.filter(|bytes| bytes.len() < chunk.len() - chunk.len() / MIN_SAVING_DIVISOR);
        self.pause_chunks = if compressed.is_some() { 0 } else { (2 * self.pause_chunks).clamp(1, MAX_PAUSE_CHUNKS) };
        self.paused_chunks_left = self.pause_chunks;
        compressed
    }
}

/// Returns `None` if `compressed` is invalid or holds more than `max_bytes`. Allocates no more than that.
pub(super) fn decompress(compressed: &[u8], max_bytes: u32) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(max_bytes as usize);
    DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress_to_buffer(compressed, &mut bytes)).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_bounded_by_the_chunk_size() {
        let chunk = vec![7; 1 << 20];
        let compressed = Compression::new(Arc::default()).attempt(&chunk).unwrap();
        assert_eq!(decompress(&compressed, 1 << 20), Some(chunk));
        assert_eq!(decompress(&compressed, (1 << 20) - 1), None);
        assert_eq!(decompress(&compressed.repeat(2), 1 << 20), None);
        assert_eq!(decompress(b"not zstd", 1 << 20), None);
    }

    #[test]
    fn attempts_become_rare_on_incompressible_data() {
        let mut noise = vec![0; 4096];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        let mut compression = Compression::new(Arc::new(AtomicBool::new(true)));
        let mut pause_after = |chunk: &[u8]| {
            compression.attempt(chunk);
            compression.chunks_until_attempt()
        };
        assert_eq!([(); 7].map(|()| pause_after(&noise)), [1, 2, 4, 8, 16, 32, 32]);
        assert_eq!(pause_after(&[0; 4096]), 0);
        assert_eq!(Compression::new(Arc::default()).chunks_until_attempt(), u32::MAX);
    }
}
