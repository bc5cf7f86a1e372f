//! Zstandard compression of single chunks, alone or as a *patch* against older data. All functions block.

use std::cell::RefCell;

use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{CCtx, CParameter, DCtx};

/// The fastest regular level. Every peer that forwards a chunk compresses it again.
const LEVEL: i32 = 1;
/// Lower levels index too little of a base. Relays pass a patch on as it is.
const PATCH_LEVEL: i32 = 3;
/// Compression must save this fraction of a chunk, and a patch must save it of the compressed chunk.
const MIN_SAVING_DIVISOR: usize = 8;
/// A patch must also save this fraction of the chunk.
const MIN_PATCH_SAVING_DIVISOR: usize = 3;
/// A patch of at most this fraction of its chunk is not compared with compression.
pub(super) const SMALL_PATCH_DIVISOR: u32 = 16;
/// Maximum chunks sent between two attempts that fail.
const MAX_PAUSE_CHUNKS: u32 = 32;

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = RefCell::new(Compressor::new(LEVEL).ok());
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Decides which chunks of one connection to compress or patch.
#[derive(Debug, Default)]
pub(super) struct Compression {
    alone: Pacing,
    patches: Pacing,
    /// Counts only the chunks whose aligned patch is large.
    pub(super) searches: Pacing,
}

/// From the second failure in a row, each doubles the pause before the next attempt.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    next_pause_chunks: u32,
    paused_chunks_left: u32,
}

impl Pacing {
    pub(super) fn is_due(&self) -> bool {
        self.paused_chunks_left == 0
    }

    /// Counts a chunk. During a pause, its result is ignored.
    pub(super) fn record(&mut self, is_success: bool) {
        if !self.is_due() {
            return self.skip(1);
        }
        self.paused_chunks_left = if is_success { 0 } else { self.next_pause_chunks };
        self.next_pause_chunks = if is_success { 0 } else { (2 * self.next_pause_chunks).clamp(1, MAX_PAUSE_CHUNKS) };
    }

    fn skip(&mut self, chunks: u32) {
        self.paused_chunks_left = self.paused_chunks_left.saturating_sub(chunks);
    }
}

impl Compression {
    /// Returns how many chunks to send as they are before the next attempt.
    pub(super) fn chunks_until_attempt(&self, has_base: bool) -> u32 {
        self.alone.paused_chunks_left.min(if has_base { self.patches.paused_chunks_left } else { u32::MAX })
    }

    pub(super) fn record_uncompressed(&mut self, chunks: u32) {
        self.alone.skip(chunks);
        self.patches.skip(chunks);
    }

    pub(super) fn resume_patches(&mut self) {
        self.patches = Pacing::default();
        self.searches = Pacing::default();
    }

    pub(super) fn is_patch_due(&self) -> bool {
        self.patches.is_due()
    }

    /// Returns the chunk's smallest form and whether that is a patch, unless it would save too little.
    pub(super) fn attempt(&mut self, chunk: &[u8], patch: Option<Vec<u8>>) -> Option<(Vec<u8>, bool)> {
        let saves = |bytes: &[u8], of: usize, divisor: usize| bytes.len() < of - of / divisor;
        let is_small = patch.as_ref().is_some_and(|patch| patch.len() <= chunk.len() / SMALL_PATCH_DIVISOR as usize);
        let compress = || COMPRESSOR.with_borrow_mut(|compressor| compressor.as_mut()?.compress(chunk).ok());
        let compressed = (self.alone.is_due() && !is_small).then(compress).flatten();
        if !is_small {
            self.alone.record(compressed.as_ref().is_some_and(|it| saves(it, chunk.len(), MIN_SAVING_DIVISOR)));
        }
        self.patches.record(patch.as_ref().is_some_and(|patch| {
            saves(patch, chunk.len(), MIN_PATCH_SAVING_DIVISOR)
                && compressed.as_ref().is_none_or(|it| saves(patch, it.len(), MIN_SAVING_DIVISOR))
        }));
        let forms = patch.map(|it| (it, true)).into_iter().chain(compressed.map(|it| (it, false)));
        forms.min_by_key(|(it, _)| it.len()).filter(|(it, _)| saves(it, chunk.len(), MIN_SAVING_DIVISOR))
    }
}

pub(super) fn make_patch(chunk: &[u8], base: &[u8]) -> Option<Vec<u8>> {
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::CompressionLevel(PATCH_LEVEL)).ok()?;
    // The level's own window and tables are too small for the chunks of large blobs.
    let bits = (chunk.len() + base.len()).next_power_of_two().ilog2().max(18);
    context.set_parameter(CParameter::WindowLog(bits)).ok()?;
    context.set_parameter(CParameter::HashLog((bits - 2).min(20))).ok()?;
    context.ref_prefix(base).ok()?;
    let mut patch = Vec::with_capacity(zstd::zstd_safe::compress_bound(chunk.len()));
    context.compress2(&mut patch, chunk).ok()?;
    Some(patch)
}

/// Returns `None` if `compressed` is invalid, needs a base, or holds more than `max_bytes`. Allocates no more than that.
pub(super) fn decompress(compressed: &[u8], max_bytes: u32) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(max_bytes as usize);
    DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress_to_buffer(compressed, &mut bytes)).ok()?;
    Some(bytes)
}

/// Like [`decompress`], for a patch against `base`.
pub(super) fn apply_patch(patch: &[u8], base: &[u8], max_bytes: u32) -> Option<Vec<u8>> {
    let mut context = DCtx::try_create()?;
    context.ref_prefix(base).ok()?;
    let mut bytes = Vec::with_capacity(max_bytes as usize);
    context.decompress(&mut bytes, patch).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(seed: u8, len: usize) -> Vec<u8> {
        let mut noise = vec![0; len];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut noise);
        noise
    }

    #[test]
    fn output_is_bounded_by_the_chunk_size() {
        let chunk = vec![7; 1 << 20];
        let (compressed, _) = Compression::default().attempt(&chunk, None).unwrap();
        assert_eq!(decompress(&compressed, 1 << 20), Some(chunk));
        assert_eq!(decompress(&compressed, (1 << 20) - 1), None);
        assert_eq!(decompress(&compressed.repeat(2), 1 << 20), None);
        assert_eq!(decompress(b"not zstd", 1 << 20), None);
    }

    #[test]
    fn patch_needs_its_base_and_stays_small_for_chunks_of_every_size() {
        for len in [16 << 10, 256 << 10, 4 << 20] {
            // It begins like a dictionary, which a base must not be taken for.
            let base = [&0xEC30_A437_u32.to_le_bytes()[..], &noise(1, len + (384 << 10))].concat();
            let mut chunk = base[200_000..][..len].to_vec();
            chunk.iter_mut().step_by(1000).for_each(|byte| *byte = !*byte);
            let (patch, is_patch) = Compression::default().attempt(&chunk, make_patch(&chunk, &base)).unwrap();
            assert!(is_patch && patch.len() < len / 50, "{} of {len}", patch.len());
            let max_bytes = u32::try_from(len).unwrap();
            assert_eq!(apply_patch(&patch, &base, max_bytes), Some(chunk));
            assert_eq!((decompress(&patch, max_bytes), apply_patch(&patch, &base, max_bytes - 1)), (None, None));
        }
    }

    #[test]
    fn attempts_become_rare_on_incompressible_data() {
        let mut compression = Compression::default();
        let mut pause_after = |chunk: &[u8]| {
            compression.record_uncompressed(compression.chunks_until_attempt(false));
            compression.attempt(chunk, None);
            compression.chunks_until_attempt(false)
        };
        assert_eq!([(); 8].map(|()| pause_after(&noise(0, 4096))), [0, 1, 2, 4, 8, 16, 32, 32]);
        assert_eq!(pause_after(&[0; 4096]), 0);
    }

    #[test]
    fn unrelated_base_is_rarely_read_while_compression_goes_on() {
        let text = noise(0, 8192).iter().map(|byte| byte % 16).collect::<Vec<_>>();
        let mut compression = Compression::default();
        let mut reads = 0;
        for _ in 0..200 {
            let patch = compression.is_patch_due().then(|| make_patch(&text, &noise(1, 8192))).flatten();
            reads += usize::from(patch.is_some());
            assert!(compression.attempt(&text, patch).is_some());
        }
        assert!(reads < 15, "{reads}");
    }
}
