//! Lets the shared data follow a deployment to another path. Blocking.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::Path;

use tracing::info;

use crate::deploy::shared_paths::entries::exchange;

/// Moves the shared directory `former` to `own`, and leaves a symlink for the workers that still use it. Data on another
/// file system stays there, and `own` becomes the symlink. May be repeated, and undone by the opposite call.
pub(in crate::deploy) fn inherit(former: &Path, own: &Path) -> io::Result<()> {
    let Ok(data) = former.canonicalize() else { return Ok(()) };
    let is_same = own.canonicalize().is_ok_and(|found| found == data);
    if is_same && (former.is_symlink() || !own.is_symlink()) {
        return Ok(());
    }
    if own.is_symlink() && (is_same || !own.exists()) {
        fs::remove_file(own)?;
    } else if own.exists() && fs::remove_dir(own).is_err() {
        let [former, own] = [former, own].map(Path::display);
        return Err(io::Error::other(format!("both {former} and {own} have shared data; merge them, and delete one")));
    }
    let (Some(parent), Some(name)) = (former.parent(), former.file_name()) else { return Ok(()) };
    if former.is_symlink() {
        return symlink(data, own);
    }
    match exchange(&File::open(parent)?, name, own, own) {
        Err(error) if matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::ResourceBusy) => symlink(data, own),
        moved => {
            moved.inspect(|()| info!("[Deploy] moved the shared data in {} to {}", former.display(), own.display()))
        }
    }
}
