//! Computes a blob's hash on several threads, and verifies its chunks in the same pass.

use std::num::NonZero;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, panic, thread};

use blake3::hazmat::{ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root};
use shared::content::manifest::ChunkLocation;
use shared::ids::ContentHash;

use crate::blob::Blob;

/// The bytes that a thread takes at once. A power of two, which makes them a subtree of the BLAKE3 tree.
const PIECE_BYTES: u64 = 1 << 20;
const MAX_THREADS: usize = 4;

/// Returns the hash of `blob`, or `None` if one of `chunks` does not match. They are in order, and may have gaps.
pub fn hash(blob: &Blob, chunks: &[ChunkLocation]) -> io::Result<Option<ContentHash>> {
    let count = blob.size_bytes().div_ceil(PIECE_BYTES);
    if count < 2 {
        return Ok(read_piece(blob, chunks, 0, &mut Vec::new())?.map(|bytes| ContentHash(blake3::hash(bytes).into())));
    }
    let next = AtomicU64::new(0);
    let work = || {
        let mut buffer = Vec::new();
        let mut values = Vec::new();
        loop {
            let start = next.fetch_add(1, Ordering::Relaxed) * PIECE_BYTES;
            if start >= blob.size_bytes() {
                return Ok(values);
            }
            let piece = read_piece(blob, chunks, start, &mut buffer)?;
            let value =
                piece.map(|bytes| blake3::Hasher::new().set_input_offset(start).update(bytes).finalize_non_root());
            values.push((start, value));
        }
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
    let mut values = thread::scope(|scope| {
        // The calling thread does the share of one that cannot be started.
        let helpers: Vec<_> =
            (1..threads).filter_map(|_| thread::Builder::new().spawn_scoped(scope, work).ok()).collect();
        let own = work();
        let joined = helpers.into_iter().map(|it| it.join().unwrap_or_else(|cause| panic::resume_unwind(cause)));
        joined.chain([own]).collect::<io::Result<Vec<_>>>()
    })?
    .concat();
    values.sort_unstable();
    let values: Option<Vec<_>> = values.into_iter().map(|(_, value)| value).collect();
    Ok(values.map(|values| {
        let [left, right] = children(&values);
        ContentHash(merge_subtrees_root(&left, &right, Mode::Hash).into())
    }))
}

/// Reads the piece at `start`, and verifies the chunks that begin in it.
fn read_piece<'a>(
    blob: &Blob,
    chunks: &[ChunkLocation],
    start: u64,
    buffer: &'a mut Vec<u8>,
) -> io::Result<Option<&'a [u8]>> {
    let end = blob.size_bytes().min(start + PIECE_BYTES);
    let position = |offset: u64| chunks.partition_point(|chunk| chunk.offset < offset);
    let chunks = chunks.get(position(start)..position(end)).unwrap_or_default();
    let within = |offset: u64| usize::try_from(offset - start).unwrap_or(usize::MAX);
    let len = within(chunks.last().map_or(end, |last| end.max(last.offset + u64::from(last.len_bytes))));
    if buffer.len() < len {
        buffer.resize(len, 0);
    }
    blob.read_exact_at(buffer.get_mut(..len).unwrap_or_default(), start)?;
    let is_intact = chunks.iter().all(|chunk| {
        let bytes = buffer.get(within(chunk.offset)..within(chunk.offset) + chunk.len_bytes as usize);
        bytes.is_some_and(|bytes| blake3::hash(bytes) == chunk.hash.0)
    });
    Ok(buffer.get(..within(end)).filter(|_| is_intact))
}

/// Merges two or more subtrees into the two children of their common parent.
fn children(values: &[ChainingValue]) -> [ChainingValue; 2] {
    let (left, right) = values.split_at(values.len().next_power_of_two() / 2);
    [left, right].map(|values| {
        if let [only] = values {
            return *only;
        }
        let [left, right] = children(values);
        merge_subtrees_non_root(&left, &right, Mode::Hash)
    })
}
