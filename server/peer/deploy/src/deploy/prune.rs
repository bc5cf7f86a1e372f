//! Deletes old releases or clears them for reuse, and logs the files in them that were not published. All functions block.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::DirEntryExt as _;
use std::path::{Path, PathBuf};

use grapevine_base::error_chain::explain;
use grapevine_base::paths::free_name;
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::remove::{remove_tree, remove_tree_with};
use grapevine_tree::unpack::additions::set_aside;
use grapevine_tree::unpack::inventory::Inventory;
use shared::content::tree_index::Listing;
use shared::format::{counted, printable};
use shared::wire::deployment::Release;
use tracing::{info, warn};

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, damage_path, displaced_path, exposed_path, index_path, inventory_path, invocations_path, is_release_name,
    linked_path, linked_release, load_inventory, placed_root, releases_in, scratch_path, spare_path,
};
use crate::deploy::seeds::unseed;
use crate::deploy::service::Artifact;
use crate::deploy::shared_review::omitted_path;

/// Number of paths that the log lists for one release.
const MAX_LISTED: usize = 100;

impl Releases {
    /// Deletes the releases that neither the state, the symlink nor a process refers to, except `prepared`, and the spares
    /// of all but the live one.
    pub(super) fn prune(&self, prepared: Option<&Release>) -> Result<(), DeployError> {
        let _spare = self.lock_spare();
        for release in self.find_unused(prepared)? {
            self.delete_release(&release);
        }
        Ok(())
    }

    /// Deletes the spares that [`Self::prune`] does, and returns the releases that it deletes. The caller has locked the spare.
    pub(super) fn find_unused(&self, prepared: Option<&Release>) -> Result<Vec<PathBuf>, DeployError> {
        let State { releases: state, trial, replaced, .. } = self.load()?;
        let linked = linked_release(self.link()).ok().flatten();
        let kept = [&state.live, &state.previous, &state.pending, &replaced].into_iter().flatten();
        let kept = kept.chain(trial.iter().map(|trial| &trial.release)).chain(prepared);
        let kept: Vec<&OsStr> = kept.map(|release| release.dir.as_ref()).chain(linked.as_deref()).collect();
        let live = state.live.as_ref().map(|live| self.dir(live));
        // If that fails, the exposed release stays until the next call.
        drop(self.note_damage());
        for entry in fs::read_dir(self.path()).into_iter().flatten().flatten() {
            let release = entry.path().with_extension("");
            let is_stale = entry.path() == spare_path(&release) && Some(&release) != live.as_ref();
            if (is_stale || entry.path() == scratch_path(&release)) && release.file_name().is_some_and(is_release_name)
            {
                drop(remove_tree(&entry.path()));
            }
        }
        let is_unused = |release: &PathBuf| release.file_name().is_some_and(|name| !kept.contains(&name));
        Ok(Self::vacant(releases_in(self.path()).filter(|it| is_unused(it) && !exposed_path(it).exists()).collect()))
    }

    pub(super) fn delete_release(&self, release: &Path) {
        delete(release, &placed_inodes(&placed_root(self.link())));
    }
}

/// Moves what the machine has added to `release` to its displaced files. Returns whether nothing of that remains.
pub(super) fn set_aside_additions(release: &Path, listing: &Listing, artifact: &Artifact) -> bool {
    let destination = free_name(&displaced_path(release).join("added"));
    // A process that still runs there must keep its files.
    let is_vacant = !Releases::vacant(vec![release.to_owned()]).is_empty();
    let mut paths = Vec::new();
    let mut total = 0;
    let result = set_aside(listing, release, &artifact.shared, is_vacant.then_some(destination.as_path()), |path| {
        total += 1;
        if paths.len() < MAX_LISTED {
            paths.push(path.display().to_string());
        }
    });

    if total > 0 {
        paths.sort();
        let more = if total > MAX_LISTED as u64 { ", …" } else { "" };
        warn!(
            "[Deploy] set aside {} that the machine had added to the retained release, in {}: {}{more}; list paths to \
             keep in `shared`",
            counted(total, "path"),
            destination.display(),
            printable(&paths.join(", "))
        );
    }
    if let Err(error) = &result {
        info!("[Deploy] failed to set aside what was added to {} ({error}); unpacking again", release.display());
    }
    result.is_ok()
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
    let indexes = [index_path(release, false), index_path(release, true)];
    for record in indexes
        .into_iter()
        .chain([omitted_path, linked_path, exposed_path, damage_path, invocations_path].map(|it| it(release)))
    {
        drop(fs::remove_file(record));
    }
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

    let displaced = displaced_path(release);
    if result.is_ok() && displaced.exists() {
        warn!("[Deploy] deleting the files that were set aside in {}, with their release", displaced.display());
    }
    match result.and_then(|()| remove_tree(&displaced)) {
        Ok(()) => drop(fs::remove_file(inventory_path(release))),
        Err(error) => warn!("[Deploy] failed to delete all of the old release {}: {error}", release.display()),
    }
}
