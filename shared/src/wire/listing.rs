//! The compact encoding of a directory archive's entries, as a tree index stores them.

use std::cmp::Ordering;
use std::iter::Peekable;

use serde::{Deserialize, Serialize};

use crate::wire::binary;
use crate::wire::directory::{Entry, Kind, padding};

/// A hash of those `stat` fields of a file that show whether it has changed.
pub type Stamp = [u8; 8];

/// An entry with its place in the blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub entry: Entry,
    /// Offset of the header.
    pub start: u64,
    /// Offset of the data.
    pub offset: u64,
    /// The state in which the file on disk has this data, if one is known.
    pub stamp: Option<Stamp>,
}

/// The entries of a blob in archive order, at about 30 bytes each.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    pub(crate) bytes: Vec<u8>,
    pub(crate) last_path: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Record<'a> {
    /// Number of leading bytes that the path shares with the previous one.
    shared: usize,
    suffix: &'a [u8],
    mode: u32,
    #[serde(borrow)]
    kind: RecordKind<'a>,
    start: u64,
    header_bytes: u32,
    stamp: Option<Stamp>,
}

#[derive(Serialize, Deserialize)]
enum RecordKind<'a> {
    Directory,
    File(u64),
    Symlink(&'a [u8]),
}

/// Iterates over a [`Listing`]. Ends early at a malformed record.
#[derive(Debug)]
pub struct Entries<'a> {
    rest: &'a [u8],
    path: Vec<u8>,
}

impl Listed {
    /// Returns the offset of the next entry's header in a directory archive.
    pub fn end(&self) -> u64 {
        let size_bytes = self.entry.size_bytes();
        self.offset.saturating_add(size_bytes).saturating_add(padding(size_bytes).len() as u64)
    }
}

impl Listing {
    pub fn push(&mut self, Listed { entry, start, offset, stamp }: &Listed) {
        let shared = self.last_path.iter().zip(&entry.path).take_while(|(a, b)| a == b).count();
        let kind = match &entry.kind {
            Kind::Directory => RecordKind::Directory,
            Kind::File { size_bytes } => RecordKind::File(*size_bytes),
            Kind::Symlink { target } => RecordKind::Symlink(target),
        };
        let record = Record {
            shared,
            suffix: entry.path.get(shared..).unwrap_or_default(),
            mode: entry.mode,
            kind,
            start: *start,
            header_bytes: u32::try_from(offset - start).unwrap_or(u32::MAX),
            stamp: *stamp,
        };
        // Serialising to a vector cannot fail.
        let _ = binary::append(&mut self.bytes, &record);
        self.last_path.clone_from(&entry.path);
    }

    pub fn entries(&self) -> Entries<'_> {
        Entries { rest: &self.bytes, path: Vec::new() }
    }
}

impl Iterator for Entries<'_> {
    type Item = Listed;

    fn next(&mut self) -> Option<Listed> {
        let (record, rest): (Record<'_>, _) = postcard::take_from_bytes(std::mem::take(&mut self.rest)).ok()?;
        let offset = record.start.checked_add(record.header_bytes.into())?;
        self.rest = rest;
        self.path.truncate(record.shared);
        self.path.extend_from_slice(record.suffix);
        let kind = match record.kind {
            RecordKind::Directory => Kind::Directory,
            RecordKind::File(size_bytes) => Kind::File { size_bytes },
            RecordKind::Symlink(target) => Kind::Symlink { target: target.to_vec() },
        };
        let entry = Entry { path: self.path.clone(), mode: record.mode, kind };
        Some(Listed { entry, start: record.start, offset, stamp: record.stamp })
    }
}

/// Advances `entries` past `path`, and returns the entry with that path if there is one.
pub fn seek(entries: &mut Peekable<Entries<'_>>, path: &[u8]) -> Option<Listed> {
    let is_separator = |byte: &u8| *byte == b'/';
    loop {
        let next = &entries.peek()?.entry.path;
        let order = if next == path { Ordering::Equal } else { next.split(is_separator).cmp(path.split(is_separator)) };
        match order {
            Ordering::Less => drop(entries.next()),
            Ordering::Equal => return entries.next(),
            Ordering::Greater => return None,
        }
    }
}
