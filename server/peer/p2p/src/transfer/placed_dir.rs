//! The directory of a download's placed files, which the symlink `partial/MANIFEST.placed` owns. All functions block.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_blob::placed::{self, LINK_NAME, Placed};
use grapevine_blob::{Blob, directory};
use shared::content::manifest::Manifest;
use shared::ids::ManifestHash;
use shared::wire::layout::Extent;

pub(super) fn link_path(contents: &Path, name: ManifestHash) -> PathBuf {
    directory::partial_path(contents, name).with_extension(LINK_NAME)
}

/// Creates the directory in `root`. Only this peer's user can enter it, whatever the modes of its files.
pub(super) fn create(contents: &Path, root: &Path, manifest: &Manifest) -> io::Result<Arc<Path>> {
    match DirBuilder::new().mode(0o700).create(root) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => remove_orphans(contents, root),
        created => created.and_then(|()| sync(root.parent().unwrap_or(root)))?,
    }
    let dir = root.join(format!("{}-{}-{:08x}", manifest.name(), manifest.content(), getrandom::u32()?));
    let link = link_path(contents, manifest.name());
    // First, so that another download never takes the directory for an orphan.
    symlink(&dir, &link)?;
    let created = DirBuilder::new().mode(0o700).create(&dir).and_then(|()| sync(root));
    created.inspect_err(|_| drop(directory::remove(&link))).map(|()| dir.into())
}

pub(super) fn sync(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        // Some file systems cannot sync directories.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

/// Deletes the directories that have lost their symlink, for example with the whole data directory.
fn remove_orphans(contents: &Path, root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let is_owner = |link: &PathBuf| placed::owned_dir(link).is_some_and(|dir| dir.file_name() == Some(&name));
        if name.to_str().and_then(|name| owners(contents, name)).is_some_and(|links| !links.iter().any(is_owner)) {
            placed::remove_dir(&entry.path());
        }
    }
}

/// Returns where the symlink to the directory `name` can be, in the order in which it moves.
fn owners(contents: &Path, name: &str) -> Option<[PathBuf; 4]> {
    let mut parts = name.split('-');
    let manifest = parts.next()?.parse().ok()?;
    let content = parts.next()?.parse().ok()?;
    Some([
        link_path(contents, manifest),
        directory::partial_path(contents, manifest).with_extension("layers").join(LINK_NAME),
        directory::layered_path(contents, content).join(LINK_NAME),
        directory::damaged_path(contents, manifest).join(LINK_NAME),
    ])
}

/// Adds the files that an earlier run has created to `blob`, and deletes its links to others.
pub(super) fn resume(link: &Path, blob: &mut Blob) {
    let Some(dir) = placed::owned_dir(link) else { return };
    if !dir.is_dir() {
        // The verification finds the chunks that are lost.
        return drop(directory::remove(link));
    }
    for name in placed::names_in(&dir) {
        let fits = |(start, placed): &(u64, Placed)| {
            let len = placed.record().size_bytes;
            len >= placed::MIN_BYTES && start.saturating_add(len) <= blob.size_bytes()
        };
        if let Some((start, placed)) = Placed::resume(&dir, &name).filter(fits) {
            let len = placed.record().size_bytes;
            let pack = blob.add_placed(Arc::new(placed));
            blob.remap(Extent { start, len, pack, offset: 0 });
        } else {
            // If it stays, creating that file fails and reports why.
            drop(fs::remove_file(dir.join(name)));
        }
    }
}

/// Returns the disk space of the files that the download at `link` has created.
pub(super) fn allocated_bytes(link: &Path) -> u64 {
    let Some(dir) = placed::owned_dir(link) else { return 0 };
    let files = placed::names_in(&dir).filter_map(|name| dir.join(name).symlink_metadata().ok());
    files.filter(|found| found.nlink() == 1).map(|found| found.blocks().saturating_mul(512).min(found.len())).sum()
}
