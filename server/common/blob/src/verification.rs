//! Checks the chunks of a blob against its manifest, each at most once unless its file has been edited.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;

#[derive(Debug)]
pub(crate) struct Verification {
    pub(crate) manifest: Arc<Manifest>,
    verified: Mutex<BitSet>,
    has_failed: AtomicBool,
}

impl Verification {
    pub(crate) fn new(manifest: Arc<Manifest>) -> Self {
        Self { manifest, verified: Mutex::default(), has_failed: AtomicBool::new(false) }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn fail(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Verifies the chunks that overlap `range`. `known` are the bytes at its start; `read` supplies the others.
    pub(crate) fn check(
        &self,
        range: Range<u64>,
        known: &[u8],
        has_changed: bool,
        read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut buffer = Vec::new();
        for number in self.manifest.chunk_at(range.start).. {
            let chunk = self.manifest.chunk(number).filter(|chunk| chunk.offset < range.end && !range.is_empty());
            let Some(chunk) = chunk else { break };
            if !has_changed && self.verified.lock().contains(number) {
                continue;
            }
            let len = chunk.len_bytes as usize;
            let at = chunk.offset.checked_sub(range.start).and_then(|at| usize::try_from(at).ok());
            let hash = if let Some(bytes) = at.and_then(|at| known.get(at..at + len)) {
                blake3::hash(bytes)
            } else {
                buffer.resize(len, 0);
                read(&mut buffer, chunk.offset)?;
                blake3::hash(&buffer)
            };
            if hash != chunk.hash.0 {
                self.fail();
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the blob does not match its hash"));
            }
            self.verified.lock().insert(number);
        }
        Ok(())
    }
}
