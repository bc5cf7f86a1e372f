//! Atomically replaces exported files. Local modifications, including concurrent ones, are preserved as `NAME.mine`.
//! All functions block.
//!
//! - `.grapevine-new`: the file being written.
//! - `.grapevine-former NAME`: the replaced file, until it has been checked for local modifications.

use std::io;

use cap_std::fs::Dir;
use rustix::fs::{RenameFlags, renameat_with};
use rustix::io::Errno;
use tracing::warn;

/// Name of the temporary file. Exported names never start with a dot, so it cannot collide.
pub(super) const TEMP_NAME: &str = ".grapevine-new";
/// Name prefix of a replaced file that has not yet been checked for local modifications.
const DISPLACED_PREFIX: &str = ".grapevine-former ";
/// Name suffix under which a locally modified file is preserved.
pub(super) const MINE: &str = ".mine";

/// Replaces `name` with [`TEMP_NAME`]. The old file is deleted if its hash is in `exported_hashes`, and preserved
/// otherwise. Fails if another process creates `name` concurrently.
pub(super) fn replace(dir: &Dir, name: &str, exported_hashes: &[String]) -> io::Result<()> {
    rename(dir, TEMP_NAME, dir, name, exported_hashes)
}

/// Like [`replace`], with the file `from` in `source`. The move passes through a third name, so the two names may
/// differ only in case on a file system that ignores case.
pub(super) fn rename(source: &Dir, from: &str, dir: &Dir, name: &str, exported_hashes: &[String]) -> io::Result<()> {
    clean_up_displaced(dir, name, exported_hashes)?;
    let displaced = displaced_name(name);
    source.rename(from, dir, &displaced)?;
    match renameat_with(dir, &displaced, dir, name, RenameFlags::EXCHANGE) {
        // There is no file to replace.
        Err(Errno::NOENT) => rename_no_replace(dir, &displaced, name),
        Err(error) if is_unsupported(error) && dir.symlink_metadata(name).is_err() => {
            rename_no_replace(dir, &displaced, name)
        }
        // Without atomic exchange, the file is briefly absent.
        Err(error) if is_unsupported(error) => {
            dir.rename(&displaced, dir, TEMP_NAME)?;
            remove_or_preserve(dir, name, exported_hashes)?;
            rename_no_replace(dir, TEMP_NAME, name)
        }
        exchanged => {
            exchanged?;
            clean_up_displaced(dir, name, exported_hashes)
        }
    }
}

/// Renames `from` to `name`, failing if `name` exists.
pub(super) fn rename_no_replace(dir: &Dir, from: &str, name: &str) -> io::Result<()> {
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

/// Whether the error means that the file system or a seccomp filter rejects a rename flag.
fn is_unsupported(error: Errno) -> bool {
    // `NOTSUP` differs from `OPNOTSUPP` on macOS.
    [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::PERM].contains(&error)
}

/// Deletes `name` if its hash is in `exported_hashes`, and renames it to `NAME.mine` otherwise.
pub(super) fn remove_or_preserve(dir: &Dir, name: &str, exported_hashes: &[String]) -> io::Result<()> {
    clean_up_displaced(dir, name, exported_hashes)?;
    match dir.rename(name, dir, displaced_name(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        taken => taken.and_then(|()| clean_up_displaced(dir, name, exported_hashes)),
    }
}

/// Deletes the file displaced from `name`, possibly by an interrupted export, if its hash is in `exported_hashes`.
/// Otherwise renames it to `NAME.mine`.
pub(super) fn clean_up_displaced(dir: &Dir, name: &str, exported_hashes: &[String]) -> io::Result<()> {
    let displaced = displaced_name(name);
    if dir.symlink_metadata(&displaced).is_err() {
        return Ok(());
    }
    if hash_at(dir, &displaced)?.is_some_and(|hash| exported_hashes.contains(&hash)) {
        return dir.remove_file(&displaced);
    }
    let numbered = (1_u32..).map(|number| format!("{name}{MINE}.{number}"));
    for mine in std::iter::once(format!("{name}{MINE}")).chain(numbered) {
        match rename_no_replace(dir, &displaced, &mine) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            named => return named.inspect(|()| warn!("[Export] kept the local version of {name} as {mine}")),
        }
    }
    Ok(())
}

/// Returns the hash of `name`, or `None` if it is not a regular file.
pub(super) fn hash_at(dir: &Dir, name: &str) -> io::Result<Option<String>> {
    let is_file = dir.symlink_metadata(name).is_ok_and(|found| found.is_file());
    is_file.then(|| hash_of(dir.open(name)?.into_std())).transpose()
}

/// Returns the file's BLAKE3 hash in hex.
pub(super) fn hash_of(file: impl io::Read) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file)?;
    Ok(hasher.finalize().to_string())
}

fn displaced_name(name: &str) -> String {
    format!("{DISPLACED_PREFIX}{name}")
}
