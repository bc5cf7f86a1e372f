//! Passes reports of corrupt blobs to every peer in this process, since any of them may link to the same file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use grapevine_blob::damage::Inode;
use grapevine_blob::listing::inspect;
use parking_lot::Mutex;
use shared::ids::ContentHash;

/// Maximum uncollected reports per directory. Further damage is found again by the next scrub.
pub(super) const MAX_REPORTS: usize = 10_000;

type Reports = BTreeMap<ContentHash, Inode>;

/// The uncollected reports of each blob directory.
#[derive(Debug, Default)]
pub(super) struct DamageReports(Mutex<BTreeMap<PathBuf, Reports>>);

impl DamageReports {
    pub(super) fn register(&self, dir: &Path) {
        self.0.lock().entry(dir.to_owned()).or_default();
    }

    pub(super) fn dirs(&self) -> Vec<PathBuf> {
        self.0.lock().keys().cloned().collect()
    }

    /// Reports a corrupt file to each directory that links to it. Blocking.
    pub(super) fn report(&self, content: ContentHash, inode: Inode) {
        for dir in self.dirs() {
            if inspect(&dir, content, None).is_ok_and(|found| found.inode == inode)
                && let Some(reports) = self.0.lock().get_mut(&dir).filter(|reports| reports.len() < MAX_REPORTS)
            {
                reports.insert(content, inode);
            }
        }
    }

    pub(super) fn take(&self, dir: &Path) -> Reports {
        self.0.lock().get_mut(dir).map_or_default(std::mem::take)
    }
}
