//! Makes the files of a tree newer than the different ones that they replace, because caches compare modification times.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, Stat, Timespec, Timestamps, UTIME_OMIT, utimensat};
use shared::content::tree_index::{Listed, Listing, Stamp};

use crate::unpack::base::Base;
use crate::unpack::stamp;

/// Web servers and interpreters compare whole seconds.
pub const STEP: Duration = Duration::from_secs(1);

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
pub fn renew(listing: &Listing, [tree, replaced]: [&Path; 2], time: SystemTime) -> Renewed {
    let mut own = Base::open(Some(tree));
    let mut other = Base::open(Some(replaced));
    let mut renewed = Renewed::default();

    for Listed { entry, .. } in listing.entries() {
        own.advance(&entry);
        other.advance(&entry);
        if let Some((found, dir)) = own.stat(&entry).zip(own.parent(&entry))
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
