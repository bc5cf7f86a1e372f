//! Writes the early copies of a download's large files while their chunks arrive.
//!
//! The download never waits for this. The deployment copies whatever is missing when it unpacks the release.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::ops::Range;

use grapevine_base::free_space::{check_free_space, is_slow_to_free};
use grapevine_blob::placed;
use grapevine_deploy::deploy::destination::Destination;
use grapevine_tree::unpack::early_copy::{Part, parts};
use parking_lot::Mutex;
use shared::content::bitset::BitSet;
use shared::content::manifest::ChunkLocation;
use shared::ids::ManifestHash;
use tracing::debug;

use crate::transfer::blob_file::chunks_in;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::placer::{Awaited, Found, find_large_file};

/// Keeps a job short, because both the next header and a shutdown wait for it.
const MAX_PARTS_PER_JOB: usize = 32;
/// Each job wakes a thread, and what arrives after the last one is copied after the download.
const JOBS_PER_DOWNLOAD: u32 = 256;
/// Even the largest chunks must not outrun [`MAX_PARTS_PER_JOB`] on average.
const MAX_CHUNKS_PER_JOB: u32 = 24;

#[derive(Debug)]
pub(super) struct Copier {
    name: ManifestHash,
    destination: Destination,
    keep_free_bytes: Option<u64>,
    /// The chunks that the machine lacked when the download began.
    new_chunks: BitSet,
    chunks_per_job: u32,
    /// The chunks that may have completed a part. Never locked during I/O.
    due: Mutex<BTreeSet<u32>>,
    progress: Mutex<Progress>,
}

/// The default has nothing left to do.
#[derive(Debug, Default)]
struct Progress {
    next_header: Option<u64>,
    /// The end of the last large file.
    last_end: u64,
    /// By the end of the part in the blob.
    unwritten: BTreeMap<u64, Unwritten>,
}

#[derive(Debug, Clone)]
struct Unwritten {
    file: Range<u64>,
    part: Part,
    chunks: Range<u32>,
}

impl Copier {
    /// Returns `None` if `blob` has too few new bytes for a large file, or the disk has little room or is slow to free it.
    pub(super) fn new(blob: &LocalBlob, destination: Destination, keep_free_bytes: Option<u64>) -> Option<Self> {
        let mut new_chunks = BitSet::default();
        for chunk in (0..blob.manifest.chunks()).filter(|chunk| !blob.has(*chunk)) {
            new_chunks.insert(chunk);
        }
        if new_chunks.runs().map(|run| blob.len_bytes(run)).sum::<u64>() < placed::MIN_BYTES / 2
            || is_slow_to_free(destination.dir())
        {
            return None;
        }

        // For the blob, the early copies, and the ordinary copy for which the deployment checks.
        let needed_bytes = blob.manifest.size_bytes().saturating_mul(3).saturating_add(destination.reserve_bytes);
        check_free_space(destination.dir(), needed_bytes, keep_free_bytes).ok()?;

        let progress = Mutex::new(Progress { next_header: Some(0), ..Progress::default() });
        Some(Self {
            name: blob.manifest.name(),
            destination,
            keep_free_bytes,
            chunks_per_job: (new_chunks.count() / JOBS_PER_DOWNLOAD).clamp(4, MAX_CHUNKS_PER_JOB),
            new_chunks,
            due: Mutex::default(),
            progress,
        })
    }

    /// Returns whether a job is due.
    pub(super) fn note_arrived(&self, chunk: u32) -> bool {
        self.due.lock().insert(chunk);
        chunk.is_multiple_of(self.chunks_per_job)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.progress.try_lock().is_some_and(|it| it.next_header.is_none() && it.unwritten.is_empty())
    }

    /// Copies what has arrived. Gives up at the first failure. Blocking.
    pub(super) fn advance(&self, blob: &LocalBlob) -> Option<Awaited> {
        let mut progress = self.progress.lock();
        let begun = self.begin_files(blob, &mut progress);
        match begun.and_then(|awaited| self.write_arrived(blob, &mut progress.unwritten).map(|()| awaited)) {
            Ok(awaited) => awaited,
            Err(error) => {
                debug!(%error, manifest = %self.name, "failed to write an early copy; copying after the download instead");
                drop(progress);
                self.stop();
                None
            }
        }
    }

    /// Discards the copies that no release has taken, and begins no more. Blocking.
    pub(super) fn stop(&self) {
        *self.progress.lock() = Progress::default();
        self.destination.early_copies.discard(self.name);
    }

    fn begin_files(&self, blob: &LocalBlob, progress: &mut Progress) -> io::Result<Option<Awaited>> {
        while let Some(start) = progress.next_header {
            let large = match find_large_file(
                blob.file().ok_or(io::ErrorKind::NotFound)?,
                &blob.manifest,
                start,
                progress.last_end,
            ) {
                Found::Nothing(awaited) => return Ok(awaited),
                Found::Entry { large, next_header } => {
                    progress.next_header = next_header;
                    large
                }
            };
            let Some(file) = large.map(|large| large.range) else { continue };
            progress.last_end = file.end;

            // Other files may be unchanged, and then come from the spare.
            let chunks = chunks_in(&blob.manifest, file.clone());
            let is_mostly_new =
                chunks.clone().filter(|chunk| self.new_chunks.contains(*chunk)).count() > chunks.len() / 2;
            let destination = &self.destination;
            if is_mostly_new && destination.early_copies.begin(self.name, file.clone(), destination.releases_dir())? {
                for part in parts(file.clone()) {
                    let chunks = chunks_in(&blob.manifest, part.range.clone());
                    self.due.lock().insert(chunks.start);
                    progress.unwritten.insert(part.range.end, Unwritten { file: file.clone(), part, chunks });
                }
            }
        }
        Ok(None)
    }

    fn write_arrived(&self, blob: &LocalBlob, unwritten: &mut BTreeMap<u64, Unwritten>) -> io::Result<()> {
        // Other downloads and programs may have taken the room.
        let needed_bytes = blob.manifest.size_bytes().saturating_add(self.destination.reserve_bytes);
        check_free_space(self.destination.dir(), needed_bytes, self.keep_free_bytes)?;

        let mut last_chunk = None;
        let mut written = 0;
        while written < MAX_PARTS_PER_JOB {
            let Some(chunk) = self.due.lock().pop_first() else { break };
            let offset = blob.manifest.chunk(chunk).ok_or(io::ErrorKind::UnexpectedEof)?.offset;
            let touched = unwritten.range(offset + 1..).map(|(_, it)| it).take_while(|it| it.chunks.contains(&chunk));
            let arrived: Vec<_> = touched.filter(|it| it.chunks.clone().all(|it| blob.has(it))).cloned().collect();

            for Unwritten { file, part, .. } in arrived {
                let read = |buffer: &mut [u8]| read_verified(blob, part.range.clone(), buffer, &mut last_chunk);
                self.destination.early_copies.write(self.name, &file, &part, read)?;
                unwritten.remove(&part.range.end);
                written += 1;
            }
        }
        Ok(())
    }
}

/// Fills `buffer` with a range of `blob`. Hashes every chunk again, because nothing verifies the copy afterwards.
/// `last_chunk` keeps the last chunk that crossed an end of a range, because the next part usually starts in it.
fn read_verified(
    blob: &LocalBlob,
    range: Range<u64>,
    mut buffer: &mut [u8],
    last_chunk: &mut Option<(u32, Vec<u8>)>,
) -> io::Result<()> {
    for chunk in chunks_in(&blob.manifest, range.clone()) {
        let location = blob.manifest.chunk(chunk).ok_or(io::ErrorKind::UnexpectedEof)?;
        let len = location.len_bytes as usize;
        if location.offset >= range.start
            && let Some(whole) = buffer.split_off_mut(..len)
        {
            read_chunk(blob, &location, whole)?;
            continue;
        }

        let bytes = if let Some((_, bytes)) = last_chunk.take().filter(|(number, _)| *number == chunk) {
            bytes
        } else {
            let mut bytes = vec![0; len];
            read_chunk(blob, &location, &mut bytes)?;
            bytes
        };

        let skipped = usize::try_from(range.start.saturating_sub(location.offset)).map_err(io::Error::other)?;
        let wanted = bytes.get(skipped..bytes.len().min(skipped + buffer.len())).unwrap_or_default();
        buffer.write_all(wanted)?;
        *last_chunk = Some((chunk, bytes));
    }
    if buffer.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn read_chunk(blob: &LocalBlob, location: &ChunkLocation, buffer: &mut [u8]) -> io::Result<()> {
    blob.file().ok_or(io::ErrorKind::NotFound)?.read_into(buffer, location.offset)?;
    if blake3::hash(buffer) != location.hash.0 {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a chunk does not match its hash"));
    }
    Ok(())
}
