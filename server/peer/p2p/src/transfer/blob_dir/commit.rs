//! Makes a batch of complete downloads durable, and gives them their final names.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use grapevine_blob::directory::{self, remove};
use grapevine_blob::{manifests, placed, sharing};
use grapevine_tree::bulk_sync;
use shared::content::manifest::Manifest;
use shared::content::scanner::Scanned;
use tempfile::{NamedTempFile, TempPath};

use crate::transfer::blob_dir::{BlobDir, LAYERED_EXTENSION, PREVIOUS_EXTENSION, SMALL_EXTENSION};
use crate::transfer::blob_file::BlobFile;
use crate::transfer::local_blob::{Data, LocalBlob};
use crate::transfer::placed_dir;

/// Batch size from which one `syncfs` is assumed to be cheaper than syncing each file.
const SYNCFS_THRESHOLD: usize = 8;

/// A download whose data is in a file, but not yet durable.
enum Unsynced<'a> {
    Downloaded(&'a BlobFile),
    FromMemory(NamedTempFile),
}

impl BlobDir {
    /// Returns a result for each of `contents`.
    pub(in crate::transfer) fn commit(&self, contents: &[Arc<LocalBlob>]) -> Vec<io::Result<()>> {
        // Opened before the writes, so that `syncfs` reports their errors.
        let dir = File::open(&*self.dir).or_else(|_missing| self.create().and_then(|()| File::open(&*self.dir)));
        let unsynced: Vec<_> = contents.iter().map(|blob| self.write_out(blob)).collect();

        // Without a successful `syncfs`, each file is synced separately.
        let are_synced = dir.as_ref().is_ok_and(|dir| {
            contents.len() >= SYNCFS_THRESHOLD
                && bulk_sync::is_supported(dir)
                && bulk_sync::sync_file_system(dir).is_ok()
        });
        let results = contents.iter().zip(unsynced).map(|(blob, unsynced)| match unsynced? {
            Unsynced::Downloaded(file) => self.commit_download(&blob.manifest, file, are_synced),
            Unsynced::FromMemory(file) => self.commit_written(&blob.manifest, file, are_synced),
        });
        let results: Vec<_> = results.collect();

        match dir.and_then(|dir| dir.sync_all()) {
            Ok(()) => results,
            Err(error) => results.iter().map(|_| Err(error.kind().into())).collect(),
        }
    }

    fn write_out<'a>(&self, blob: &'a LocalBlob) -> io::Result<Unsynced<'a>> {
        let bytes = match &blob.data {
            Data::File(file) => return Ok(Unsynced::Downloaded(file)),
            Data::Memory(chunk) => chunk.get().map_or(&[][..], Vec::as_slice),
        };

        let path = self.partial_path(blob.manifest.name()).with_extension(SMALL_EXTENSION);
        // The directories may have been deleted.
        let file = File::create(&path).or_else(|_missing| self.create().and_then(|()| File::create(&path)))?;
        let file = NamedTempFile::from_parts(file, TempPath::try_from_path(path)?);
        file.as_file().write_all(bytes).map(|()| Unsynced::FromMemory(file))
    }

    fn commit_written(&self, manifest: &Manifest, mut file: NamedTempFile, is_synced: bool) -> io::Result<()> {
        if !is_synced {
            file.as_file().sync_data()?;
        }

        self.save_manifest(manifest)?;
        directory::install(file.path(), &self.dir, manifest.content(), manifest.size_bytes())?;
        file.disable_cleanup(true);
        remove(&self.partial_path(manifest.name()).with_extension(PREVIOUS_EXTENSION))
    }

    fn commit_download(&self, manifest: &Manifest, file: &BlobFile, is_synced: bool) -> io::Result<()> {
        // Placed files may be on another file system.
        if is_synced && !file.has_placed_files() {
            file.check_usable()?;
        } else {
            file.sync()?;
        }

        let name = manifest.name();
        let path = self.partial_path(name);
        self.save_manifest(manifest)?;
        // A file that reverts to this blob during the commit starts a new download at the same path.
        if path.exists() && !file.is_at(&path) {
            return Err(io::Error::other("the download was restarted"));
        }

        let layers = path.with_extension(LAYERED_EXTENSION);
        let is_layered = file.blob().as_plain().is_none() && link_layers(file, &layers)?;
        let link = placed_dir::link_path(&self.dir, name);
        if is_layered && file.has_placed_files() {
            fs::rename(&link, layers.join(placed::LINK_NAME)).inspect_err(|error| file.note_failure(error))?;
            File::open(&layers)?.sync_all()?;
        }
        directory::install(
            if is_layered { &layers } else { &path },
            &self.dir,
            manifest.content(),
            manifest.size_bytes(),
        )?;
        if is_layered {
            remove(&layers)?;
            self.find(manifest.content(), manifest.size_bytes());
        }

        remove(&path)?;
        remove(&link)?;
        remove(&directory::damaged_path(&self.dir, name))?;
        remove(&path.with_extension(PREVIOUS_EXTENSION))?;
        remove(&path.with_extension("have"))
    }

    fn save_manifest(&self, manifest: &Manifest) -> io::Result<()> {
        let scanned = Scanned { name: manifest.name(), bytes: manifest.to_bytes().unwrap_or_default() };
        manifests::save(&self.dir, manifest.content(), manifest.size_bytes(), &scanned)
    }
}

/// Creates the directory of a layered blob at `path`. If a pack cannot be linked, because it was deleted or the file
/// system has no hard links, completes the blob's own file instead and returns `false`.
fn link_layers(file: &BlobFile, path: &Path) -> io::Result<bool> {
    remove(path)?;
    fs::create_dir(path)?;
    let Err(error) = directory::link_layers(&file.blob(), path) else { return Ok(true) };
    remove(path)?;
    if file.is_complete() {
        return Err(error);
    }
    sharing::flatten(&file.blob())?;
    file.blob().own_file().sync_data().map(|()| false)
}

#[cfg(test)]
mod tests {
    use shared::content::scanner::Scanner;
    use shared::ids::ContentHash;

    use super::*;
    use crate::transfer::shared_blobs::SharedBlobs;

    fn downloaded(content: &[u8]) -> Arc<LocalBlob> {
        let mut scanner = Scanner::default();
        scanner.push(content).unwrap();
        let scan = scanner.finish(ContentHash(*blake3::hash(content).as_bytes())).unwrap();
        let blob = LocalBlob::in_memory(Manifest::from_bytes(scan.name, &scan.bytes).unwrap());
        if let Some(location) = blob.manifest.chunk(0) {
            blob.write(0, &location, content).unwrap();
        }
        Arc::new(blob)
    }

    #[test]
    fn blobs_in_memory_are_committed_also_into_a_deleted_directory() {
        for count in [1, 2 * SYNCFS_THRESHOLD] {
            let root = tempfile::tempdir().unwrap();
            let dir = BlobDir::new(root.path().join("contents"), SharedBlobs::default());
            let contents: Vec<_> = (0..count).map(|len| vec![7; len]).collect();
            let blobs: Vec<_> = contents.iter().map(|content| downloaded(content)).collect();
            assert!(blobs.iter().all(|blob| dir.suits_memory(&blob.manifest)));

            assert!(dir.commit(&blobs).iter().all(Result::is_ok));
            for (blob, content) in blobs.iter().zip(&contents) {
                assert_eq!(&fs::read(dir.complete_path(blob.manifest.content())).unwrap(), content);
            }
            assert_eq!(fs::read_dir(dir.dir().join(directory::PARTIAL_DIR)).unwrap().count(), 0);
        }
    }

    #[test]
    fn blob_that_has_a_file_to_share_or_to_repair_stays_out_of_memory() {
        let root = tempfile::tempdir().unwrap();
        let shared = SharedBlobs::default();
        let [one, other] = ["one", "other"].map(|name| BlobDir::new(root.path().join(name), shared.clone()));
        let blob = downloaded(b"content");
        other.create().unwrap();
        one.commit(std::slice::from_ref(&blob)).pop().unwrap().unwrap();
        assert!(!other.suits_memory(&blob.manifest));

        one.reopen_as_partial(blob.manifest.name(), blob.manifest.content()).unwrap();
        assert!(!one.suits_memory(&blob.manifest) && other.suits_memory(&blob.manifest));
    }
}
