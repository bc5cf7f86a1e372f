//! Creates many exports with two syncs in total. Each is an unnamed file until its content is durable.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use cap_std::fs::Dir;
use grapevine_base::os;
use grapevine_tree::bulk_sync;
use rustix::fs::{Mode, fstat};

use crate::export::atomic_replace::{self, TEMP_NAME};
use crate::export::directory::{ExportDir, copy_verified, fingerprint, link_as_temp};
use crate::export::state::FileCopy;
use crate::stored_blob;

impl ExportDir {
    /// Whether [`Self::create_all`] can make files durable here.
    pub(in crate::export) fn supports_bulk(&self) -> bool {
        self.root.dir.open(".").is_ok_and(|root| bulk_sync::is_supported(&root.into_std()))
    }

    /// Writes `copies` durably and returns their fingerprints. Each comes with its size. After an error, any of them may
    /// exist.
    pub(in crate::export) fn create_all(
        &self,
        copies: &[(FileCopy, u64)],
        blobs: &[Arc<Path>],
    ) -> io::Result<Vec<String>> {
        let mut dirs = BTreeMap::new();
        let mut staged = Vec::new();
        for run in copies.chunk_by(|(one, _), (next, _)| one.path.owner == next.path.owner) {
            let Some(owner) = run.first().map(|(copy, _)| &copy.path.owner) else { continue };
            let dir = match dirs.entry(owner) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Arc::new(self.make_dir(owner)?)),
            };

            let linked = run.iter().map(|(copy, _)| self.linkable_blob(dir, &copy.content, blobs));
            let linked: Vec<_> = linked.collect::<io::Result<_>>()?;
            let unlinked = run.iter().zip(&linked).filter(|(_, linked)| linked.is_none());
            let _space = self.reserve(owner, unlinked.map(|((_, size_bytes), _)| size_bytes).sum())?;

            for ((copy, _), linked) in run.iter().zip(linked) {
                let file = linked.map_or_else(|| unnamed_copy(dir, copy, blobs), Ok)?;
                staged.push((Arc::clone(dir), file, &copy.path.name));
            }
        }

        sync_all(dirs.values())?;
        let fingerprints =
            staged.iter().map(|(dir, file, name)| publish(dir, file, name)).collect::<io::Result<_>>()?;
        sync_all(dirs.values()).map(|()| fingerprints)
    }
}

fn unnamed_copy(dir: &Dir, copy: &FileCopy, blobs: &[Arc<Path>]) -> io::Result<File> {
    let blob = stored_blob::open_any(blobs, &copy.content)?;
    let file = os::create_unnamed(dir, Path::new("."), Mode::from_raw_mode(0o666))?;
    copy_verified(&blob, &file, &copy.content, blobs).map(|()| file)
}

/// Names `file` through a rename, as a single export does, so that watchers see the same events.
fn publish(dir: &Dir, file: &File, name: &str) -> io::Result<String> {
    link_as_temp(file, dir)?;
    let staged = fingerprint(&dir.symlink_metadata(TEMP_NAME)?);
    atomic_replace::rename_no_replace(dir, TEMP_NAME, name).map(|()| staged)
}

/// An owner's directory can be a mount point, so each file system is checked and synced.
fn sync_all<'a>(dirs: impl Iterator<Item = &'a Arc<Dir>>) -> io::Result<()> {
    let mut file_systems = BTreeMap::new();
    for dir in dirs {
        let dir = dir.open(".")?.into_std();
        file_systems.insert(fstat(&dir)?.st_dev, dir);
    }
    if !file_systems.values().all(bulk_sync::is_supported) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    file_systems.values().try_for_each(bulk_sync::sync_file_system)
}
