//! Compares two blobs entry by entry. Reads only the headers, and the data that their manifests do not prove equal.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use grapevine_blob::Blob;
use grapevine_control::wire::releases::{ChangeOut, DiffOut};
use shared::content::manifest::Manifest;
use shared::content::sharing::{Match, Matches};
use shared::content::tree_index::Listed;
use shared::wire::directory::{self, DirectoryError, Entry, Kind, Rules};
use shared::wire::names::{EntryKind, EntryOut};
use similar::udiff::UnifiedHunkHeader;
use similar::{DiffOp, DiffTag, TextDiff};

const MAX_CHANGES: usize = 1000;
/// A diff or a page of entries ends once its paths and link targets have this length. JSON can make them six times as long.
pub(crate) const MAX_LISTED_BYTES: usize = 512 << 10;
const MAX_TEXT_BYTES: u64 = 128 << 10;
const MAX_PATCHES: usize = 100;
const MAX_PATCH_BYTES: usize = 512 << 10;
/// After this time, a file's patch is completed in a quicker way that makes it longer.
const PATCH_TIME: Duration = Duration::from_millis(50);
const COMPARE_BYTES: u64 = 64 << 10;

/// One of the two versions.
#[derive(Debug)]
pub(crate) struct Side {
    blob: Blob,
    /// For the data that is shown.
    verified: Blob,
    rules: Rules,
    next: Option<Listed>,
    is_directory: bool,
}

impl Side {
    /// A blob that is not a directory archive has the one entry `file_name`. Blocking.
    pub(crate) fn open(blob: Blob, manifest: Option<Manifest>, file_name: &str) -> Result<Self, DirectoryError> {
        let verified = manifest.map_or_else(|| blob.clone(), |manifest| blob.verifying(Arc::new(manifest)));
        Self::start(blob, verified, file_name)
    }

    /// Returns another reader of a directory, from its first entry, or `None` for a single file. Blocking.
    pub(crate) fn reopen_directory(&self) -> Result<Option<Self>, DirectoryError> {
        self.is_directory.then(|| Self::start(self.blob.clone(), self.verified.clone(), "")).transpose()
    }

    fn start(blob: Blob, verified: Blob, file_name: &str) -> Result<Self, DirectoryError> {
        let is_directory = directory::is_directory(&mut blob.reader()).map_err(DirectoryError::Io)?;
        let first = if is_directory {
            directory::read_entry(blob.reader(), 0)?
        } else {
            let kind = Kind::File { size_bytes: blob.size_bytes() };
            Some((Entry { path: file_name.into(), mode: 0o644, kind }, 0))
        };
        let next = first.map(|(entry, offset)| Listed { entry, start: 0, offset, stamp: None });
        let mut side = Self { blob, verified, rules: Rules::default(), next, is_directory };
        if is_directory {
            // The marker.
            side.advance()?;
        }
        Ok(side)
    }

    pub(crate) fn advance(&mut self) -> Result<Option<Listed>, DirectoryError> {
        let current = self.next.take();
        if let Some(start) = current.as_ref().filter(|_| self.is_directory).map(Listed::end)
            && let Some((entry, offset)) = directory::read_entry(self.blob.reader(), start)?
        {
            self.rules.check(&entry)?;
            self.next = Some(Listed { entry, start, offset, stamp: None });
        }
        Ok(current)
    }

    pub(crate) fn read(&self, offset: u64, len: u64) -> Result<Vec<u8>, DirectoryError> {
        let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
        self.verified.read_exact_at(&mut bytes, offset).map_err(DirectoryError::Io)?;
        Ok(bytes)
    }

    /// Returns the content of a small text file. An entry that is absent or no file counts as an empty one.
    fn text(&self, listed: Option<&Listed>) -> Result<Option<String>, DirectoryError> {
        match listed.map(|listed| (listed.offset, &listed.entry.kind)) {
            None | Some((_, Kind::Directory | Kind::Symlink { .. })) => Ok(Some(String::new())),
            Some((offset, Kind::File { size_bytes })) if *size_bytes <= MAX_TEXT_BYTES => {
                Ok(String::from_utf8(self.read(offset, *size_bytes)?).ok().filter(|text| !text.contains('\0')))
            }
            Some(_) => Ok(None),
        }
    }
}

/// Lists what `new` adds to, removes from and changes in `old`. Leaves the version numbers unset. Blocking.
pub(crate) fn compare(mut old: Option<Side>, mut new: Side) -> Result<DiffOut, DirectoryError> {
    let manifests = new.verified.manifest().zip(old.as_ref().and_then(|old| old.verified.manifest()));
    let matches = manifests.map_or_default(|(new, old)| Matches::between(new, old));
    let mut diff = DiffOut::default();
    let mut listed_bytes = 0;
    let mut patches = 0;
    let mut patch_bytes = 0;
    loop {
        let order = match (old.as_ref().and_then(|old| old.next.as_ref()), &new.next) {
            (None, None) => return Ok(diff),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(before), Some(after)) => components(before).cmp(components(after)),
        };
        let before = old.as_mut().filter(|_| order.is_le()).map(Side::advance).transpose()?.flatten();
        let after = if order.is_ge() { new.advance()? } else { None };
        let is_same_data = match (&old, &before, &after) {
            (Some(old), Some(before), Some(after)) => has_same_data([old, &new], [before, after], &matches)?,
            _ => false,
        };
        match (&before, &after) {
            (Some(before), Some(after)) if is_same_data && before.entry == after.entry => continue,
            (Some(_), Some(_)) => diff.changed += 1,
            // Every directory has a root.
            (Some(only), None) | (None, Some(only)) if only.entry.path.is_empty() => continue,
            (Some(_), None) => diff.removed += 1,
            (None, _) => diff.added += 1,
        }
        if diff.changes.len() == MAX_CHANGES || listed_bytes >= MAX_LISTED_BYTES {
            continue;
        }
        let mut patch = is_same_data.then(String::new);
        let is_full = patches >= MAX_PATCHES || patch_bytes >= MAX_PATCH_BYTES;
        if !is_same_data && !is_full {
            let texts = old.as_ref().unwrap_or(&new).text(before.as_ref())?.zip(new.text(after.as_ref())?);
            let has_file = before.iter().chain(&after).any(|listed| matches!(listed.entry.kind, Kind::File { .. }));
            let text = if has_file { texts.map(|(old, new)| hunks(&old, &new)) } else { None };
            patches += usize::from(text.is_some());
            patch_bytes += text.as_ref().map_or(0, String::len);
            patch = text.filter(|_| patch_bytes <= MAX_PATCH_BYTES);
        }
        diff.patches_omitted |= patch.is_none() && (is_full || patch_bytes > MAX_PATCH_BYTES);
        let [before, after] = [before, after].map(|listed| listed.map(|listed| describe(&listed.entry)));
        listed_bytes += before.iter().chain(&after).map(text_bytes).sum::<usize>();
        diff.changes.push(ChangeOut { before, after, patch });
    }
}

/// Formats a unified diff. `similar` would take a lone carriage return for the end of a line, and miscounts the lines of
/// a hunk that begins or ends with a change.
fn hunks(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let diff = TextDiff::configure().timeout(PATCH_TIME).diff_slices(&old, &new);
    let mut text = String::new();
    for hunk in diff.unified_diff().iter_hunks() {
        // Only a hunk at the start of the file has no context before it.
        let context = hunk.ops().first().filter(|op| op.tag() == DiffTag::Equal);
        let whole = DiffOp::Replace {
            old_index: context.map_or(0, |op| op.old_range().start),
            old_len: hunk.ops().iter().map(|op| op.old_range().len()).sum(),
            new_index: context.map_or(0, |op| op.new_range().start),
            new_len: hunk.ops().iter().map(|op| op.new_range().len()).sum(),
        };
        text.extend([&UnifiedHunkHeader::new(&[whole]).to_string(), "\n"]);
        for line in hunk.iter_changes() {
            let end = if line.value().ends_with('\n') { "" } else { "\n\\ No newline at end of file\n" };
            text.extend([&line.tag().to_string(), line.value(), end]);
        }
    }
    text
}

fn components(listed: &Listed) -> impl Iterator<Item = &[u8]> {
    listed.entry.path.split(|byte| *byte == b'/')
}

fn has_same_data(
    [old, new]: [&Side; 2],
    [before, after]: [&Listed; 2],
    matches: &Matches,
) -> Result<bool, DirectoryError> {
    if before.entry.kind != after.entry.kind {
        return Ok(false);
    }
    let size_bytes = after.entry.size_bytes();
    for at in (0..size_bytes.div_ceil(COMPARE_BYTES)).map(|block| block * COMPARE_BYTES) {
        let block = Match { to: after.offset + at, from: before.offset + at, len: COMPARE_BYTES.min(size_bytes - at) };
        if !matches.covers(block) && old.read(block.from, block.len)? != new.read(block.to, block.len)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns what an entry counts towards [`MAX_LISTED_BYTES`].
pub(crate) fn text_bytes(entry: &EntryOut) -> usize {
    entry.path.len() + entry.target.as_ref().map_or(0, String::len)
}

pub(crate) fn describe(entry: &Entry) -> EntryOut {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (kind, target) = match &entry.kind {
        Kind::Directory => (EntryKind::Directory, None),
        Kind::File { .. } => (EntryKind::File, None),
        Kind::Symlink { target } => (EntryKind::Symlink, Some(text(target))),
    };
    EntryOut {
        path: text(&entry.path),
        kind,
        mode: format!("{:04o}", entry.mode),
        size_bytes: entry.size_bytes(),
        target,
    }
}
