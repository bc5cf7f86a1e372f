//! Saves a downloaded file. All functions block.

use std::fs::{File, Permissions};
use std::io::{self, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use grapevine_base::os;
use grapevine_tree::{TreeError, attributes};
use rustix::fs::CWD;
use tempfile::{Builder, NamedTempFile};
use tokio_util::sync::CancellationToken;

use crate::publish::error::PublishError;
use crate::publish::pull::{TEMP_PREFIX, check_stop, parent};

/// Returns whether a rename cannot replace `path`: it is a device, a pipe or a file that is itself a mount point.
pub(super) fn is_fixed(path: &Path) -> bool {
    let is_mounted = || os::is_mount_point(path) == Ok(true);
    path.metadata().is_ok_and(|found| !found.is_dir() && (!found.is_file() || is_mounted()))
}

/// Writes into a destination that [`is_fixed`].
pub(super) fn overwrite(mut content: &File, destination: &Path) -> Result<(), PublishError> {
    let failed = TreeError::io("write", destination);
    let mut out = File::create(destination).map_err(&failed)?;
    content.rewind().and_then(|()| io::copy(&mut content, &mut out)).map_err(&failed)?;
    if out.metadata().is_ok_and(|found| found.is_file()) {
        out.sync_all().map_err(&failed)?;
    }
    Ok(())
}

/// Creates or atomically replaces `destination`. A symlink stays, and its target is replaced. Only its owner can read
/// a new file that `is_private`.
pub(super) fn replace(
    content: &File,
    destination: &Path,
    is_private: bool,
    stop: &CancellationToken,
) -> Result<(), PublishError> {
    let target = destination.canonicalize().unwrap_or_else(|_missing| destination.to_owned());
    let failed = TreeError::io("write", destination);
    let refused = |error| PublishError::Source(TreeError::io("replace", destination)(error));
    let replaced = match File::open(&target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        opened => Some(opened.map_err(refused)?),
    };
    // The slow part comes before the content has a name that a crash would leave behind.
    content.sync_all().map_err(&failed)?;
    let temp = name(content, &parent(&target), is_private || replaced.is_some()).map_err(&failed)?;
    if let Some(replaced) = replaced {
        let remedy = "pull as a user who may set it, or delete the file first";
        attributes::copy(&replaced, temp.as_file(), remedy).map_err(refused)?;
    }
    temp.as_file().sync_all().map_err(&failed)?;
    check_stop(stop, destination)?;
    temp.persist(&target).map_err(|error| failed(error.error))?;
    Ok(())
}

/// Gives the content a temporary name in `dir`. Unless it `is_private`, it has the permissions of any new file.
fn name(mut content: &File, dir: &Path, is_private: bool) -> io::Result<NamedTempFile> {
    let mode = Permissions::from_mode(if is_private { 0o600 } else { 0o666 });
    if is_private {
        // Some file systems have fixed modes.
        drop(content.set_permissions(mode.clone()));
    }
    let link = |path: &Path| {
        os::link(content, CWD, path)?;
        content.try_clone()
    };
    // Linking needs `/proc` and a file system with `O_TMPFILE`, which NFS lacks.
    Builder::new().prefix(TEMP_PREFIX).make_in(dir, link).or_else(|_unsupported| {
        let mut copy = Builder::new().prefix(TEMP_PREFIX).permissions(mode).tempfile_in(dir)?;
        content.rewind()?;
        io::copy(&mut content, copy.as_file_mut())?;
        Ok(copy)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    #[test]
    fn content_that_cannot_be_linked_is_copied() {
        let dir = tempfile::tempdir().unwrap();
        let mut deleted = NamedTempFile::new_in(&dir).unwrap().into_file();
        deleted.write_all(b"content").unwrap();
        replace(&deleted, &dir.path().join("saved"), false, &CancellationToken::new()).unwrap();
        assert_eq!(fs::read(dir.path().join("saved")).unwrap(), b"content");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
