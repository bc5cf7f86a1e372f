//! Deletes old releases, and logs the files in them that were not published. All functions block.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use grapevine_base::error_chain::explain;
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::remove::{remove_tree, remove_tree_with};
use grapevine_tree::unpack::inventory::Inventory;
use shared::format::{counted, printable};
use shared::wire::deployment::Release;
use tracing::warn;

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, displaced_path, index_path, inventory_path, linked_release, load_inventory, placed_root, skeleton_path,
};
use crate::deploy::seeds::unseed;
use crate::deploy::shared_review::omitted_path;

/// Number of paths that the log lists for one release.
const MAX_LISTED: usize = 100;

impl Releases {
    /// Deletes the releases that neither the state nor the symlink refers to, except `prepared`, and the skeletons of all
    /// but the live one.
    pub(super) fn prune(&self, prepared: Option<&Release>) -> Result<(), DeployError> {
        let State { releases: state, trial, replaced, .. } = self.load()?;
        let linked = linked_release(self.link()).ok().flatten();
        let kept = [&state.live, &state.previous, &state.pending, &replaced].into_iter().flatten();
        let kept = kept.chain(trial.iter().map(|trial| &trial.release)).chain(prepared);
        let kept: Vec<&OsStr> = kept.map(|release| release.dir.as_ref()).chain(linked.as_deref()).collect();
        let live = state.live.as_ref().map(|live| self.dir(live));
        for entry in fs::read_dir(self.path()).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let release = entry.path().with_extension("");
            if is_release_name(&name) && !kept.contains(&&*name) {
                self.delete_release(&release);
            } else if entry.path() == skeleton_path(&release)
                && release.file_name().is_some_and(is_release_name)
                && Some(&release) != live.as_ref()
            {
                // The next call tries again.
                drop(remove_tree(&entry.path()));
            }
        }
        Ok(())
    }

    pub(super) fn delete_release(&self, release: &Path) {
        // The skeleton's links would make an edited file seem preserved.
        drop(remove_tree(&skeleton_path(release)));
        delete(release, &placed_inodes(&placed_root(self.link())));
    }
}

/// Returns the inode of each link that a blob has to a placed file.
fn placed_inodes(root: &Path) -> Vec<u64> {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    list(root).flat_map(|dir| list(&dir.path())).map(|file| file.ino()).collect()
}

fn delete(release: &Path, placed: &[u64]) {
    if let Err(error) = unseed(release) {
        warn!("[Deploy] {}", explain(&error));
    }
    drop(fs::remove_file(index_path(release)));
    drop(fs::remove_file(omitted_path(release)));
    // Only a release that passed its check has an inventory.
    let published = load_inventory(release).map(Inventory::into_lookup);
    let mut local: BTreeMap<PathBuf, u64> = BTreeMap::new();
    let mut total = 0;
    let result = remove_tree_with(release, |path, stat| {
        // A blob's link does not preserve an edit.
        let is_last = || {
            usize::try_from(stat.st_nlink).unwrap_or(usize::MAX)
                <= 1 + placed.iter().filter(|inode| **inode == stat.st_ino).count()
        };
        let Some(part) = published.as_ref().and_then(|it| it.local_part(path, stat, is_last)) else { return };
        total += 1;
        if local.len() < MAX_LISTED || local.contains_key(part) {
            *local.entry(part.to_owned()).or_default() += 1;
        }
    });
    if total > 0 {
        let describe = |(path, count): (&PathBuf, &u64)| match count {
            1 => path.display().to_string(),
            _ => format!("{} ({count} files)", path.display()),
        };
        let listed = printable(&local.iter().map(describe).collect::<Vec<_>>().join(", "));
        let more = if local.values().sum::<u64>() < total { ", …" } else { "" };
        warn!(
            "[Deploy] deleted the old release {} with {} that the machine had added or modified: {listed}{more}; list \
             paths to keep in `shared`",
            release.display(),
            counted(total, "file")
        );
    }
    match result.and_then(|()| remove_tree(&displaced_path(release))) {
        Ok(()) => drop(fs::remove_file(inventory_path(release))),
        Err(error) => warn!("[Deploy] failed to delete all of the old release {}: {error}", release.display()),
    }
}

/// Estimates the space that deleting `release` frees: that of its files without other links or a clone in `live`.
pub(super) fn exclusive_bytes(release: &Path, live: Option<&Path>) -> u64 {
    // Only a reused file has the same modification time in two releases.
    let is_cloned = |path: &Path, found: &Metadata| {
        let twin = live.and_then(|live| live.join(path.strip_prefix(release).ok()?).symlink_metadata().ok());
        twin.is_some_and(|twin| (twin.len(), twin.modified().ok()) == (found.len(), found.modified().ok()))
    };
    let Ok(root) = release.symlink_metadata() else { return 0 };
    let mut pending = vec![release.to_owned()];
    let mut bytes = 0;
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Some(found) = entry.metadata().ok().filter(|found| found.dev() == root.dev()) else { continue };
            if found.is_dir() {
                pending.push(entry.path());
            }
            if found.is_dir() || (found.nlink() == 1 && !is_cloned(&entry.path(), &found)) {
                bytes += found.blocks() * 512;
            }
        }
    }
    bytes
}

fn is_release_name(name: &OsStr) -> bool {
    let parts = name.to_str().and_then(|name| name.strip_prefix('v')?.split_once('-'));
    parts.is_some_and(|(version, id)| {
        version.parse::<u64>().is_ok() && id.len() == 8 && u32::from_str_radix(id, 16).is_ok()
    })
}
