//! A peer's blob directory. All operations block.
//!
//! - `CONTENT`: a complete blob, named by its hash and synced before it gets this name.
//! - `CONTENT.layers`: the same, for a blob that shares packs with earlier versions.
//! - `manifests/CONTENT`: the blob's manifest.
//! - `partial/MANIFEST`: a download in progress, unless that is in memory.
//! - `partial/MANIFEST.new`: a download that is being copied.
//! - `partial/MANIFEST.small`: a download in memory that is being committed.
//! - `partial/MANIFEST.former`: previous versions to retain. Each line has manifest hash, content hash and size.
//! - `partial/MANIFEST.layers`: a layered blob that is being committed.
//! - `partial/MANIFEST.layers-damaged`: a corrupt layered blob, whose intact chunks the download reuses.
//! - `partial/MANIFEST.placed`: the symlink that owns the download's placed files.
//! - `partial/MANIFEST.have`: synced chunks, as 32-bit (first, count) pairs. Verified once the blob is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::paths::free_name;
use grapevine_blob::damage::Inode;
use grapevine_blob::directory::{self, PARTIAL_DIR, remove};
use grapevine_blob::error::BlobError;
use grapevine_blob::listing::{Inspected, hashes_in, inspect};
use grapevine_blob::manifests;
use grapevine_blob::{Blob, sharing};
use grapevine_deploy::deploy::destination::Destination;
use parking_lot::Mutex;
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::content::sharing::{Match, Matches};
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::content::Run;

use crate::transfer::blob_file::BlobFile;
use crate::transfer::delta::{reuse_chunks, share_packs, with_inherited, zero_chunks};
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::placer::{Placement, Placer};
use crate::transfer::shared_blobs::SharedBlobs;
use crate::transfer::{kept_releases, placed_dir};

mod commit;

/// Extension of the file that lists the previous versions retained for a download.
const PREVIOUS_EXTENSION: &str = "former";
const LAYERED_EXTENSION: &str = "layers";
const NEW_EXTENSION: &str = "new";
const SMALL_EXTENSION: &str = "small";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CompleteBlob {
    pub(super) content: ContentHash,
    pub(super) size_bytes: u64,
}

/// The previous versions retained for each download in progress.
pub(super) type PreviousVersions = BTreeMap<ManifestHash, Vec<(ManifestHash, CompleteBlob)>>;

#[derive(Debug, Clone)]
pub(super) struct BlobDir {
    dir: Arc<Path>,
    pub(super) shared_blobs: SharedBlobs,
    /// The layered blobs, as of the last [`Self::find`] of each.
    pub(super) layered: Arc<Mutex<BTreeMap<ContentHash, Inspected>>>,
}

impl BlobDir {
    /// Registers `dir` so that other peers in this process can hard-link its blobs.
    pub(super) fn new(dir: PathBuf, shared_blobs: SharedBlobs) -> Self {
        shared_blobs.add(&dir);
        Self { dir: dir.into(), shared_blobs, layered: Arc::default() }
    }

    pub(super) fn dir(&self) -> Arc<Path> {
        Arc::clone(&self.dir)
    }

    /// Creates the directory and its `partial` subdirectory.
    pub(super) fn create(&self) -> io::Result<()> {
        fs::create_dir_all(self.dir.join(PARTIAL_DIR))
    }

    /// Returns the inode of a complete blob if its file exists and has the expected size.
    pub(super) fn find(&self, content: ContentHash, size_bytes: u64) -> Option<Inode> {
        let found = inspect(&self.dir, content, Some(size_bytes)).ok().filter(|found| found.size_bytes == size_bytes);
        let inode = found.as_ref().map(|found| found.inode);
        match found.filter(|found| !found.packs.is_empty()) {
            Some(found) => self.layered.lock().insert(content, found),
            None => self.layered.lock().remove(&content),
        };
        inode
    }

    /// Whether another peer in this process stores the blob on the same file system, or any is downloading it to a file.
    pub(super) fn is_local(&self, name: ManifestHash, content: ContentHash, size_bytes: u64) -> bool {
        self.shared_blobs.downloading(name).is_some()
            || self.shared_blobs.find(&self.dir, content, size_bytes).is_some()
    }

    /// Whether a blob is small, and has no file to share or to repair. The limits on active downloads and
    /// pending commits keep fewer than 750 in memory.
    pub(super) fn suits_memory(&self, manifest: &Manifest) -> bool {
        let name = manifest.name();
        let size_bytes = manifest.size_bytes();
        manifest.chunks() <= 1
            && size_bytes <= directory::MAX_SMALL_BYTES
            && !self.is_local(name, manifest.content(), size_bytes)
            && !self.partial_path(name).exists()
    }

    /// Opens a complete blob. Returns `None` if it or its manifest is missing or unreadable.
    pub(super) fn open(&self, name: ManifestHash, content: ContentHash, size_bytes: u64) -> Option<LocalBlob> {
        let blob = directory::open(&self.dir, content).ok().filter(|blob| blob.size_bytes() == size_bytes)?;
        let manifest = manifests::load_cached(&self.dir, name, content, size_bytes)?;
        Some(LocalBlob::complete(manifest, Arc::new(BlobFile::complete(blob))))
    }

    /// Whether the manifest needed to serve a complete blob is missing.
    pub(super) fn lacks_manifest(&self, name: ManifestHash, complete: CompleteBlob) -> bool {
        !manifests::is_cached(&self.dir, name, complete.content, complete.size_bytes)
    }

    /// Deletes the manifest of a stored blob unless it is `name`. Rebuilding it then checks the blob's own hash.
    pub(super) fn drop_other_manifest(&self, name: ManifestHash, complete: CompleteBlob) {
        if manifests::load_cached(&self.dir, name, complete.content, complete.size_bytes).is_none() {
            manifests::remove(&self.dir, complete.content);
        }
    }

    /// Rebuilds a manifest by reading the whole blob.
    ///
    /// # Errors
    /// Fails if the blob is unreadable or corrupt.
    pub(super) fn rebuild_manifest(&self, content: ContentHash) -> Result<(), BlobError> {
        manifests::create(&self.dir, content).map(drop)
    }

    /// Starts or resumes a download, reusing chunks from an earlier run, from the versions in `previous` and from the releases
    /// at `destination`. With `adopts_local_copy`, a complete copy in this process counts as downloaded.
    pub(super) fn prepare(
        &self,
        manifest: Manifest,
        previous: &[Arc<LocalBlob>],
        adopts_local_copy: bool,
        destination: Option<&Destination>,
        placement: Option<Placement>,
    ) -> io::Result<LocalBlob> {
        let (name, path) = (manifest.name(), self.partial_path(manifest.name()));
        // The directories may have been deleted.
        self.create()?;
        let resumed = load_checkpoint(&path, &manifest);
        let near = self.shared_blobs.find(&self.dir, manifest.content(), manifest.size_bytes());
        // A file under repair stays writable even if others link to it. It has every chunk, so it is written to only
        // after it has failed verification.
        let has_all = resumed.as_ref().is_some_and(|(_, chunks)| chunks.count() == manifest.chunks());
        let inode = |found: io::Result<fs::Metadata>| found.ok().as_ref().map(Inode::of);
        let damaged = directory::open_path(&directory::damaged_path(&self.dir, name)).ok();
        let suspect =
            damaged.as_ref().map_or_else(|| inode(path.metadata()).filter(|_| has_all), |it| inode(it.metadata()));
        let near = near.filter(|near| inode(near.metadata()) != suspect);
        let is_shared = has_all && !placed_dir::link_path(&self.dir, name).exists();
        let placement = if is_shared { None } else { placement };
        let open =
            |file, chunks| self.open_download(file, chunks, &manifest, previous, damaged.as_ref(), placement.as_ref());
        let blob_file = self.shared_blobs.get_or_create(name, || match (near, &resumed) {
            (Some(complete), _) => Ok(BlobFile::complete(complete)),
            (None, Some((file, chunks))) => open(file.try_clone()?, chunks.clone()),
            (None, None) => {
                // The space budget counts on the blocks of a file that cannot be resumed.
                remove(&path)?;
                remove(&path.with_extension("have"))?;
                remove(&placed_dir::link_path(&self.dir, name))?;
                open(BlobFile::create(&path, manifest.size_bytes())?, BitSet::default())
            }
        })?;
        let mut have = BitSet::default();
        match resumed {
            Some((_, chunks)) if blob_file.is_at(&path) => {
                blob_file.reset_verification();
                have = chunks;
            }
            Some((file, chunks)) => have = copy_chunks(&manifest, &chunks, &Blob::plain(file)?, &blob_file)?,
            None => {}
        }
        if let Some(damaged) = &damaged {
            // Verification finds the corrupt chunks among these.
            for chunk in 0..manifest.chunks() {
                if manifest.chunk(chunk).is_some_and(|it| blob_file.copy(chunk, &it, damaged, it.offset).is_ok()) {
                    have.insert(chunk);
                }
            }
        }
        // The download reads from the placed files until its commit.
        if damaged.as_ref().is_none_or(|damaged| damaged.placed().is_empty()) {
            remove(&directory::damaged_path(&self.dir, name))?;
        }
        if adopts_local_copy && blob_file.is_complete() {
            have = BitSet::below(manifest.chunks());
        }
        for chunk in zero_chunks(&manifest) {
            blob_file.keep_hole(chunk);
            have.insert(chunk);
        }
        let old = reuse_chunks(&manifest, previous, &blob_file, &mut have)?;
        if let Some(destination) = destination
            && !blob_file.is_complete()
        {
            kept_releases::refill(&manifest, destination, &blob_file, &mut have)?;
        }
        let linked = link_at(&blob_file, &path);
        let earlier: Vec<_> = previous.iter().filter_map(|it| it.on_disk()).chain(damaged).collect();
        let placement = if blob_file.is_complete() { None } else { placement };
        let on_disk = blob_file.blob();
        let placer = placement.and_then(|it| Placer::new(self.dir(), it, &on_disk, &earlier));
        let blob = LocalBlob::partial(manifest, blob_file, have, old).placing(placer);
        // Linking fails across mounts or if the file was deleted. Fall back to a private copy.
        if linked.is_ok() { Ok(blob) } else { self.salvage(&blob, &on_disk, &[]) }
    }

    /// Builds a download, whose sparse `file` has `chunks`, on a previous version or a `damaged` copy.
    fn open_download(
        &self,
        file: File,
        chunks: BitSet,
        manifest: &Manifest,
        previous: &[Arc<LocalBlob>],
        damaged: Option<&Blob>,
        placement: Option<&Placement>,
    ) -> io::Result<BlobFile> {
        let mut blob = share_packs(file, &chunks, manifest, previous, placement.is_some())?;
        let mut is_repair = damaged.is_some();
        let link = placed_dir::link_path(&self.dir, manifest.name());
        if let Some(placement) = placement {
            if let Some(damaged) = damaged {
                let mut whole = Matches::default();
                whole.push(Match { to: 0, from: 0, len: manifest.size_bytes() });
                sharing::borrow(&mut blob, damaged, &whole);
            }
            is_repair |= kept_releases::borrow(&mut blob, manifest, &placement.destination);
            placed_dir::resume(&link, &mut blob);
        } else {
            remove(&link)?;
        }
        Ok(with_inherited(blob, chunks, manifest).repairing(is_repair))
    }

    /// Copies a partial blob from `source` to a new, unshared file, omitting the chunks in `corrupt`.
    pub(super) fn salvage(&self, damaged: &LocalBlob, source: &Blob, corrupt: &[Run]) -> io::Result<LocalBlob> {
        let (manifest, path) = (damaged.manifest.clone(), self.partial_path(damaged.manifest.name()));
        let file = BlobFile::create(&path.with_extension(NEW_EXTENSION), manifest.size_bytes())?;
        let blob_file = BlobFile::partial(Blob::plain(file)?, BitSet::default());
        let is_corrupt = |chunk: u32| corrupt.iter().any(|run| (run.first..run.end()).contains(&chunk));
        let mut have = BitSet::default();
        for chunk in (0..manifest.chunks()).filter(|chunk| damaged.has(*chunk) && !is_corrupt(*chunk)) {
            if let Some(location) = manifest.chunk(chunk) {
                blob_file.copy(chunk, &location, source, location.offset)?;
                have.insert(chunk);
            }
        }
        link_at(&blob_file, &path)?;
        Ok(LocalBlob::partial(manifest, Arc::new(blob_file), have, None))
    }

    /// Turns a corrupt blob back into a download that has every chunk. Its verification then finds the corrupt ones.
    pub(super) fn reopen_as_partial(&self, name: ManifestHash, content: ContentHash) -> io::Result<()> {
        let path = self.partial_path(name);
        self.create()?;
        let complete = self.complete_path(content);
        if directory::is_layered(&complete) {
            return directory::submit_for_repair(&self.dir, content, name);
        }
        fs::rename(complete, &path)?;
        write_checkpoint(&path, &[Run { first: 0, count: u32::MAX }])
    }

    /// Syncs a partial blob and records which chunks it contains.
    ///
    /// The download may be committed or removed meanwhile. Both take its file away before they delete the checkpoint, so
    /// either they find the new checkpoint, or this finds that the file is gone.
    pub(super) fn checkpoint(&self, blob: &LocalBlob) -> io::Result<()> {
        let path = self.partial_path(blob.manifest.name());
        let Some(file) = blob.file() else { return Ok(()) };
        let runs = blob.own_runs();
        file.sync()?;

        write_checkpoint(&path, &runs)?;
        if file.is_at(&path) { Ok(()) } else { remove(&path.with_extension("have")) }
    }

    /// Renames a blob's files and returns the paths for the caller to delete. Deletion can be slow, and the blob may be
    /// downloaded again in the meantime.
    pub(super) fn stage_removal(&self, name: ManifestHash, content: Option<ContentHash>) -> io::Result<Vec<PathBuf>> {
        let partial = self.partial_path(name);
        // A running checkpoint relies on this order.
        let mut gone: Vec<_> = self.move_to_trash(&partial)?.into_iter().collect();
        remove(&partial.with_extension("have"))?;
        remove(&partial.with_extension(PREVIOUS_EXTENSION))?;
        gone.extend(self.move_to_trash(&partial.with_extension(NEW_EXTENSION))?);
        gone.extend(self.move_to_trash(&directory::damaged_path(&self.dir, name))?);
        gone.extend(self.move_to_trash(&placed_dir::link_path(&self.dir, name))?);
        if let Some(content) = content {
            self.layered.lock().remove(&content);
            manifests::remove(&self.dir, content);
            gone.extend(self.move_to_trash(&self.complete_path(content))?);
        }
        Ok(gone)
    }

    fn move_to_trash(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let mut name = OsString::from("gone-");
        name.push(path.file_name().unwrap_or_default());
        // Most paths are absent, and a failed rename costs more than a failed lookup.
        let moved = path.symlink_metadata().and_then(|_| {
            let trash = free_name(&self.dir.join(PARTIAL_DIR).join(name));
            fs::rename(path, &trash).map(|()| trash)
        });
        match moved {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            moved => Ok(moved.ok()),
        }
    }

    /// Deletes blobs and partial files that are not in `wanted`. Returns the number of blobs deleted and the previous
    /// versions retained for pending downloads.
    pub(super) fn remove_unreferenced(
        &self,
        wanted: &BTreeMap<ManifestHash, ContentHash>,
    ) -> io::Result<(u64, PreviousVersions)> {
        let mut contents: BTreeSet<ContentHash> = wanted.values().copied().collect();
        let mut previous_versions = PreviousVersions::new();
        for entry in fs::read_dir(self.dir.join(PARTIAL_DIR))? {
            let path = entry?.path();
            let name = path.file_stem().and_then(OsStr::to_str).and_then(|name| name.parse().ok());
            match name.filter(|name: &ManifestHash| wanted.contains_key(name)) {
                None => remove(&path)?,
                Some(name) if path.extension().is_some_and(|extension| extension == PREVIOUS_EXTENSION) => {
                    let mut previous = parse_previous(&fs::read_to_string(path)?);
                    previous.retain(|(_, complete)| self.find(complete.content, complete.size_bytes).is_some());
                    contents.extend(previous.iter().map(|(_, complete)| complete.content));
                    previous_versions.insert(name, previous);
                }
                // A crash interrupted the preparation of this file.
                Some(_)
                    if [NEW_EXTENSION, SMALL_EXTENSION, LAYERED_EXTENSION]
                        .iter()
                        .any(|it| path.extension() == Some(it.as_ref())) =>
                {
                    remove(&path)?;
                }
                Some(_) => {}
            }
        }
        directory::remove_unfinished(&self.dir);
        Ok((self.retain_blobs(&contents)?, previous_versions))
    }

    /// Deletes all other blobs, and every manifest without a blob. Returns the number of blobs deleted.
    fn retain_blobs(&self, wanted: &BTreeSet<ContentHash>) -> io::Result<u64> {
        let mut kept = BTreeSet::new();
        let mut removed = 0;
        for content in hashes_in(&self.dir).map_err(io::Error::other)? {
            let content = content.map_err(io::Error::other)?;
            if wanted.contains(&content) {
                kept.insert(content);
            } else {
                directory::remove_blob(&self.dir, content)?;
                removed += 1;
            }
        }

        // The directory is absent until a blob has several chunks.
        let cache = self.dir.join(manifests::MANIFESTS_DIR);
        for orphan in hashes_in(&cache).into_iter().flatten().flatten().filter(|content| !kept.contains(content)) {
            manifests::remove(&self.dir, orphan);
        }
        Ok(removed)
    }

    /// Records the previous versions to retain during a download. Not synced, since losing the list only deletes them
    /// sooner.
    pub(super) fn save_previous(
        &self,
        name: ManifestHash,
        previous: &[(ManifestHash, CompleteBlob)],
    ) -> io::Result<()> {
        let line = |(name, complete): &(ManifestHash, CompleteBlob)| {
            format!("{name} {} {}\n", complete.content, complete.size_bytes)
        };
        fs::write(
            self.partial_path(name).with_extension(PREVIOUS_EXTENSION),
            previous.iter().map(line).collect::<String>(),
        )
    }

    /// Returns the disk space that each partial file occupies. Only file systems without sparse files allocate the
    /// whole length at once.
    pub(super) fn partial_sizes(&self) -> BTreeMap<ManifestHash, u64> {
        let size = |entry: fs::DirEntry| {
            let name = entry.file_name().to_str()?.trim_end_matches(".new").parse().ok()?;
            let found = entry.metadata().ok()?;
            let placed_bytes = placed_dir::allocated_bytes(&placed_dir::link_path(&self.dir, name));
            Some((name, found.blocks().saturating_mul(512).min(found.len()) + placed_bytes))
        };
        fs::read_dir(self.dir.join(PARTIAL_DIR)).into_iter().flatten().map_while(Result::ok).filter_map(size).collect()
    }

    pub(super) fn complete_path(&self, content: ContentHash) -> PathBuf {
        directory::path(&self.dir, content)
    }

    pub(super) fn partial_path(&self, name: ManifestHash) -> PathBuf {
        directory::partial_path(&self.dir, name)
    }
}

/// Returns those of `chunks` that the blob has.
fn copy_chunks(manifest: &Manifest, chunks: &BitSet, source: &Blob, target: &BlobFile) -> io::Result<BitSet> {
    let mut copied = BitSet::default();
    for chunk in chunks.runs().flat_map(|run| run.first..run.end()) {
        if let Some(location) = manifest.chunk(chunk) {
            target.copy(chunk, &location, source, location.offset)?;
            copied.insert(chunk);
        }
    }
    Ok(copied)
}

/// Parses the list written by [`BlobDir::save_previous`], skipping malformed lines.
fn parse_previous(text: &str) -> Vec<(ManifestHash, CompleteBlob)> {
    let line = |line: &str| {
        let mut fields = line.split(' ');
        let (name, content) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some((name, CompleteBlob { content, size_bytes: fields.next()?.parse().ok()? }))
    };
    text.lines().filter_map(line).collect()
}

/// Atomically writes the checkpoint of the partial blob at `path`.
fn write_checkpoint(path: &Path, runs: &[Run]) -> io::Result<()> {
    let bytes: Vec<u8> = runs.iter().flat_map(|run| [run.first, run.count]).flat_map(u32::to_be_bytes).collect();
    fs::write(path.with_extension("noted"), bytes)?;
    fs::rename(path.with_extension("noted"), path.with_extension("have"))
}

/// Opens a partial blob from an earlier run and returns it with its checkpointed chunks.
fn load_checkpoint(path: &Path, manifest: &Manifest) -> Option<(File, BitSet)> {
    let checkpoint = fs::read(path.with_extension("have")).ok()?;
    let file = OpenOptions::new().read(true).write(true).open(path).ok()?;
    if file.metadata().ok()?.len() != manifest.size_bytes() {
        return None;
    }
    let mut chunks = BitSet::default();
    for [a, b, c, d, e, f, g, h] in checkpoint.as_chunks::<8>().0 {
        let (first, count) = (u32::from_be_bytes([*a, *b, *c, *d]), u32::from_be_bytes([*e, *f, *g, *h]));
        chunks.insert_run(Run { first, count: count.min(manifest.chunks().saturating_sub(first)) });
    }
    chunks.truncate(manifest.chunks());
    Some((file, chunks))
}

/// Makes `path` a hard link to the blob file, replacing any other file there.
fn link_at(blob_file: &BlobFile, path: &Path) -> io::Result<()> {
    let new = path.with_extension(NEW_EXTENSION);
    if !blob_file.is_at(path) {
        remove(path)?;
        match blob_file.link(path) {
            // Some file systems do not support hard links.
            Err(_) if blob_file.is_at(&new) => return fs::rename(&new, path),
            linked => linked?,
        }
    }
    remove(&new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_that_outlasts_its_download_leaves_nothing() {
        for is_committed in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let content = ContentHash(*blake3::hash(b"content").as_bytes());
            fs::write(directory::plain_path(root.path(), content), b"content").unwrap();
            let manifest = manifests::create(root.path(), content).unwrap();
            let name = manifest.name();

            let dir = BlobDir::new(root.path().join("peer"), SharedBlobs::default());
            let blob = Arc::new(dir.prepare(manifest, &[], false, None, None).unwrap());
            dir.checkpoint(&blob).unwrap();
            assert!(dir.partial_path(name).with_extension("have").exists());

            let mut trash = Vec::new();
            if is_committed {
                dir.commit(std::slice::from_ref(&blob)).pop().unwrap().unwrap();
            } else {
                trash = dir.stage_removal(name, None).unwrap();
            }
            dir.checkpoint(&blob).unwrap();

            for path in trash {
                remove(&path).unwrap();
            }
            assert_eq!(fs::read_dir(dir.dir().join(PARTIAL_DIR)).unwrap().count(), 0, "committed: {is_committed}");
        }
    }
}
