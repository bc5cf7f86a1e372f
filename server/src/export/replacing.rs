//! Atomically replaces exported files. Local modifications, including concurrent ones, are preserved as `NAME.mine`.
//! All functions block.
//!
//! - `.grapevine-new`: the file being written.
//! - `.grapevine-former NAME`: the replaced file, until it has been checked for local modifications.

use std::fs::File;
use std::io;

use cap_std::fs::Dir;
use rustix::fs::{RenameFlags, renameat_with};
use rustix::io::Errno;

/// Name of the temporary file. Exported names never start with a dot, so it cannot collide.
pub(super) const NEW: &str = ".grapevine-new";
/// Name prefix of a replaced file that has not yet been checked for local modifications.
const FORMER: &str = ".grapevine-former ";
/// Name suffix under which a locally modified file is preserved.
pub(super) const MINE: &str = ".mine";

/// Replaces `name` with [`NEW`]. The old file is deleted if its hash is in `ours`, and preserved otherwise.
///
/// # Errors
/// Fails on an I/O error or if another process creates `name` concurrently.
pub(super) fn replace(dir: &Dir, name: &str, ours: &[String]) -> io::Result<()> {
    settle(dir, name, ours)?;
    let former = former(name);
    dir.rename(NEW, dir, &former)?;
    match renameat_with(dir, &former, dir, name, RenameFlags::EXCHANGE) {
        // There is no file to replace.
        Err(Errno::NOENT) => give_free_name(dir, &former, name),
        // Without atomic exchange, the file is briefly absent.
        Err(error) if is_unsupported(error) => {
            dir.rename(&former, dir, NEW)?;
            take_away(dir, name, ours)?;
            give_free_name(dir, NEW, name)
        }
        exchanged => {
            exchanged?;
            settle(dir, name, ours)
        }
    }
}

/// Renames `from` to `name`, failing if `name` exists.
fn give_free_name(dir: &Dir, from: &str, name: &str) -> io::Result<()> {
    match renameat_with(dir, from, dir, name, RenameFlags::NOREPLACE) {
        Err(error) if is_unsupported(error) => match dir.hard_link(from, dir, name) {
            Ok(()) => dir.remove_file(from),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(error),
            // `from` is a directory, or the file system has no hard links.
            Err(_) => dir.rename(from, dir, name),
        },
        renamed => Ok(renamed?),
    }
}

/// Whether the error means that the file system does not support a rename flag.
fn is_unsupported(error: Errno) -> bool {
    matches!(error, Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP)
}

/// Deletes `name` if its hash is in `ours`, and renames it to `NAME.mine` otherwise.
///
/// # Errors
/// Fails on an I/O error.
pub(super) fn take_away(dir: &Dir, name: &str, ours: &[String]) -> io::Result<()> {
    settle(dir, name, ours)?;
    match dir.rename(name, dir, former(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        taken => taken.and_then(|()| settle(dir, name, ours)),
    }
}

/// Cleans up the file displaced from `name`, possibly by an interrupted export: deletes it if its hash is in `ours`,
/// and renames it to `NAME.mine` otherwise.
///
/// # Errors
/// Fails on an I/O error.
pub(super) fn settle(dir: &Dir, name: &str, ours: &[String]) -> io::Result<()> {
    let former = former(name);
    if dir.symlink_metadata(&former).is_err() {
        return Ok(());
    }
    if has_any(dir, &former, ours)? {
        return dir.remove_file(&former);
    }
    let numbered = (1_u32..).map(|number| format!("{name}{MINE}.{number}"));
    for mine in std::iter::once(format!("{name}{MINE}")).chain(numbered) {
        match give_free_name(dir, &former, &mine) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            named => return named,
        }
    }
    Ok(())
}

/// Whether the file's hash is one of `contents`.
///
/// # Errors
/// Fails if the file cannot be read.
pub(super) fn has_any(dir: &Dir, name: &str, contents: &[String]) -> io::Result<bool> {
    for content in contents {
        if has_content(dir, name, content)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `name` is a regular file with the hash `content`.
///
/// # Errors
/// Fails if the file cannot be read.
pub(super) fn has_content(dir: &Dir, name: &str, content: &str) -> io::Result<bool> {
    let found = dir.symlink_metadata(name);
    if !found.is_ok_and(|found| found.is_file()) {
        return Ok(false);
    }
    Ok(hash_of(dir.open(name)?.into_std())? == content)
}

/// Returns the file's BLAKE3 hash in hex.
///
/// # Errors
/// Fails if the file cannot be read.
pub(super) fn hash_of(file: File) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file)?;
    Ok(hasher.finalize().to_string())
}

fn former(name: &str) -> String {
    format!("{FORMER}{name}")
}
