//! Makes the files of a tree newer than the different ones that they replace, because caches compare modification times.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, Stat, Timespec, Timestamps, UTIME_OMIT, utimensat};
use shared::content::bitset::BitSet;
use shared::content::tree_index::{Listed, Listing, Stamp};

use crate::unpack::base::Base;
use crate::unpack::stamp;

/// Web servers and interpreters compare whole seconds.
pub const STEP: Duration = Duration::from_secs(1);

/// The entries in which a new release may differ from its base. A prompt swap compares only these.
#[derive(Debug)]
pub struct Comparison {
    pub release: PathBuf,
    pub base: PathBuf,
    pub differing: BitSet,
    pub started_at: Instant,
}

impl Comparison {
    /// It expires, because a live file may be edited while the release is unpacked or waits for its turn.
    pub fn applies_to(&self, trees: [&Path; 2]) -> bool {
        trees == [self.release.as_path(), self.base.as_path()] && self.started_at.elapsed() < STEP
    }
}

/// The files that have got another time.
#[derive(Debug, Default)]
pub struct Renewed {
    /// The new stamps by the former ones. A record that did not match a file before still does not.
    pub stamps: HashMap<Stamp, Stamp>,
    /// Whether another tree may have one of the files.
    pub has_links: bool,
}

impl Renewed {
    pub fn restamp(&self, listing: &Listing) -> Listing {
        let mut restamped = Listing::default();
        for listed in listing.entries() {
            let stamp = listed.stamp.map(|former| self.stamps.get(&former).copied().unwrap_or(former));
            restamped.push(&Listed { stamp, ..listed });
        }
        restamped
    }
}

/// Gives at least `time` to each file of `tree` that differs from the one in `replaced`. Skips a file that refuses it.
/// If the caller knows which entries may be `differing`, no others are compared.
pub fn renew(listing: &Listing, differing: Option<&BitSet>, [tree, replaced]: [&Path; 2], time: SystemTime) -> Renewed {
    let mut own = Base::open(Some(tree));
    let mut other = Base::open(Some(replaced));
    let mut renewed = Renewed::default();

    for (Listed { entry, .. }, number) in listing.entries().zip(0..) {
        own.advance(&entry);
        other.advance(&entry);
        if differing.is_none_or(|it| it.contains(number))
            && let Some((found, dir)) = own.stat(&entry).zip(own.parent(&entry))
            && let Some(time) = new_time(&found, other.stat(&entry).as_ref(), time)
            && utimensat(dir, entry.name(), &timestamps(time), AtFlags::SYMLINK_NOFOLLOW).is_ok()
        {
            renewed.stamps.extend(own.stat(&entry).map(|now| (stamp::of(&found), stamp::of(&now))));
            renewed.has_links |= found.st_nlink > 1;
        }
    }
    renewed
}

fn new_time(found: &Stat, replaced: Option<&Stat>, time: SystemTime) -> Option<SystemTime> {
    // Only a reused file has the same time in two trees.
    let is_same =
        replaced.is_some_and(|it| (it.st_size, stamp::modified(it)) == (found.st_size, stamp::modified(found)));
    // A blob that shares a large file would take a new time for an edit, and verify all of it again.
    let may_stay = found.st_nlink > 1
        && u64::try_from(found.st_size).is_ok_and(|size_bytes| size_bytes >= grapevine_blob::placed::MIN_BYTES)
        && replaced.is_none_or(|it| it.st_mtime < found.st_mtime);
    if is_same || may_stay || !FileType::from_raw_mode(found.st_mode).is_file() {
        return None;
    }
    replaced.and_then(|it| stamp::modified(it)?.checked_add(STEP)).max(Some(time))
}

/// Leaves the access time alone.
pub fn timestamps(modified: SystemTime) -> Timestamps {
    let omitted = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    let since_epoch = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamps { last_access: omitted, last_modification: since_epoch.try_into().unwrap_or(omitted) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_applies_only_to_a_prompt_swap_from_its_base() {
        let applies = |trees: [&str; 2], started_at| {
            let comparison =
                Comparison { release: "v3".into(), base: "v1".into(), differing: BitSet::default(), started_at };
            comparison.applies_to(trees.map(Path::new))
        };
        // No time has passed since this, however slow the machine is.
        let recent = Instant::now() + Duration::from_hours(1);

        assert!(applies(["v3", "v1"], recent));
        assert!(!applies(["v3", "v2"], recent), "it replaces a candidate");
        assert!(!applies(["v2", "v1"], recent), "another release is linked first");
        assert!(!applies(["v3", "v1"], Instant::now().checked_sub(STEP).unwrap()), "it has waited");
    }
}
