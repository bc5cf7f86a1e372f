//! Keeps modification times from going backwards at a swap. All functions block.
//!
//! Suppose that a bad page is rolled back to a retained release. With its former time, the good page would look older than
//! the one that browsers and template caches have, and they would keep theirs.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use grapevine_tree::unpack::times::{self, Renewed, STEP};
use rustix::fs::{AtFlags, CWD, utimensat};
use shared::content::tree_index::TreeIndex;
use shared::wire::deployment::Release;

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, index_path, inventory_path, linked_release, load_index, load_inventory, load_kept, releases_in,
};

/// A previous swap that is further ahead was made under a wrong clock.
const MAX_LEAD: Duration = Duration::from_hours(1);

impl Releases {
    /// The symlink's own modification time records the time that the swap gave.
    pub(super) fn swap_with_new_times(&self, release: &Release) -> Result<(), DeployError> {
        let now = SystemTime::now();
        let previous = self.link().symlink_metadata().and_then(|link| link.modified()).ok();
        let time = previous.filter(|it| *it < now + MAX_LEAD).map_or(now, |previous| now.max(previous + STEP));

        let dir = self.dir(release);
        if let Some(linked) = linked_release(self.link())?
            && let Some(kept) = load_kept(&dir)
        {
            let replaced = self.path().join(linked);
            let renewed = times::renew(&kept.index.listing, [&dir, &replaced], time);
            drop(kept);

            let is_affected = |it: &Path| renewed.has_links || (it == dir && !renewed.stamps.is_empty());
            for release in releases_in(self.path()).filter(|it| is_affected(it)) {
                // A full disk must not prevent a revert. Without the new stamps, the files only look touched.
                drop(self.restamp(&release, &renewed));
            }
        }

        self.swap(release)?;
        utimensat(CWD, self.link(), &times::timestamps(time), AtFlags::SYMLINK_NOFOLLOW).unwrap_or_default();
        Ok(())
    }

    fn restamp(&self, release: &Path, renewed: &Renewed) -> io::Result<()> {
        if let Some(mut inventory) = load_inventory(release) {
            inventory.restamp(&renewed.stamps);
            self.write_atomically(&inventory_path(release), inventory.as_bytes())?;
        }

        for is_private in [false, true] {
            let encode = |index: TreeIndex| TreeIndex::encode(&index.manifest, &renewed.restamp(&index.listing));
            let Some(index) = load_index(release, is_private).and_then(encode) else { continue };
            // A spare takes only files that nothing has changed since this time.
            let path = index_path(release, is_private);
            let unpacked_at = path.metadata()?.modified()?;
            self.write_atomically(&path, &index)?;
            File::open(path)?.set_modified(unpacked_at)?;
        }
        Ok(())
    }
}
