//! Finds the files of a tree that were changed through the hard links of another, and replaces them.
//!
//! A file's data is never rewritten in place, because a process may have it mapped.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use grapevine_base::os;
use rustix::fs::{AtFlags, Stat, renameat, unlinkat};
use shared::content::tree_index::{Listed, Listing, Stamp, seek};
use shared::wire::deployment::Attributes;
use shared::wire::directory::{Entry, Kind};

use crate::error::TreeError;
use crate::unpack::base::{Base, has_metadata};
use crate::unpack::content::{Content, Reuse};
use crate::unpack::kept::Kept;
use crate::unpack::stamp;
use crate::unpack::writer::Writer;
use crate::writable::with_writable;

/// The inode of each damaged file, by its path in the archive.
pub type Damage = BTreeMap<Vec<u8>, u64>;

/// The kind of damage that a file had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// It was only touched, and stays.
    None,
    /// Its mode or owner.
    Metadata,
    Data,
}

/// The tree that has done the damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharer {
    /// It is about to be used, with the modes that it has set.
    Stays,
    Failed,
}

/// The files that are right again, each with its new stamp.
pub type Repaired = BTreeMap<Vec<u8>, (Harm, Stamp)>;

/// Finds the files that `other` has shared with `tree`, and that have changed in both since `other` was unpacked.
pub fn find_damage(tree: &Kept, other: &Kept) -> Damage {
    let mut own = Base::open(Some(&tree.dir));
    let mut sharer = Base::open(Some(&other.dir));
    let mut recorded = tree.index.listing.entries().peekable();
    let mut damage = Damage::new();
    for Listed { entry, stamp, .. } in other.index.listing.entries() {
        own.advance(&entry);
        sharer.advance(&entry);
        let has_changed = |found: &Stat| Some(stamp::of(found)) != stamp;
        if !matches!(entry.kind, Kind::File { .. }) {
            continue;
        }
        let before = seek(&mut recorded, &entry.path);
        let Some((before, found)) = before.zip(own.stat(&entry).filter(has_changed)) else { continue };
        let there = sharer.stat(&entry);
        // A command may have deleted or replaced its link after the write.
        let was_shared = before.stamp == stamp && there.as_ref().is_none_or(has_changed);
        if was_shared || there.is_some_and(|it| it.st_ino == found.st_ino) {
            damage.insert(entry.path, found.st_ino);
        }
    }
    damage
}

/// Deletes the files of `other` that are hard links to those of `tree`, as far as that is possible.
pub fn unshare(tree: &Kept, other: &Kept) {
    let mut own = Base::open(Some(&tree.dir));
    let mut sharer = Base::open(Some(&other.dir));
    for Listed { entry, .. } in other.index.listing.entries() {
        own.advance(&entry);
        sharer.advance(&entry);
        let is_shared = own.stat(&entry).zip(sharer.stat(&entry)).is_some_and(|(one, two)| one.st_ino == two.st_ino);
        if is_shared && let Some(dir) = sharer.parent(&entry) {
            unlinkat(dir, entry.name(), AtFlags::empty()).unwrap_or_default();
        }
    }
}

/// Gives each damaged file of `tree` the data that `content` has at its path, and adds it to `repaired`. Omits a file that
/// has been replaced or deleted meanwhile. `scratch` is an empty directory on the same file system. `save` is called before
/// other data is replaced.
///
/// # Errors
/// Fails if a file cannot be read or written, after repairing the others.
pub fn repair(
    [tree, scratch]: [&Path; 2],
    damage: &Damage,
    content: &Content,
    sharer: Sharer,
    save: impl Fn(&[u8]) -> io::Result<()>,
    repaired: &mut Repaired,
) -> Result<(), TreeError> {
    let writer = Writer::open(scratch, content.attributes, 0)?;
    let scratch = File::open(scratch).map_err(TreeError::io("open", scratch))?;
    let mut base = Base::open(Some(tree));
    let mut repair_one = |entry: &Entry, offset| {
        base.advance(entry);
        let found = damage.get(&entry.path).and_then(|inode| base.stat(entry).filter(|it| it.st_ino == *inode));
        let Some((found, dir)) = found.zip(base.parent(entry)) else { return Ok(()) };
        let present = Entry { mode: os::permissions(&found), ..entry.clone() };
        let harm = match base.has_same_entry(&present, Attributes::default(), &content.blob, offset) {
            true if has_metadata(&found, entry, content.owner()) => Harm::None,
            true => Harm::Metadata,
            false => Harm::Data,
        };
        if harm == Harm::Metadata
            && sharer == Sharer::Failed
            && let Some(file) = base.open_file(entry)
        {
            let Attributes { uid, gid, .. } = content.owner();
            let restored =
                fchown(&file, uid, gid).and_then(|()| file.set_permissions(Permissions::from_mode(entry.mode)));
            restored.map_err(TreeError::io("set the mode of", &location(tree, &entry.path)))?;
        } else if harm != Harm::None {
            let listed = Listed { entry: entry.clone(), start: offset, offset, stamp: None };
            writer.new_file(&listed, content, base.modified(entry), Reuse::Link)?;
            if harm == Harm::Data {
                save(&entry.path).map_err(TreeError::io("save", &location(tree, &entry.path)))?;
            }
            let replace = || Ok(renameat(&scratch, entry.name(), dir, entry.name())?);
            with_writable(dir, replace).map_err(TreeError::io("replace", &location(tree, &entry.path)))?;
        }
        repaired.extend(base.stat(entry).map(|now| (entry.path.clone(), (harm, stamp::of(&now)))));
        Ok(())
    };
    let mut failure = None;
    content.visit(|entry, offset| {
        if let Err(error) = repair_one(entry, offset) {
            // A later file may have the same name.
            drop(writer.remove(entry));
            failure.get_or_insert(error);
        }
        Ok(())
    })?;
    failure.map_or(Ok(()), Err)
}

/// Returns `listing` with the stamps of the repaired files.
pub fn restamp(listing: &Listing, repaired: &Repaired) -> Listing {
    let mut restamped = Listing::default();
    for listed in listing.entries() {
        let stamp = repaired.get(&listed.entry.path).map(|(_, stamp)| *stamp).or(listed.stamp);
        restamped.push(&Listed { stamp, ..listed });
    }
    restamped
}

/// Returns where an archive's `path` is in `tree`.
pub fn location(tree: &Path, path: &[u8]) -> PathBuf {
    tree.join(OsStr::from_bytes(path))
}
