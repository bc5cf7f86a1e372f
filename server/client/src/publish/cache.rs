//! Remembers the files and chunks of each pushed source, so that the next push reads only what has changed. Every failure
//! here only costs time. All functions block.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::env;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use shared::content::manifest::Manifest;
use shared::content::rechunker::manifest_of;
use shared::content::tree_index::{Listing, Stamp, TreeIndex};
use shared::ids::ContentHash;
use shared::wire::manifest::Chunk;
use tempfile::NamedTempFile;
use tracing::debug;

/// Each source has up to two files. The oldest are dropped.
const MAX_FILES: usize = 128;
/// The extension of the file that lists a source's files without a private key.
const KEYLESS: &str = "keyless";

/// The cache entry of one source.
#[derive(Debug, Clone)]
pub(super) struct Cache {
    dir: PathBuf,
    path: PathBuf,
}

impl Cache {
    /// Returns `None` if the user has no cache directory. `source` is canonical.
    pub(super) fn of(source: &Path) -> Option<Self> {
        let configured = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
        let dir = configured.or_else(|| Some(env::home_dir()?.join(".cache")))?.join("grapevine/push");
        let path = dir.join(blake3::hash(source.as_os_str().as_bytes()).to_string());
        // Writing there would change the source, and thus publish the cache.
        (dir.is_absolute() && !dir.starts_with(source)).then_some(Self { dir, path })
    }

    pub(super) fn load(&self) -> Option<TreeIndex> {
        TreeIndex::decode(&fs::read(&self.path).ok()?)
    }

    pub(super) fn save(&self, chunks: &[Chunk], listing: &Listing) {
        // The content's hash is neither known nor needed.
        let manifest = manifest_of(chunks, ContentHash([0; 32])).ok();
        let manifest = manifest.and_then(|scanned| Manifest::from_bytes(scanned.name, &scanned.bytes));
        if let Some(bytes) = manifest.and_then(|manifest| TreeIndex::encode(&manifest, listing)) {
            self.store(&self.path, &bytes);
        }
    }

    /// Returns the stamps of the files in which a search has found no private key.
    pub(super) fn load_keyless(&self) -> HashSet<Stamp> {
        let bytes = fs::read(self.path.with_extension(KEYLESS)).unwrap_or_default();
        bytes.as_chunks().0.iter().copied().collect()
    }

    pub(super) fn save_keyless(&self, stamps: &[Stamp]) {
        self.store(&self.path.with_extension(KEYLESS), stamps.as_flattened());
    }

    fn store(&self, path: &Path, bytes: &[u8]) {
        if let Err(error) = self.write(path, bytes) {
            debug!(%error, "failed to write {}", path.display());
        }
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let mut file = NamedTempFile::new_in(&self.dir)?;
        file.write_all(bytes)?;
        file.persist(path)?;
        let mut entries: Vec<_> = fs::read_dir(&self.dir)?.flatten().collect();
        entries.sort_by_cached_key(|entry| Reverse(entry.metadata().and_then(|found| found.modified()).ok()));
        entries.iter().skip(MAX_FILES).try_for_each(|entry| fs::remove_file(entry.path()))
    }
}
