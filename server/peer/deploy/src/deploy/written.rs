//! Keeps the files that a service has added to a release or edited there. All functions block.
//!
//! They end up in `RELEASE.displaced`, which outlives the release. Only `room` deletes that, when the disk is full.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use grapevine_base::paths::free_name;
use grapevine_tree::remove::{remove_tree, remove_tree_except};
use grapevine_tree::unpack::additions::set_aside;
use grapevine_tree::unpack::inventory::{Inventory, visit_files};
use rustix::fs::Stat;
use shared::content::tree_index::Listing;
use shared::format::printable;
use tracing::{info, warn};

use crate::deploy::releases::{
    Releases, checked_path, displaced_path, inventory_path, is_release_name, placed_root, shared_path,
};
use crate::deploy::service::Artifact;

/// Number of files that a log line or a warning names.
const MAX_NAMED: usize = 3;
/// In `RELEASE.displaced`.
const ADDED: &str = "added";

/// Records the files that `check` has added to `release` or changed, if there are any. They are not the service's.
pub(super) fn record_check(release: &Path, listing: &Listing, artifact: &Artifact) -> io::Result<()> {
    let written = Inventory::of(listing).into_lookup().differences(release, &artifact.shared);
    if written.as_bytes().is_empty() {
        drop(fs::remove_file(checked_path(release)));
        return Ok(());
    }
    fs::write(checked_path(release), written.as_bytes())
}

impl Releases {
    /// Returns each directory of files that were set aside, with the time of that.
    pub(super) fn set_aside(&self) -> Vec<(SystemTime, PathBuf)> {
        let is_displaced = |path: &PathBuf| {
            let release = path.with_extension("");
            *path == displaced_path(&release) && release.file_name().is_some_and(is_release_name)
        };
        let paths = list(self.path()).map(|entry| entry.path()).filter(is_displaced);
        paths.filter_map(|path| Some((path.symlink_metadata().ok()?.modified().ok()?, path))).collect()
    }

    /// Names the files that the service has written in the `replaced` release, or else the newest that were set aside. The text
    /// is the same on all machines that have the same ones.
    pub(super) fn describe_written(&self, replaced: Option<&Path>) -> Option<String> {
        let in_release = |release: &Path| Some((name_files(release, self.is_written(release))?, release.to_owned()));
        let set_aside = || {
            let mut all: Vec<_> =
                self.set_aside().into_iter().flat_map(|(_, dir)| list(&dir)).filter(is_addition).collect();
            all.sort_by_cached_key(|entry| entry.metadata().ok().map(|found| found.ctime()));
            all.iter().rev().find_map(|entry| Some((name_files(&entry.path(), |_, _| true)?, entry.path())))
        };

        let (files, dir) = replaced.filter(|it| inventory_path(it).exists()).and_then(in_release).or_else(set_aside)?;
        Some(format!(
            "the service has written {files} in an earlier release, and does not see that in later ones; list such paths in \
             `shared` and move the files from {} to {}, or delete them",
            dir.display(),
            shared_path(self.link()).display()
        ))
    }

    /// Deletes `release`, apart from what the service has written there, which it sets aside.
    pub(super) fn remove_release(&self, release: &Path) -> io::Result<()> {
        // Only a release that has passed its check has an inventory, and the service has run no other.
        if !inventory_path(release).exists() {
            return remove_tree(release);
        }
        if !self.keep_written(release, release)? {
            return Ok(());
        }

        let destination = next_addition(release);
        DirBuilder::new().recursive(true).mode(0o700).create(displaced_path(release))?;
        fs::rename(release, &destination)?;
        log(&destination);
        // Without its inventory, a release that a crash has brought back would lose these files.
        File::open(self.path())?.sync_all()
    }

    /// Deletes all that the service has not written from `tree`, which has files of `release`. Returns whether any remain.
    fn keep_written(&self, tree: &Path, release: &Path) -> io::Result<bool> {
        remove_tree_except(tree, self.is_written(release))
    }

    /// Returns the test of whether the service has written a file of `release`, given its relative path.
    fn is_written(&self, release: &Path) -> impl Fn(&Path, &Stat) -> bool + use<> {
        // With an inventory that a power failure has left empty, every file stays.
        let read = |path: PathBuf| Inventory::from_bytes(&fs::read(path).unwrap_or_default());
        let known = read(checked_path(release)).chain(read(inventory_path(release))).into_lookup();
        let placed = placed_inodes(&placed_root(self.link()));

        move |path, stat| {
            // A blob's link does not preserve an edit.
            let is_last = || {
                let blobs = placed.iter().filter(|inode| **inode == stat.st_ino).count();
                usize::try_from(stat.st_nlink).unwrap_or(usize::MAX) <= 1 + blobs
            };
            !is_bytecode(path) && known.is_local(path, stat, is_last)
        }
    }

    /// Leaves only the published and the shared entries in a retained release. Returns whether that has succeeded.
    pub(super) fn clear_additions(&self, release: &Path, listing: &Listing, artifact: &Artifact) -> bool {
        let added = next_addition(release);
        // A process that still runs there must keep its files.
        let is_vacant = !Self::vacant(vec![release.to_owned()]).is_empty();
        let result = set_aside(listing, release, &artifact.shared, is_vacant.then_some(added.as_path()));
        match self.keep_written(&added, release) {
            Ok(false) => drop(fs::remove_dir(displaced_path(release))),
            Ok(true) | Err(_) => log(&added),
        }

        if let Err(error) = &result {
            info!("[Deploy] failed to set aside what was added to {} ({error}); unpacking again", release.display());
        }
        result.is_ok()
    }
}

fn next_addition(release: &Path) -> PathBuf {
    free_name(&displaced_path(release).join(ADDED))
}

/// The other entries of `RELEASE.displaced` are what `repair` has replaced.
fn is_addition(entry: &fs::DirEntry) -> bool {
    Path::new(&entry.file_name()).file_prefix() == Some(OsStr::new(ADDED))
}

fn log(added: &Path) {
    warn!(
        "[Deploy] set aside what the service had written in a release, in {}: {}; list such paths in `shared`",
        added.display(),
        name_files(added, |_, _| true).unwrap_or_default()
    );
}

fn list(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

/// Returns the inode of each link that a blob has to a placed file.
fn placed_inodes(root: &Path) -> Vec<u64> {
    list(root).flat_map(|dir| list(&dir.path())).map(|file| file.ino()).collect()
}

/// Python writes these beside the code that it imports.
fn is_bytecode(path: &Path) -> bool {
    path.iter().any(|part| part == "__pycache__") || path.extension() == Some(OsStr::new("pyc"))
}

/// Lists the first files in `tree` that are chosen, by their paths in the release.
fn name_files(tree: &Path, is_chosen: impl Fn(&Path, &Stat) -> bool) -> Option<String> {
    let mut first = BTreeSet::new();
    let mut count = 0;
    let note = |path: &Path, stat: &Stat| {
        if is_chosen(path, stat) {
            count += 1;
            first.insert(path.to_owned());
        }
        if first.len() > MAX_NAMED {
            first.pop_last();
        }
    };
    visit_files(tree, |_| true, note);

    let names: Vec<_> = first.iter().map(|path| printable(&path.to_string_lossy())).collect();
    let more = if count > MAX_NAMED { ", …" } else { "" };
    (count > 0).then(|| format!("{}{more}", names.join(", ")))
}
