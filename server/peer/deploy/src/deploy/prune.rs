//! Deletes old releases. All functions block.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use grapevine_base::error_chain::explain;
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::remove::remove_tree;
use shared::wire::deployment::Release;
use tracing::warn;

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, checked_path, damage_path, exposed_path, index_path, inventory_path, invocations_path, is_release_name,
    linked_path, linked_release, releases_in, scratch_path, spare_path,
};
use crate::deploy::seeds::unseed;
use crate::deploy::shared_review::omitted_path;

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
        if let Err(error) = unseed(release) {
            warn!("[Deploy] {}", explain(&error));
        }
        let indexes = [index_path(release, false), index_path(release, true)];
        let markers = [omitted_path, linked_path, exposed_path, damage_path, invocations_path].map(|it| it(release));
        for record in indexes.into_iter().chain(markers) {
            drop(fs::remove_file(record));
        }

        if let Err(error) = self.remove_release(release) {
            return warn!("[Deploy] failed to delete all of the old release {}: {error}", release.display());
        }
        // Last, because another attempt needs them to tell which files the service has written.
        for record in [inventory_path(release), checked_path(release)] {
            drop(fs::remove_file(record));
        }
    }
}
