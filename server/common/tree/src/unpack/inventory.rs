//! Records the state of an unpacked tree's entries, so that later changes are found without reading the files.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Stat, lstat};

use shared::content::tree_index::{Listed, Listing, Stamp};

use crate::error::TreeError;
use crate::unpack::base::Base;
use crate::unpack::content::Content;
use crate::unpack::stamp::{self, digest};

/// A hash of a path or of an entry's metadata.
type Digest = [u8; 8];

/// The digests of the path and of the metadata of each published entry, in archive order. An empty inventory is valid
/// for any tree, and makes the next comparison read every file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory(Vec<[Digest; 2]>);

/// The published entries that differ from the tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Drift {
    pub count: u64,
    /// The path of the first one.
    pub first: String,
}

/// An [`Inventory`] that is indexed by path.
#[derive(Debug)]
pub struct Lookup(HashMap<Digest, Digest>);

impl Inventory {
    /// Returns the state of a tree that nothing has touched since it was unpacked as `listing`.
    pub fn of(listing: &Listing) -> Self {
        Self(listing.entries().map(|listed| [digest(&listed.entry.path), listed.stamp.unwrap_or_default()]).collect())
    }

    /// Accepts the present state of `tree` as correct, except in files with further links. The release that runs meanwhile may
    /// have written to those.
    pub fn take(listing: &Listing, tree: &Path) -> Self {
        let mut base = Base::open(Some(tree));
        let record = |Listed { entry, stamp: unpacked, .. }| {
            base.advance(&entry);
            let found = base.stat(&entry);
            let is_linked = found.is_some_and(|it| FileType::from_raw_mode(it.st_mode).is_file() && it.st_nlink > 1);
            [digest(&entry.path), unpacked.filter(|_| is_linked).unwrap_or_else(|| stamp(found.as_ref()))]
        };
        Self(listing.entries().map(record).collect())
    }

    /// Accepts new stamps for these paths.
    pub fn accept<'a>(&mut self, stamps: impl Iterator<Item = (&'a [u8], Stamp)>) {
        let stamps: HashMap<_, _> = stamps.map(|(path, stamp)| (digest(path), stamp)).collect();
        for [path, stamp] in &mut self.0 {
            *stamp = stamps.get(path).copied().unwrap_or(*stamp);
        }
    }

    /// Replaces each stamp that is a key of `stamps`.
    pub fn restamp(&mut self, stamps: &HashMap<Stamp, Stamp>) {
        for [_, stamp] in &mut self.0 {
            *stamp = stamps.get(stamp).copied().unwrap_or(*stamp);
        }
    }

    /// Compares `tree` with its content, apart from the paths under `ignored`. An entry whose metadata has changed is
    /// read, and recorded again if it is still correct.
    pub fn compare(
        &mut self,
        content: &Content,
        tree: &Path,
        ignored: &[impl AsRef<Path>],
    ) -> Result<Option<Drift>, TreeError> {
        let mut base = Base::open(Some(tree));
        let mut known = std::mem::take(&mut self.0).into_iter();
        let mut drift: Option<Drift> = None;
        content.visit(|entry, offset| {
            base.advance(entry);
            let found = [digest(&entry.path), stamp(base.stat(entry).as_ref())];
            let known = known.next();
            let path = Path::new(OsStr::from_bytes(&entry.path));
            if known == Some(found)
                || ignored.iter().any(|ignored| path.starts_with(ignored))
                || base.has_same_entry(entry, content.attributes, &content.blob, offset)
            {
                self.0.push(found);
            } else {
                self.0.push(known.unwrap_or([digest(&entry.path), [u8::MAX; 8]]));
                drift.get_or_insert_with(|| Drift { count: 0, first: path.to_string_lossy().into_owned() }).count += 1;
            }
            Ok(())
        })?;
        Ok(drift)
    }

    /// Adds the records of `later`, which count in a [`Lookup`] where both have a path.
    #[must_use]
    pub fn chain(mut self, later: Self) -> Self {
        self.0.extend(later.0);
        self
    }

    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.as_chunks().0.as_chunks().0.to_vec())
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_flattened().as_flattened()
    }

    pub fn into_lookup(self) -> Lookup {
        Lookup(self.0.into_iter().map(|[path, stamp]| (path, stamp)).collect())
    }
}

impl Lookup {
    /// Finds the published files of `tree` whose metadata has changed, for when their content is not at hand.
    pub fn touched(&self, tree: &Path) -> Option<Drift> {
        let mut drift: Option<Drift> = None;
        visit_files(
            tree,
            |path| self.recorded(path).is_some(),
            |path, found| {
                if self.is_local(path, found, || true) {
                    drift
                        .get_or_insert_with(|| Drift { count: 0, first: path.to_string_lossy().into_owned() })
                        .count += 1;
                }
            },
        );
        drift
    }

    /// Records the files of `tree` that were added or modified, apart from the paths under `ignored`.
    pub fn differences(&self, tree: &Path, ignored: &[impl AsRef<Path>]) -> Inventory {
        let mut differences = Vec::new();
        let is_included = |path: &Path| !ignored.iter().any(|ignored| path.starts_with(ignored));
        visit_files(tree, is_included, |path, found| {
            if self.is_local(path, found, || true) {
                differences.push([digest(path.as_os_str().as_bytes()), stamp::of(found)]);
            }
        });
        Inventory(differences)
    }

    /// Returns whether a file was added, or was modified and `is_last`, which means that no other release has the data.
    pub fn is_local(&self, path: &Path, stat: &Stat, is_last: impl FnOnce() -> bool) -> bool {
        self.recorded(path).is_none_or(|recorded| recorded != stamp::of(stat) && is_last())
    }

    fn recorded(&self, path: &Path) -> Option<Digest> {
        self.0.get(&digest(path.as_os_str().as_bytes())).copied()
    }
}

/// Visits the regular files of `tree`, by their relative paths. Enters only the directories that are included.
pub fn visit_files(tree: &Path, is_included: impl Fn(&Path) -> bool, mut visit: impl FnMut(&Path, &Stat)) {
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(tree.join(&dir)).into_iter().flatten().flatten() {
            let path = dir.join(entry.file_name());
            let Some(Ok(found)) = is_included(&path).then(|| lstat(entry.path())) else { continue };
            let kind = FileType::from_raw_mode(found.st_mode);
            if kind.is_dir() {
                pending.push(path);
            } else if kind.is_file() {
                visit(&path, &found);
            }
        }
    }
}

fn stamp(stat: Option<&Stat>) -> Digest {
    stat.map_or_default(stamp::of)
}
