//! Frees disk space for a release or a download: first the early copies and spares of all deployments, then what one no
//! longer runs.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::free_space::{check_free_space, release_deleted};
use grapevine_base::shutdown::Tasks;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::{TreeError, clones};
use parking_lot::Mutex;
use rustix::fs::statvfs;
use shared::ids::ContentHash;
use shared::wire::deployment::Release;
use tracing::{info, warn};

use crate::deploy::early_copies::EarlyCopies;
use crate::deploy::error::DeployError;
use crate::deploy::releases::{Releases, displaced_path, exposed_path, linked_release};

/// The inodes that stay free for a release's records, the state, the symlink and the next download.
const KEEP_FREE_INODES: u64 = 32;

/// An amount of disk space. A disk is full when it runs out of either part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Space {
    pub(super) bytes: u64,
    pub(super) inodes: u64,
}

impl Space {
    pub(super) fn of_bytes(bytes: u64) -> Self {
        Self { bytes, inodes: 0 }
    }
}

/// The disk space of all deployments.
#[derive(Debug)]
pub(super) struct Room {
    keep_free_bytes: Option<u64>,
    /// By the path of the symlink. Filling a spare keeps the directory open, and locked, beyond its sequence.
    open: Mutex<BTreeMap<PathBuf, Weak<Releases>>>,
    is_requested: AtomicBool,
    pub(super) early_copies: Arc<EarlyCopies>,
}

/// All functions block, except [`Self::request`].
impl Room {
    pub(super) fn new(keep_free_bytes: Option<u64>) -> Self {
        Self {
            keep_free_bytes,
            open: Mutex::default(),
            is_requested: AtomicBool::default(),
            early_copies: Arc::default(),
        }
    }

    pub(super) fn open(&self, link: &Path) -> Result<Arc<Releases>, DeployError> {
        let known = self.open.lock().get(link).and_then(Weak::upgrade).filter(|releases| releases.is_current());
        let releases = known.map_or_else(|| Releases::open(link).map(Arc::new), Ok)?;
        self.open.lock().insert(link.to_owned(), Arc::downgrade(&releases));
        Ok(releases)
    }

    /// Deletes the spares in the background.
    pub(super) fn request(self: &Arc<Self>, tasks: &Tasks) {
        if !self.is_requested.swap(true, Ordering::AcqRel) {
            let room = Arc::clone(self);
            let delete = move || {
                room.delete_spares();
                room.is_requested.store(false, Ordering::Release);
            };
            tasks.spawn(spawn_blocking(delete).map(drop));
        }
    }

    fn delete_spares(&self) {
        let mut open = self.open.lock();
        open.retain(|_, releases| releases.strong_count() > 0);
        let all: Vec<_> = open.values().filter_map(Weak::upgrade).collect();
        drop(open);
        for releases in all {
            releases.delete_spare();
        }
    }

    /// Fails unless `needed` fits on the disk of `dir`. Early copies make way, so they never change the result.
    pub(super) fn check(&self, dir: &Path, needed: Space) -> io::Result<()> {
        let check = || {
            check_free_space(dir, needed.bytes, self.keep_free_bytes)?;
            statvfs(dir).map_or(Ok(()), |disk| check_inodes(needed.inodes, disk.f_favail, disk.f_files))
        };
        check()
            .or_else(|_full| {
                self.early_copies.discard_on(dir);
                check()
            })
            .or_else(|full| if release_deleted(dir) { check() } else { Err(full) })
    }

    /// Makes `needed` fit beside the releases, and writes nothing. Deletes the previous release only if that helps, and
    /// unless it has the content `wanted`.
    pub(super) fn make(
        &self,
        releases: &Releases,
        needed: Space,
        wanted: Option<ContentHash>,
    ) -> Result<(), DeployError> {
        let fits = |space| self.check(releases.path(), space).map_err(TreeError::io("unpack into", releases.path()));
        if fits(needed).is_ok() {
            return Ok(());
        }
        self.delete_spares();
        let state = releases.load()?;
        let linked = linked_release(releases.link())?;
        let live = state.releases.live.as_ref().map(|live| releases.dir(live));
        let has_bytes = |bytes| check_free_space(releases.path(), bytes, self.keep_free_bytes).is_ok();
        let helps = |dir: &Path| {
            let freed = exclusive_space(dir, live.as_deref());
            if freed == Space::default() || fits(needed).is_ok() {
                return false;
            }
            if !has_bytes(needed.bytes) {
                // XFS and ZFS make inodes from free blocks, so their count means nothing until there are some.
                return has_bytes(needed.bytes.saturating_sub(freed.bytes));
            }
            statvfs(releases.path()).is_ok_and(|disk| {
                check_inodes(needed.inodes, disk.f_favail.saturating_add(freed.inodes), disk.f_files).is_ok()
            })
        };
        let is_needed = |old: &Release| {
            linked.as_deref() == Some(old.dir.as_ref())
                || state.replaced.as_ref() == Some(old)
                || Some(old.content) == wanted
                || exposed_path(&releases.dir(old)).exists()
        };
        let previous = state.releases.previous.as_ref().filter(|old| !is_needed(old)).map(|old| releases.dir(old));
        // Loading the state omits a release that is gone.
        for previous in Releases::vacant(previous.into_iter().filter(|dir| helps(dir)).collect()) {
            info!("[Deploy] deleting {} to make room for a new release", previous.display());
            releases.delete_release(&previous);
        }
        if let Some(displaced) = live.as_deref().map(displaced_path).filter(|dir| helps(dir)) {
            warn!("[Deploy] deleting the modified files in {} to make room for a new release", displaced.display());
            remove_tree(&displaced)?;
        }
        Ok(fits(needed)?)
    }
}

fn check_inodes(needed: u64, free: u64, total: u64) -> io::Result<()> {
    // A file system that does not count its inodes reports none in use. Btrfs reports 0 of 0.
    let is_counted = free < total;
    let needed = needed.saturating_add(KEEP_FREE_INODES);
    if !is_counted || needed <= free {
        return Ok(());
    }
    let message = format!("not enough disk space ({needed} inodes needed, {free} available); delete some files");
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Estimates the space that deleting `tree` frees: that of the files which it does not share with `live`. A blob or a
/// displaced file that has another link to them can go next.
fn exclusive_space(tree: &Path, live: Option<&Path>) -> Space {
    let has_clones = clones::are_supported(tree.parent().unwrap_or(tree));
    let is_shared = |path: &Path, found: &Metadata| {
        let twin = live.and_then(|live| live.join(path.strip_prefix(tree).ok()?).symlink_metadata().ok());
        // Only a reused file has the same modification time in two releases.
        let is_reused = |twin: &Metadata| (twin.len(), twin.modified().ok()) == (found.len(), found.modified().ok());
        twin.is_some_and(|twin| twin.ino() == found.ino() || (has_clones && is_reused(&twin)))
    };
    unshared_space(tree, is_shared)
}

/// Returns the space of the files in `tree` that have no other link.
pub(super) fn unlinked_bytes(tree: &Path) -> u64 {
    unshared_space(tree, |_, found| found.nlink() > 1).bytes
}

fn unshared_space(tree: &Path, is_shared: impl Fn(&Path, &Metadata) -> bool) -> Space {
    let Ok(root) = tree.symlink_metadata() else { return Space::default() };
    let mut pending = vec![tree.to_owned()];
    let mut space = Space { bytes: 0, inodes: 1 };
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Some(found) = entry.metadata().ok().filter(|found| found.dev() == root.dev()) else { continue };
            if found.is_dir() {
                pending.push(entry.path());
            }
            if found.is_dir() || !is_shared(&entry.path(), &found) {
                space.bytes += found.blocks() * 512;
            }
            // A clone shares its blocks, but not its inode.
            space.inodes += u64::from(found.is_dir() || found.nlink() == 1);
        }
    }
    space
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inodes_are_a_limit_only_where_they_are_counted() {
        check_inodes(800, 800 + KEEP_FREE_INODES, 2000).unwrap();
        for (needed, free) in [(800, 800), (0, 0), (u64::MAX, 1999)] {
            assert_eq!(check_inodes(needed, free, 2000).unwrap_err().kind(), io::ErrorKind::StorageFull);
        }
        for (free, total) in [(0, 0), (1000, 1000), (u64::MAX, 7)] {
            check_inodes(5000, free, total).unwrap();
        }
    }
}
