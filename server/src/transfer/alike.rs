//! Reuses data from a blob's previous versions: copies identical chunks and finds delta bases for changed ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use shared::content::bits::Bits;
use shared::content::manifest::Manifest;
use shared::ids::ChunkHash;

use crate::transfer::body::Body;
use crate::transfer::holding::{Former, Holding};

/// Longest run of changed chunks for which deltas are attempted. Longer runs are probably entirely new data.
const NEAR_CHUNKS: usize = 16;

/// Copies the chunks that also occur in previous versions and adds them to `have`. Returns delta bases for the
/// remaining chunks.
///
/// # Errors
/// Fails on an I/O error.
pub(super) fn take_alike(
    manifest: &Manifest,
    former: &[Arc<Holding>],
    body: &Body,
    have: &mut Bits,
) -> io::Result<BTreeMap<u32, Former>> {
    let mut known: BTreeMap<ChunkHash, Alike<'_>> = BTreeMap::new();
    for holding in former {
        for chunk in (0..holding.manifest.chunks()).filter(|chunk| holding.has(*chunk)) {
            if let Some(place) = holding.manifest.chunk(chunk) {
                let is_only = !known.contains_key(&place.hash);
                known.insert(place.hash, Alike { holding, offset: place.offset, is_only });
            }
        }
    }
    let mut near = Near::of(former);
    for chunk in 0..manifest.chunks() {
        let Some(place) = manifest.chunk(chunk) else { continue };
        let Some(alike) = known.get(&place.hash) else {
            near.others.push((chunk, place.offset));
            continue;
        };
        body.copy(chunk, &place, alike.holding.body.file(), alike.offset)?;
        have.insert(chunk);
        near.end_others();
        if alike.is_only {
            near.beside = Some((&alike.holding.body, place.offset, alike.offset));
        }
    }
    near.end_others();
    Ok(near.found)
}

/// The location of a chunk in a previous version.
struct Alike<'a> {
    holding: &'a Holding,
    offset: u64,
    /// Whether the chunk occurs only once. Repeated chunks, such as zeros, cannot be used to align versions.
    is_only: bool,
}

/// Finds delta bases for changed chunks by aligning the new version with a previous one.
#[derive(Default)]
struct Near<'a> {
    /// The current alignment: a previous version's file, an offset in the new blob and the matching offset in that
    /// file.
    beside: Option<(&'a Arc<Body>, u64, u64)>,
    /// Index and offset of each changed chunk since the last identical one.
    others: Vec<(u32, u64)>,
    found: BTreeMap<u32, Former>,
}

impl<'a> Near<'a> {
    /// Starts aligned with the beginning of the most recent previous version.
    fn of(former: &'a [Arc<Holding>]) -> Self {
        Self { beside: former.last().map(|holding| (&holding.body, 0, 0)), ..Self::default() }
    }

    fn end_others(&mut self) {
        let others = std::mem::take(&mut self.others);
        let Some((body, here, there)) = self.beside.filter(|_| others.len() <= NEAR_CHUNKS) else { return };
        let former = |(chunk, offset): (u32, u64)| {
            Some((chunk, Former { body: Arc::clone(body), offset: (offset + there).checked_sub(here)? }))
        };
        self.found.extend(others.into_iter().filter_map(former));
    }
}
