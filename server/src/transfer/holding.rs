//! A peer's copy of one blob: its manifest, file and available chunks.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shared::content::bits::Bits;
use shared::content::leaves;
use shared::content::manifest::Manifest;
use shared::wire::content::{Blob, Near, Run};

use crate::transfer::body::Body;

/// A complete or partially downloaded blob at one peer.
#[derive(Debug)]
pub(super) struct Holding {
    /// The complete manifest.
    pub(super) manifest: Manifest,
    /// The blob's file, which may be shared with other peers in this process.
    pub(super) body: Arc<Body>,
    here: Mutex<Here>,
    /// For each missing chunk, similar data in a previous version to use as a delta base.
    former: BTreeMap<u32, Former>,
}

/// The region of a previous version that serves as the delta base for a chunk.
#[derive(Debug, Clone)]
pub(super) struct Former {
    pub(super) body: Arc<Body>,
    pub(super) offset: u64,
}

#[derive(Debug)]
enum Here {
    /// All chunks are present and verified.
    All,
    /// Only `checked` chunks may be served. Chunks from an earlier run or a previous version are not verified until the
    /// blob is complete.
    Some { chunks: Bits, checked: Bits },
}

impl Holding {
    pub(super) fn whole(manifest: Manifest, body: Arc<Body>) -> Self {
        Self { manifest, body, here: Mutex::new(Here::All), former: BTreeMap::new() }
    }

    /// Creates a partial blob with the unverified `chunks` present and delta bases for others.
    pub(super) fn part(manifest: Manifest, body: Arc<Body>, chunks: Bits, former: BTreeMap<u32, Former>) -> Self {
        let here = Mutex::new(Here::Some { chunks, checked: Bits::default() });
        Self { manifest, body, here, former }
    }

    /// Returns the leaf checksums of a chunk's delta base, if it has one. Blocking.
    pub(super) fn near(&self, chunk: u32) -> Option<Near> {
        Some(Near { chunk, sums: Blob(leaves::sums(&self.former_bytes(chunk).ok()?)) })
    }

    /// Reads a chunk's delta base. Blocking.
    ///
    /// # Errors
    /// Fails if the chunk has no delta base or the read fails.
    pub(super) fn former_bytes(&self, chunk: u32) -> io::Result<Vec<u8>> {
        let Former { body, offset } = self.former.get(&chunk).ok_or(io::ErrorKind::NotFound)?;
        body.read(*offset, self.manifest.len_bytes(chunk))
    }

    /// Marks a chunk as present and verified.
    pub(super) fn add(&self, chunk: u32) {
        if let Here::Some { chunks, checked } = &mut *self.lock() {
            chunks.insert(chunk);
            checked.insert(chunk);
        }
    }

    /// Marks the whole blob as present and verified.
    pub(super) fn is_whole_now(&self) {
        *self.lock() = Here::All;
    }

    /// Whether a chunk is present, verified or not.
    pub(super) fn has(&self, chunk: u32) -> bool {
        match &*self.lock() {
            Here::All => chunk < self.manifest.chunks(),
            Here::Some { chunks, .. } => chunks.contains(chunk),
        }
    }

    /// Whether a chunk is verified and may be served.
    pub(super) fn gives(&self, chunk: u32) -> bool {
        match &*self.lock() {
            Here::All => chunk < self.manifest.chunks(),
            Here::Some { checked, .. } => checked.contains(chunk),
        }
    }

    /// Returns the chunks that are present.
    pub(super) fn runs(&self) -> Vec<Run> {
        match &*self.lock() {
            Here::All => all_of(&self.manifest),
            Here::Some { chunks, .. } => chunks.runs().collect(),
        }
    }

    /// Returns the chunks that may be served, or `None` if the blob is complete.
    pub(super) fn given(&self) -> Option<Vec<Run>> {
        match &*self.lock() {
            Here::All => None,
            Here::Some { checked, .. } => Some(checked.runs().collect()),
        }
    }

    /// Returns the total size of a run of chunks.
    pub(super) fn len_bytes(&self, chunks: Run) -> u64 {
        (chunks.first..chunks.end()).map(|chunk| u64::from(self.manifest.len_bytes(chunk))).sum()
    }

    fn lock(&self) -> MutexGuard<'_, Here> {
        self.here.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn all_of(manifest: &Manifest) -> Vec<Run> {
    // Runs must not be empty.
    let all = Run { first: 0, count: manifest.chunks() };
    if all.count > 0 { vec![all] } else { Vec::new() }
}
