//! Frees disk space for a release or a download: first the early copies and spares of all deployments, then the release that
//! one no longer runs, and last what services have written.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::free_space::{self, Demand, Reclaim, Reservation, check_free_space, device, release_deleted};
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
use crate::deploy::releases::{Releases, exposed_path, linked_release};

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

    fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

/// What a release or a download needs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Need {
    pub(super) space: Space,
    /// The part of that which the caller writes itself.
    pub(super) written_bytes: u64,
    /// The content of a previous release that must stay.
    pub(super) wanted: Option<ContentHash>,
    /// Whether nothing smaller will do, so that it is worth the files that were set aside.
    pub(super) is_least: bool,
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
    pub(super) fn new(keep_free_bytes: Option<u64>) -> Arc<Self> {
        let room = Arc::new(Self {
            keep_free_bytes,
            open: Mutex::default(),
            is_requested: AtomicBool::default(),
            early_copies: Arc::default(),
        });
        free_space::add_reclaimer(Arc::<Self>::downgrade(&room));
        room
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

    fn all(&self) -> Vec<Arc<Releases>> {
        let mut open = self.open.lock();
        open.retain(|_, releases| releases.strong_count() > 0);
        open.values().filter_map(Weak::upgrade).collect()
    }

    fn delete_spares(&self) {
        for releases in self.all() {
            releases.delete_spare();
        }
    }

    /// Fails unless `needed` fits on the disk of `dir`. Early copies make way, so they never change the result.
    pub(super) fn check(&self, dir: &Path, needed: Space) -> io::Result<()> {
        let check =
            || check_free_space(dir, needed.bytes, self.keep_free_bytes).and_then(|()| has_inodes(dir, needed, 0));
        check()
            .or_else(|_full| {
                self.early_copies.discard_on(dir);
                check()
            })
            .or_else(|full| if release_deleted(dir) { check() } else { Err(full) })
    }

    fn demand(&self, Need { space, written_bytes, .. }: Need) -> Demand {
        let beside_bytes = space.bytes.saturating_sub(written_bytes);
        Demand { size_bytes: written_bytes, beside_bytes, keep_free_bytes: self.keep_free_bytes }
    }

    /// Reserves space that nothing else needs.
    pub(super) fn reserve_spare(&self, dir: &Path, need: Need) -> io::Result<Reservation> {
        self.check(dir, need.space)?;
        free_space::reserve_unclaimed(dir, self.demand(need))
    }

    fn reserve(&self, dir: &Path, need: Need) -> io::Result<Reservation> {
        if has_inodes(dir, need.space, 0).is_err() {
            self.reclaim(dir, &|| has_inodes(dir, need.space, 0).is_ok());
        }
        let reservation = free_space::reserve(dir, self.demand(need))?;
        has_inodes(dir, need.space, 0).map(|()| reservation)
    }

    /// Returns whether `needed` would fit with the space `freed`.
    fn would_fit(&self, dir: &Path, needed: Space, freed: Space) -> bool {
        let has_bytes = |bytes| check_free_space(dir, bytes, self.keep_free_bytes).is_ok();
        if has_bytes(needed.bytes) {
            has_inodes(dir, needed, freed.inodes).is_ok()
        } else {
            // XFS and ZFS make inodes from free blocks, so their count means nothing until there are some.
            has_bytes(needed.bytes.saturating_sub(freed.bytes))
        }
    }

    /// Reserves space beside the releases, and writes nothing. Deletes only what helps.
    pub(super) fn make(&self, releases: &Releases, need: Need) -> Result<Reservation, DeployError> {
        let dir = releases.path();
        let reserve = || self.reserve(dir, need).map_err(TreeError::io("unpack into", dir));
        if let Ok(reservation) = reserve() {
            return Ok(reservation);
        }

        // The estimates decide, because a disk may free the space only later, or once a blob has gone too.
        let previous = releases.dispensable(need.wanted)?;
        let mut freed = previous.as_ref().map_or_default(|(_, space)| *space);
        let mut oldest = if need.is_least { self.set_aside_on(dir) } else { Vec::new() }.into_iter();
        let mut doomed = Vec::new();
        while !self.would_fit(dir, need.space, freed) {
            let Some(files) = oldest.next() else { return Ok(reserve()?) };
            freed = freed.plus(unshared_space(&files, |_, found| found.nlink() > 1));
            doomed.push(files);
        }

        if let Some((previous, _)) = previous {
            info!("[Deploy] deleting {} to make room for a new release", previous.display());
            releases.delete_release(&previous);
        }
        for files in doomed {
            warn!("[Deploy] deleting the files that were set aside in {}, because the disk is full", files.display());
            remove_tree(&files)?;
        }
        Ok(reserve()?)
    }

    /// Returns what all deployments have set aside on the disk of `dir`, oldest first.
    fn set_aside_on(&self, dir: &Path) -> Vec<PathBuf> {
        let mut all: Vec<_> = self.all().iter().flat_map(|releases| releases.set_aside()).collect();
        all.retain(|(_, files)| device(files) == device(dir));
        all.sort();
        all.into_iter().map(|(_, files)| files).collect()
    }
}

impl Reclaim for Room {
    fn reclaim(&self, dir: &Path, fits: &dyn Fn() -> bool) {
        self.early_copies.discard_on(dir);
        if !fits() {
            self.delete_spares();
        }
    }
}

impl Releases {
    /// Returns the previous release and its space, unless it is still needed or has the content `wanted`.
    fn dispensable(&self, wanted: Option<ContentHash>) -> Result<Option<(PathBuf, Space)>, DeployError> {
        let state = self.load()?;
        let linked = linked_release(self.link())?;
        let is_needed = |old: &Release| {
            linked.as_deref() == Some(old.dir.as_ref())
                || state.replaced.as_ref() == Some(old)
                || Some(old.content) == wanted
                || exposed_path(&self.dir(old)).exists()
        };

        // Loading the state omits a release that is gone.
        let previous = state.releases.previous.iter().filter(|old| !is_needed(old)).map(|old| self.dir(old));
        let live = state.releases.live.as_ref().map(|live| self.dir(live));
        Ok(Self::vacant(previous.collect()).pop().map(|dir| {
            let space = exclusive_space(&dir, live.as_deref());
            (dir, space)
        }))
    }
}

fn has_inodes(dir: &Path, needed: Space, freed: u64) -> io::Result<()> {
    statvfs(dir).map_or(Ok(()), |disk| check_inodes(needed.inodes, disk.f_favail.saturating_add(freed), disk.f_files))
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
