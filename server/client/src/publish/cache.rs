//! Remembers the files and chunks of each pushed source, so that the next push reads only what has changed. Every failure
//! here only costs time. All functions block.

use std::cmp::Reverse;
use std::env;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use shared::content::manifest::Manifest;
use shared::content::rechunker::manifest_of;
use shared::content::tree_index::{Listing, TreeIndex};
use shared::ids::ContentHash;
use shared::wire::manifest::Chunk;
use tempfile::NamedTempFile;
use tracing::debug;

/// Sources that are remembered. The least recently pushed are dropped.
const MAX_SOURCES: usize = 64;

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
        if let Some(bytes) = manifest.and_then(|manifest| TreeIndex::encode(&manifest, listing))
            && let Err(error) = self.write(&bytes)
        {
            debug!(%error, "failed to write {}", self.path.display());
        }
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let mut file = NamedTempFile::new_in(&self.dir)?;
        file.write_all(bytes)?;
        file.persist(&self.path)?;
        let mut entries: Vec<_> = fs::read_dir(&self.dir)?.flatten().collect();
        entries.sort_by_cached_key(|entry| Reverse(entry.metadata().and_then(|found| found.modified()).ok()));
        entries.iter().skip(MAX_SOURCES).try_for_each(|entry| fs::remove_file(entry.path()))
    }
}
