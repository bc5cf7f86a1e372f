//! Splits a blob into the same chunks as [`Chunker`], reading only around the places where it differs from its base.

use crate::content::chunker::{Chunker, average_bytes};
use crate::content::manifest::Manifest;
use crate::content::manifest_builder::ManifestBuilder;
use crate::content::scanner::Scanned;
use crate::content::sharing::Matches;
use crate::ids::ContentHash;
use crate::wire::manifest::{Chunk, ManifestError};

/// Bytes per read. A read may go this far beyond the last changed chunk.
const READ_BYTES: u64 = 128 << 10;

#[derive(Debug)]
pub struct Rechunker<'a> {
    base: Option<(&'a Manifest, &'a Matches)>,
    size_bytes: u64,
    /// Where the next chunk starts, in the blob and in `buffer`.
    offset: u64,
    position: usize,
    buffer: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// A chunk of the base, which was not read.
    Known(Chunk),
    Read(&'a [u8]),
}

impl<'a> Rechunker<'a> {
    pub fn new(size_bytes: u64, base: Option<(&'a Manifest, &'a Matches)>) -> Self {
        Self { base, size_bytes, offset: 0, position: 0, buffer: Vec::new() }
    }

    /// Returns the offset of the next chunk.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next chunk. `read` fills a buffer from an offset of the blob, and is called with rising offsets.
    ///
    /// # Errors
    /// Fails if `read` does.
    pub fn next<E>(&mut self, mut read: impl FnMut(&mut [u8], u64) -> Result<(), E>) -> Result<Option<Piece<'_>>, E> {
        if self.offset >= self.size_bytes {
            return Ok(None);
        }
        if let Some(chunk) = self.known_chunk() {
            self.offset += u64::from(chunk.len_bytes);
            self.position = self.buffer.len().min(self.position + chunk.len_bytes as usize);
            return Ok(Some(Piece::Known(chunk)));
        }
        let mut chunker = Chunker::at(self.offset);
        let mut len = 0;
        loop {
            let (taken, span) = chunker.push(self.buffer.get(self.position + len..).unwrap_or_default());
            len += taken;
            let end = self.offset + len as u64;
            if span.is_some() || end == self.size_bytes {
                break;
            }
            read(self.make_room(end), end)?;
        }
        self.offset += len as u64;
        self.position += len;
        Ok(self.buffer.get(self.position - len..self.position).map(Piece::Read))
    }

    /// Extends the buffer for a read at `offset`. Not part of the generic caller, which debug builds do not optimise.
    fn make_room(&mut self, offset: u64) -> &mut [u8] {
        self.buffer.drain(..std::mem::take(&mut self.position));
        let len = self.buffer.len();
        self.buffer.resize(len + usize::try_from(READ_BYTES.min(self.size_bytes - offset)).unwrap_or_default(), 0);
        self.buffer.get_mut(len..).unwrap_or_default()
    }

    /// Returns the base's chunk at this place, if the chunker would cut it in the same way.
    fn known_chunk(&self) -> Option<Chunk> {
        let (base, matches) = self.base?;
        let found = matches.at(self.offset)?;
        let from = found.from + (self.offset - found.to);
        let chunk = base.chunk(base.chunk_at(from))?;
        let end = from + u64::from(chunk.len_bytes);
        let match_end = found.from + found.len;
        // A boundary depends on the byte that follows it.
        let ends_both = (end, match_end, found.to + found.len) == (base.size_bytes(), end, self.size_bytes);
        let is_same = chunk.offset == from && average_bytes(from) == average_bytes(self.offset);
        (is_same && (end < match_end || ends_both)).then_some(Chunk { hash: chunk.hash, len_bytes: chunk.len_bytes })
    }
}

/// Builds the manifest of a blob from its chunks.
///
/// # Errors
/// Fails if there are too many.
pub fn manifest_of(chunks: &[Chunk], content: ContentHash) -> Result<Scanned, ManifestError> {
    let mut builder = ManifestBuilder::default();
    let mut pages = Vec::new();
    for chunk in chunks {
        pages.extend(builder.push(*chunk)?.unwrap_or_default());
    }
    Ok(Scanned::assemble(builder.finish(content)?, &pages))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::scanner::Scanner;
    use crate::content::sharing::{Match, chunks};
    use crate::ids::ChunkHash;
    use crate::rng::Rng;

    const CONTENT: ContentHash = ContentHash([0; 32]);

    fn random(seed: u64, len: u64) -> Vec<u8> {
        let mut bytes = vec![0; usize::try_from(len).unwrap()];
        blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }

    fn scan(bytes: &[u8]) -> Scanned {
        let mut scanner = Scanner::default();
        scanner.push(bytes).unwrap();
        scanner.finish(CONTENT).unwrap()
    }

    /// Returns the manifest and the number of bytes read.
    fn rechunk(bytes: &[u8], base: &Manifest, matches: &Matches) -> (Scanned, usize) {
        let mut rechunker = Rechunker::new(bytes.len() as u64, Some((base, matches)));
        let mut found = Vec::new();
        let mut read_bytes = 0;
        let mut read = |buffer: &mut [u8], offset: u64| {
            buffer.copy_from_slice(&bytes[usize::try_from(offset).unwrap()..][..buffer.len()]);
            read_bytes += buffer.len();
            Ok::<_, ()>(())
        };
        while let Some(piece) = rechunker.next(&mut read).unwrap() {
            found.push(match piece {
                Piece::Known(chunk) => chunk,
                Piece::Read(data) => {
                    Chunk { hash: ChunkHash(*blake3::hash(data).as_bytes()), len_bytes: data.len().try_into().unwrap() }
                }
            });
        }
        (manifest_of(&found, CONTENT).unwrap(), read_bytes)
    }

    #[test]
    fn any_splice_gives_the_manifest_of_a_full_scan() {
        let old = [random(0, 3 << 20), vec![0; 1 << 20], random(1, 1 << 20)].concat();
        let scanned = scan(&old);
        let base = Manifest::from_bytes(scanned.name, &scanned.bytes).unwrap();
        let size = base.size_bytes();
        let boundaries: Vec<_> = chunks(&base).map(|chunk| chunk.offset).chain([size]).collect();
        for seed in 0..100 {
            let mut rng = Rng::from_seed(seed);
            let mut new = Vec::new();
            let mut matches = Matches::default();
            for part in 0..=rng.below(3) {
                let mut place = || match rng.below(2) {
                    0 => rng.below(size),
                    _ => boundaries[usize::try_from(rng.below(boundaries.len() as u64)).unwrap()],
                };
                let ends = [place(), place()];
                let from = ends[0].min(ends[1]);
                let len = ends[0].abs_diff(ends[1]);
                matches.push(Match { to: new.len() as u64, from, len });
                new.extend(&old[usize::try_from(from).unwrap()..][..usize::try_from(len).unwrap()]);
                let inserted = rng.below(2) * rng.below(100_000);
                new.extend(random(seed * 4 + part + 2, inserted));
            }
            let (rechunked, read_bytes) = rechunk(&new, &base, &matches);
            assert_eq!(rechunked, scan(&new), "seed {seed}");
            assert!(read_bytes < 5 << 20, "seed {seed}: {read_bytes}");
        }
        assert_eq!(rechunk(&old, &base, &Matches::between(&base, &base)), (scanned, 0));
    }
}
