//! Prepares the next tree before its content is known, for a file system without clones. A *spare* has the directories of
//! the live tree, and a separate copy of each unedited file, with the same modification time.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::Stat;
use shared::content::tree_index::{Listed, Listing};
use shared::wire::directory::Kind;

use crate::direct;
use crate::error::TreeError;
use crate::unpack::base::{Base, has_metadata};
use crate::unpack::writer::Writer;
use crate::unpack::{Plan, stamp};

/// Returns whether `previous` has most of the data of `live` too. A spare is of no use for content that changes wholly.
pub fn is_worthwhile(listing: &Listing, live: &Path, previous: &Path) -> bool {
    let mut trees = [live, previous].map(|tree| Base::open(Some(tree)));
    let mut balance = 0;
    for Listed { entry, .. } in listing.entries() {
        let [now, before] = trees.each_mut().map(|tree| {
            tree.advance(&entry);
            tree.stat(&entry).map(|found| (found.st_size, stamp::modified(&found)))
        });
        balance += i128::from(entry.size_bytes()) * if now == before { 1 } else { -1 };
    }
    balance > 0
}

impl Plan<'_> {
    /// Fills the empty directory `spare` for the tree `live`, which has this plan's content as `listing`, and syncs the files.
    /// Moves the closed files of the plan's earlier tree that nothing has changed since `unpacked`. Copies the others until
    /// `is_urgent`, because an incomplete spare is valid too.
    pub fn fill_spare(
        &self,
        [spare, live]: [&Path; 2],
        listing: &Listing,
        unpacked: Option<SystemTime>,
        is_urgent: impl Fn() -> bool,
    ) -> Result<(), TreeError> {
        let owner = self.content.owner();
        let mut writer = Writer::open(spare, self.content.attributes, 0)?;
        let mut donor = Base::open(self.base);
        let mut originals = Base::open(Some(live));
        for (listed, published) in self.listing.entries().zip(listing.entries()) {
            let entry = &self.content.masked(&listed.entry);
            donor.advance(entry);
            originals.advance(entry);
            writer.leave_unfinished(entry);
            if entry.kind == Kind::Directory {
                writer.directory(entry)?;
            }
            let is_unedited = |it: &Stat| Some(stamp::of(it)) == published.stamp && has_metadata(it, entry, owner);
            let Some(original) = originals.stat(entry).filter(is_unedited) else { continue };
            // The change time also shows a new ACL or extended attribute, and an edit that has restored the other time.
            let is_copy = |found: Stat| {
                (Some(stamp::of(&found)), stamp::modified(&found)) == (listed.stamp, stamp::modified(&original))
                    && found.st_nlink == 1
                    && stamp::changed(&found) <= unpacked
            };
            let is_moved = donor.stat(entry).is_some_and(is_copy)
                && donor.parent(entry).is_some_and(|dir| writer.take(entry, dir));
            if is_moved {
                // A process that has outlived the earlier tree must not write to a later one. After the move, it cannot
                // open the file again, and the stamp shows what it wrote before closing it.
                if writer.is_closed(entry) && Some(stamp::of(&writer.stat(entry)?)) == listed.stamp {
                    continue;
                }
                writer.remove(entry)?;
            }
            if is_urgent() {
                continue;
            }
            let file = writer.create(entry)?;
            let read = |buffer: &mut [u8], at| {
                if is_urgent() {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                self.content.blob.read_exact_at(buffer, listed.offset + at)
            };
            match direct::write(entry.size_bytes(), &file, read) {
                Ok(()) => writer.complete_like(entry, &file, &original)?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => writer.remove(entry)?,
                Err(error) => return Err(TreeError::io("write", spare)(error)),
            }
        }
        writer.sync_rest()
    }
}
