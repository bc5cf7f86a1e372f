//! A peer's blob directory. All operations block.
//!
//! - `CONTENT`: a complete blob, named by its hash and synced before it gets this name.
//! - `manifests/CONTENT`: the blob's manifest.
//! - `partial/MANIFEST`: a download in progress.
//! - `partial/MANIFEST.former`: previous versions to retain. Each line has manifest hash, content hash and size.
//! - `partial/MANIFEST.have`: synced chunks, as 32-bit (first, count) pairs. Verified once the blob is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{statvfs, syncfs};
use shared::content::bits::Bits;
use shared::content::manifest::Manifest;
use shared::content::scanner::Scanned;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::content::Run;

use crate::contents::error::ContentsError;
use crate::contents::fault::Inode;
use crate::contents::{free_name, hashes_in, manifests, open_file};
use crate::transfer::alike::take_alike;
use crate::transfer::body::Body;
use crate::transfer::depot::Depot;
use crate::transfer::holding::Holding;

/// Subdirectory for downloads in progress.
const PARTIAL: &str = "partial";
/// Extension of the file that lists the previous versions retained for a download.
const FORMER: &str = "former";
/// Upper bound of the default amount of disk space left free.
const KEPT_FREE_BYTES: u64 = 1 << 30;
/// Batch size from which one `syncfs` is assumed to be cheaper than syncing each file.
const SYNC_ALL: usize = 8;

/// The hash and size of a complete blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Whole {
    pub(super) content: ContentHash,
    pub(super) size_bytes: u64,
}

/// The previous versions retained for each download in progress.
pub(super) type Formers = BTreeMap<ManifestHash, Vec<(ManifestHash, Whole)>>;

/// A peer's blob directory.
#[derive(Debug, Clone)]
pub(super) struct Shelf {
    dir: Arc<Path>,
    depot: Depot,
}

impl Shelf {
    /// Registers `dir` so that other peers in this process can hard-link its blobs.
    pub(super) fn new(dir: PathBuf, depot: Depot) -> Self {
        depot.add(&dir);
        Self { dir: dir.into(), depot }
    }

    pub(super) fn dir(&self) -> Arc<Path> {
        Arc::clone(&self.dir)
    }

    /// Creates the directory and its `partial` subdirectory.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn make(&self) -> io::Result<()> {
        fs::create_dir_all(self.dir.join(PARTIAL))
    }

    /// Returns the inode of a complete blob if its file exists and has the expected size.
    pub(super) fn find(&self, content: ContentHash, size_bytes: u64) -> Option<Inode> {
        let found = self.whole(content).symlink_metadata().ok()?;
        (found.is_file() && found.len() == size_bytes).then(|| Inode::of(&found))
    }

    /// Whether any peer in this process stores or is downloading the blob.
    pub(super) fn is_near(&self, name: ManifestHash, content: ContentHash, size_bytes: u64) -> bool {
        self.depot.coming(name).is_some() || self.depot.find(content, size_bytes).is_some()
    }

    /// Opens a complete blob. Returns `None` if it or its manifest is missing or unreadable.
    pub(super) fn open(&self, name: ManifestHash, content: ContentHash, size_bytes: u64) -> Option<Holding> {
        let (file, found) = open_file(&self.whole(content)).ok()?;
        if found.len() != size_bytes {
            return None;
        }
        let manifest = manifests::kept(&self.dir, name, content, size_bytes)?;
        Some(Holding::whole(manifest, Arc::new(Body::whole(file))))
    }

    /// Whether the manifest needed to serve a complete blob is missing.
    pub(super) fn lacks_manifest(&self, name: ManifestHash, whole: Whole) -> bool {
        !manifests::is_kept(&self.dir, name, whole.content, whole.size_bytes)
    }

    /// Rebuilds a manifest by reading the whole blob.
    ///
    /// # Errors
    /// Fails if the blob is unreadable or corrupt.
    pub(super) fn make_manifest(&self, content: ContentHash) -> Result<(), ContentsError> {
        manifests::make(&self.dir, content).map(drop)
    }

    /// Starts or resumes a download, reusing chunks from an earlier run and from the versions in `former`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn begin(&self, manifest: Manifest, former: &[Arc<Holding>]) -> io::Result<Holding> {
        let (name, path) = (manifest.name(), self.partial(manifest.name()));
        // The directories may have been deleted.
        self.make()?;
        let left = left_of(&path, &manifest);
        let near = self.depot.find(manifest.content(), manifest.size_bytes());
        let body = self.depot.share(name, || match (near, &left) {
            (Some(whole), _) => File::open(whole).map(Body::whole),
            (None, Some((file, chunks))) => Ok(Body::part(file.try_clone()?, chunks.clone())),
            (None, None) => Body::make(&path.with_extension("new"), manifest.size_bytes()),
        })?;
        let mut have = Bits::default();
        if let Some((file, chunks)) = left {
            for chunk in chunks.runs().flat_map(|run| run.first..run.end()) {
                if let Some(place) = manifest.chunk(chunk) {
                    body.copy(chunk, &place, &file, place.offset)?;
                    have.insert(chunk);
                }
            }
        }
        let near = take_alike(&manifest, former, &body, &mut have)?;
        let is_named = name_it(&body, &path);
        let holding = Holding::part(manifest, body, have, near);
        // Linking fails across mounts or if the file was deleted. Fall back to a private copy.
        if is_named.is_ok() { Ok(holding) } else { self.mend(&holding, &[]) }
    }

    /// Copies a partial blob to a new, unshared file, omitting the chunks in `wrong`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn mend(&self, damaged: &Holding, wrong: &[Run]) -> io::Result<Holding> {
        let (manifest, path) = (damaged.manifest.clone(), self.partial(damaged.manifest.name()));
        let body = Body::make(&path.with_extension("new"), manifest.size_bytes())?;
        let is_wrong = |chunk: u32| wrong.iter().any(|run| (run.first..run.end()).contains(&chunk));
        let mut have = Bits::default();
        for chunk in (0..manifest.chunks()).filter(|chunk| damaged.has(*chunk) && !is_wrong(*chunk)) {
            if let Some(place) = manifest.chunk(chunk) {
                body.copy(chunk, &place, damaged.body.file(), place.offset)?;
                have.insert(chunk);
            }
        }
        name_it(&body, &path)?;
        Ok(Holding::part(manifest, Arc::new(body), have, BTreeMap::new()))
    }

    /// Syncs complete blobs and renames them to their final names. Returns a result for each.
    pub(super) fn keep(&self, contents: &[Arc<Holding>]) -> Vec<io::Result<()>> {
        let dir = File::open(&*self.dir);
        // Without a successful `syncfs`, each file is synced separately.
        let all = dir.as_ref().is_ok_and(|dir| contents.len() >= SYNC_ALL && syncfs(dir).is_ok());
        let kept = contents.iter().map(|holding| {
            if all { holding.body.is_sound() } else { holding.body.sync() }.and_then(|()| self.put(holding))
        });
        let kept: Vec<_> = kept.collect();
        match dir.and_then(|dir| dir.sync_all()) {
            Ok(()) => kept,
            Err(error) => kept.iter().map(|_| Err(error.kind().into())).collect(),
        }
    }

    fn put(&self, holding: &Holding) -> io::Result<()> {
        let (manifest, path) = (&holding.manifest, self.partial(holding.manifest.name()));
        let (name, bytes) = (manifest.name(), manifest.to_bytes().unwrap_or_default());
        manifests::keep(&self.dir, manifest.content(), manifest.size_bytes(), &Scanned { name, bytes })?;
        fs::rename(&path, self.whole(manifest.content()))?;
        // `rename` does nothing if both paths link to the same file.
        remove(&path)?;
        remove(&path.with_extension(FORMER))?;
        remove(&path.with_extension("have"))
    }

    /// Turns a complete blob back into a partial download that lacks only the corrupt `chunk`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn take_back(&self, damaged: &Holding, chunk: u32) -> io::Result<()> {
        let (manifest, path) = (&damaged.manifest, self.partial(damaged.manifest.name()));
        fs::rename(self.whole(manifest.content()), &path)?;
        let behind = chunk.saturating_add(1);
        let runs =
            [Run { first: 0, count: chunk }, Run { first: behind, count: manifest.chunks().saturating_sub(behind) }];
        write_runs(&path, &runs)
    }

    /// Syncs a partial blob and records which chunks it contains.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn note(&self, holding: &Holding) -> io::Result<()> {
        let runs = holding.runs();
        holding.body.sync()?;
        write_runs(&self.partial(holding.manifest.name()), &runs)
    }

    /// Renames a blob's files and returns the paths for the caller to delete. Deletion can be slow, and the blob may be
    /// downloaded again in the meantime.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn take_out(&self, name: ManifestHash, content: Option<ContentHash>) -> io::Result<Vec<PathBuf>> {
        let partial = self.partial(name);
        remove(&partial.with_extension("have"))?;
        remove(&partial.with_extension(FORMER))?;
        let mut gone: Vec<_> = self.move_away(&partial)?.into_iter().collect();
        if let Some(content) = content {
            manifests::forget(&self.dir, content);
            gone.extend(self.move_away(&self.whole(content))?);
        }
        Ok(gone)
    }

    fn move_away(&self, place: &Path) -> io::Result<Option<PathBuf>> {
        let mut name = OsString::from("gone-");
        name.push(place.file_name().unwrap_or_default());
        let aside = free_name(&self.dir.join(PARTIAL).join(name));
        match fs::rename(place, &aside) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Err(_) => Ok(None),
            Ok(()) => Ok(Some(aside)),
        }
    }

    /// Deletes blobs and partial files that are not in `wanted`. Returns the number of blobs deleted and the previous
    /// versions retained for pending downloads.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn tidy(&self, wanted: &BTreeMap<ManifestHash, ContentHash>) -> io::Result<(u64, Formers)> {
        let mut contents: BTreeSet<ContentHash> = wanted.values().copied().collect();
        let mut formers = Formers::new();
        for entry in fs::read_dir(self.dir.join(PARTIAL))? {
            let path = entry?.path();
            let name = path.file_stem().and_then(OsStr::to_str).and_then(|name| name.parse().ok());
            match name.filter(|name: &ManifestHash| wanted.contains_key(name)) {
                None => remove(&path)?,
                Some(name) if path.extension().is_some_and(|extension| extension == FORMER) => {
                    let mut former = read_former(&fs::read_to_string(path)?);
                    former.retain(|(_, whole)| self.find(whole.content, whole.size_bytes).is_some());
                    contents.extend(former.iter().map(|(_, whole)| whole.content));
                    formers.insert(name, former);
                }
                Some(_) => {}
            }
        }
        let mut removed = 0;
        for content in hashes_in(&self.dir).map_err(io::Error::other)? {
            let content = content.map_err(io::Error::other)?;
            if !contents.contains(&content) {
                manifests::forget(&self.dir, content);
                remove(&self.whole(content))?;
                removed += 1;
            }
        }
        Ok((removed, formers))
    }

    /// Records the previous versions to retain during a download. Not synced, since losing the list only deletes them
    /// sooner.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(super) fn note_former(&self, name: ManifestHash, former: &[(ManifestHash, Whole)]) -> io::Result<()> {
        let line = |(name, whole): &(ManifestHash, Whole)| format!("{name} {} {}\n", whole.content, whole.size_bytes);
        fs::write(self.partial(name).with_extension(FORMER), former.iter().map(line).collect::<String>())
    }

    /// Returns the free disk space minus a reserve, which defaults to 1% of the disk and at most 1 GiB.
    ///
    /// # Errors
    /// Fails if `statvfs` fails.
    pub(super) fn room_bytes(&self, kept: Option<u64>) -> io::Result<u64> {
        let disk = statvfs(&*self.dir)?;
        if disk.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        let usual = (disk.f_blocks.saturating_mul(disk.f_frsize) / 100).min(KEPT_FREE_BYTES);
        let kept = kept.unwrap_or(usual);
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(kept))
    }

    fn whole(&self, content: ContentHash) -> PathBuf {
        self.dir.join(content.to_string())
    }

    fn partial(&self, name: ManifestHash) -> PathBuf {
        self.dir.join(PARTIAL).join(name.to_string())
    }
}

/// Parses the list written by [`Shelf::note_former`], skipping malformed lines.
fn read_former(text: &str) -> Vec<(ManifestHash, Whole)> {
    let line = |line: &str| {
        let mut words = line.split(' ');
        let (name, content) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some((name, Whole { content, size_bytes: words.next()?.parse().ok()? }))
    };
    text.lines().filter_map(line).collect()
}

/// Atomically writes the checkpoint of the partial blob at `path`.
fn write_runs(path: &Path, runs: &[Run]) -> io::Result<()> {
    let bytes: Vec<u8> = runs.iter().flat_map(|run| [run.first, run.count]).flat_map(u32::to_be_bytes).collect();
    fs::write(path.with_extension("noted"), bytes)?;
    fs::rename(path.with_extension("noted"), path.with_extension("have"))
}

/// Opens a partial blob from an earlier run and returns it with its checkpointed chunks.
fn left_of(path: &Path, manifest: &Manifest) -> Option<(File, Bits)> {
    let noted = fs::read(path.with_extension("have")).ok()?;
    let file = OpenOptions::new().read(true).write(true).open(path).ok()?;
    if file.metadata().ok()?.len() != manifest.size_bytes() {
        return None;
    }
    let mut chunks = Bits::default();
    for [a, b, c, d, e, f, g, h] in noted.as_chunks::<8>().0 {
        let (first, count) = (u32::from_be_bytes([*a, *b, *c, *d]), u32::from_be_bytes([*e, *f, *g, *h]));
        chunks.insert_run(Run { first, count: count.min(manifest.chunks().saturating_sub(first)) });
    }
    chunks.truncate(manifest.chunks());
    Some((file, chunks))
}

/// Links a blob file at `path`, replacing any other file.
fn name_it(body: &Body, path: &Path) -> io::Result<()> {
    let new = path.with_extension("new");
    if !body.is_at(path) {
        remove(path)?;
        match body.link(path) {
            // Some file systems do not support hard links.
            Err(_) if body.is_at(&new) => return fs::rename(&new, path),
            linked => linked?,
        }
    }
    remove(&new)
}

/// Removes a file if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
