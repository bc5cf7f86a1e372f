//! Prepares the successor of the live release in advance, so that a small change takes little time. All functions block.
//!
//! The spare has hard links if the deployment asks for them. Otherwise it has copies, which it takes from a release that
//! is being pruned where it can. A file system with clones needs no spare.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use grapevine_base::error_chain::explain;
use grapevine_base::free_space::Reservation;
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::unpack::kept::Kept;
use grapevine_tree::unpack::{Plan, skeleton, spare};
use grapevine_tree::{TreeError, clones};
use shared::wire::deployment::DeploymentState;
use shared::wire::directory::Kind;
use tokio::sync::{MutexGuard, OwnedMutexGuard};
use tracing::debug;

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, create_private, index_path, load_index, load_kept, releases_in, scratch_path, spare_path,
};
use crate::deploy::room::{Need, Room, Space};
use crate::deploy::seeds::unseed;
use crate::deploy::sequence::host::Goal;
use crate::deploy::service::Artifact;

/// A release with fewer entries takes only milliseconds to link.
const MIN_LINKED_ENTRIES: usize = 1000;
/// The same for copying, if it also has fewer bytes.
const MIN_COPIED_ENTRIES: usize = 50;
const MIN_COPIED_BYTES: u64 = 4 << 20;
/// The space that a directory is assumed to take.
const DIRECTORY_BYTES: u64 = 4096;

/// The work of filling a spare with copies, which may take long.
pub(super) struct Filling {
    // Before the lock, so that whoever has waited for that finds the space free.
    _space: Reservation,
    _lock: OwnedMutexGuard<()>,
    live: Kept,
    goal: Goal,
    /// The release to delete afterwards.
    donor: Option<PathBuf>,
}

impl Releases {
    /// Makes a [`Filling`] stop copying, and waits for it to end.
    pub(super) fn lock_spare(&self) -> MutexGuard<'_, ()> {
        self.spare_waiters.fetch_add(1, Ordering::AcqRel);
        let guard = self.spare_lock.blocking_lock();
        self.spare_waiters.fetch_sub(1, Ordering::AcqRel);
        guard
    }

    pub(super) fn delete_spare(&self) {
        let _lock = self.lock_spare();
        for release in releases_in(self.path()) {
            // Whatever remains is still valid.
            drop(remove_tree(&spare_path(&release)));
        }
    }

    /// Prunes the releases, and prepares a spare unless a change is under way. `goal` is the latest version. Returns what
    /// remains to be done.
    pub(super) fn tidy(
        &self,
        goal: Option<Goal>,
        artifact: &Artifact,
        room: &Room,
    ) -> Result<Option<Filling>, DeployError> {
        let Ok(lock) = Arc::clone(&self.spare_lock).try_lock_owned() else { return Ok(None) };
        let mut unused = self.find_unused(None)?;
        let State { releases: DeploymentState { live, previous, pending }, trial, .. } = self.load()?;
        let live =
            live.filter(|live| live.is_directory && pending.is_none() && trial.is_none()).map(|it| self.dir(&it));
        let live = live.filter(|live| !spare_path(live).exists() && !clones::are_supported(self.path()));
        let live = live.and_then(|live| load_kept(&live));
        let reserve = |live: &Kept| {
            let written_bytes = live.index.manifest.size_bytes();
            let entries = live.index.listing.entries().count();
            let is_worthwhile = (written_bytes >= MIN_COPIED_BYTES || entries > MIN_COPIED_ENTRIES)
                && match &previous {
                    Some(previous) => spare::is_worthwhile(&live.index.listing, &live.dir, &self.dir(previous)),
                    None => has_no_main_file(live.index.listing.entries().map(|it| it.entry.size_bytes())),
                };

            // The next version must fit too.
            let copies = if unused.is_empty() { 2 } else { 1 };
            let space = Space { bytes: written_bytes.saturating_mul(copies), inodes: entries as u64 * copies };
            is_worthwhile
                .then(|| room.reserve_spare(self.path(), Need { space, written_bytes, ..Need::default() }))?
                .ok()
        };
        let has_content = |goal: &Goal| live.as_ref().is_some_and(|live| live.index.manifest.content() == goal.content);
        let goal = goal.filter(|goal| !artifact.has_hard_links && has_content(goal));
        let goal = goal.and_then(|goal| Some((goal, reserve(live.as_ref()?)?)));

        unused.sort_by_cached_key(|release| unpacked_at(release));
        let donor = goal.as_ref().and_then(|_| unused.pop());
        // The rest of the deletion touches nothing that the sequence does.
        drop(donor.as_deref().map(unseed));
        for release in &unused {
            self.delete_release(release);
        }
        match (live, goal) {
            (Some(live), Some((goal, space))) => Ok(Some(Filling { _space: space, _lock: lock, live, goal, donor })),
            (Some(live), None) if artifact.has_hard_links => self.link_spare(&live, room).map(|()| None),
            _ => Ok(None),
        }
    }

    fn link_spare(&self, Kept { dir, index }: &Kept, room: &Room) -> Result<(), DeployError> {
        if index.listing.entries().nth(MIN_LINKED_ENTRIES).is_some() {
            let dirs = index.listing.entries().filter(|listed| listed.entry.kind == Kind::Directory).count() as u64;
            let space = Space { bytes: dirs * DIRECTORY_BYTES, inodes: dirs };
            let _space =
                room.reserve_spare(self.path(), Need { space, written_bytes: space.bytes, ..Need::default() })?;
            create_private(&spare_path(dir))?;
            skeleton::fill(&spare_path(dir), dir, &index.listing)?;
        }
        Ok(())
    }

    /// Stops copying once `is_stopping`, or when something else needs the spare.
    pub(super) fn fill_spare(&self, filling: &Filling, artifact: &Artifact, is_stopping: impl Fn() -> bool) {
        let Filling { live, goal, donor, .. } = filling;
        let scratch = scratch_path(&live.dir);
        let is_urgent = || is_stopping() || self.spare_waiters.load(Ordering::Acquire) > 0;
        let fill = || {
            let content = self.content(goal.open()?, goal, artifact)?;
            let index = donor.as_deref().and_then(|donor| load_index(donor, goal.is_private(artifact)));
            let unpacked = donor.as_deref().and_then(unpacked_at);
            let plan = Plan::with_index(content, donor.as_deref(), index)?;
            create_private(&scratch)?;
            plan.fill_spare([&scratch, &live.dir], &live.index.listing, unpacked, is_urgent)?;
            // Only now, because a crash must not leave a file that has its time but not its data.
            Ok::<_, DeployError>(
                fs::rename(&scratch, spare_path(&live.dir)).map_err(TreeError::io("rename", &scratch))?,
            )
        };
        if let Err(error) = fill() {
            debug!("[Deploy] the next release of {} will be copied in full: {}", artifact.name, explain(&error));
            drop(remove_tree(&scratch));
        }
        if let Some(donor) = donor {
            self.delete_release(donor);
        }
    }
}

/// Guesses whether the first update will keep most of the data. It is likely to change a file that is most of the release.
fn has_no_main_file(sizes: impl Iterator<Item = u64>) -> bool {
    let (largest, total) = sizes.fold((0, 0), |(largest, total), size| (size.max(largest), total + size));
    largest <= total / 2
}

fn unpacked_at(release: &Path) -> Option<SystemTime> {
    [false, true].into_iter().find_map(|is_private| index_path(release, is_private).metadata().ok()?.modified().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_release_that_is_mostly_one_file_gets_no_spare() {
        let gets_spare = |sizes: &[u64]| has_no_main_file(sizes.iter().copied());
        assert!(!gets_spare(&[0, 100]));
        assert!(!gets_spare(&[30, 100, 30]));
        assert!(gets_spare(&[60, 100, 60]));
    }
}
