//! Creates entries of the shared directory. Each gets its name last, so an interrupted step is repeated in full.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, symlink};
use std::path::{Path, PathBuf};

use grapevine_tree::remove::remove_tree;
use grapevine_tree::writable::with_writable;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, renameat, renameat_with, symlinkat};
use rustix::io::Errno;
use shared::wire::deployment::Attributes;

use crate::root::{SETGID, make_reachable, set_mode};

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    [path.as_os_str(), suffix.as_ref()].join(OsStr::new("")).into()
}

pub(super) fn temporary(path: &Path) -> PathBuf {
    with_suffix(path, ".grapevine-new")
}

/// Runs `create` for a temporary name, and renames the result to `path`.
fn install(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let temp = temporary(path);
    remove_tree(&temp)?;
    if let Err(error) = create(&temp).and_then(|()| fs::rename(&temp, path)) {
        drop(remove_tree(&temp));
        return Err(error);
    }
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    with_writable(&File::open(path.parent().unwrap_or(path))?, || Ok(()))
}

pub(super) fn create_directory(path: &Path, attributes: Attributes) -> io::Result<()> {
    install(path, |temp| {
        fs::create_dir(temp)?;
        make_reachable(temp)?;
        hand_over(temp, attributes)
    })
}

pub(super) fn create_parents(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().skip(1).take_while(|dir| dir.symlink_metadata().is_err()).collect();
    missing.into_iter().rev().try_for_each(|dir| create_directory(dir, Attributes::default()))
}

pub(super) fn copy(from: &Path, to: &Path, attributes: Attributes) -> io::Result<()> {
    install(to, |temp| copy_tree(from, temp).and_then(|()| hand_over_tree(temp, attributes)))
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let found = from.symlink_metadata()?;
    if found.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if !found.is_dir() {
        let mut file = File::create_new(to)?;
        set_mode(&file, found.mode())?;
        io::copy(&mut File::open(from)?, &mut file)?;
        return file.sync_all();
    }
    fs::create_dir(to)?;
    fs::set_permissions(to, Permissions::from_mode(0o700))?;
    for child in fs::read_dir(from)? {
        let name = child?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    let dir = File::open(to)?;
    set_mode(&dir, found.mode())?;
    with_writable(&dir, || Ok(()))
}

/// Moves an entry to `stored` and leaves a link to `target`, in one step where the file system allows that.
pub(super) fn exchange(parent: &File, name: &OsStr, stored: &Path, target: &Path) -> io::Result<()> {
    symlink(target, stored)?;
    if let Err(error) = renameat_with(parent, name, CWD, stored, RenameFlags::EXCHANGE) {
        fs::remove_file(stored)?;
        if !matches!(error, Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) {
            return Err(error.into());
        }
        renameat(parent, name, CWD, stored)?;
        symlinkat(target, parent, name)?;
    }
    sync_parent(stored)
}

/// Lets the configured owner and group write to an entry that is no symlink.
pub(super) fn hand_over(path: &Path, attributes: Attributes) -> io::Result<()> {
    let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let entry = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if attributes.gid.is_some() {
        fchown(&entry, None, attributes.gid)?;
        let found = entry.metadata()?;
        set_mode(&entry, found.mode() | if found.is_dir() { SETGID | 0o070 } else { 0o060 })?;
    }
    fchown(&entry, attributes.uid, None)
}

/// Works upwards, so that the service cannot replace an entry with a symlink meanwhile.
pub(super) fn hand_over_tree(path: &Path, attributes: Attributes) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        fs::read_dir(path)?.try_for_each(|child| hand_over_tree(&child?.path(), attributes))?;
    }
    if found.is_symlink() { Ok(()) } else { hand_over(path, attributes) }
}

/// Returns a free name beside `path` for content that has been replaced.
pub(super) fn replaced_name(path: &Path) -> PathBuf {
    let mut kept = with_suffix(path, ".replaced");
    let mut number = 0;
    while kept.symlink_metadata().is_ok() {
        number += 1;
        kept = with_suffix(path, &format!(".replaced.{number}"));
    }
    kept
}
