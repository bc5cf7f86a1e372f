//! A backup directory: its lock, its manifest and the locations of its files.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Component, Path, PathBuf};

use grapevine_base::identity::IDENTITY_FILE;
use grapevine_base::{private_file, text};
use grapevine_blob::directory::{hash_in, remove};
use grapevine_storage::store::startup::CATALOGUE_FILE;
use grapevine_tree::remove::remove_tree;
use rustix::fs::{Mode, OFlags};
use shared::ids::ContentHash;
use shared::wire::backup::{BackupFormat, BackupManifest, Checksum, LAYERED_FORMAT};

use crate::backup::copy::{LOST_AND_FOUND, Location};
use crate::backup::error::BackupError;
use crate::backup::state;

const MANIFEST_FILE: &str = "backup.json";
pub(super) const LOCK_FILE: &str = ".grapevine-backup";
/// The blob directory, in a backup and in a data directory.
pub(super) const BLOBS_DIR: &str = "contents";
const STATE_PREFIX: &str = "state-";

#[derive(Debug)]
pub(super) struct BackupDir {
    pub(super) root: Location,
    /// Missing only in a copy of a backup that lacks the lock file.
    lock: Option<File>,
}

/// A file that a manifest lists.
#[derive(Debug)]
pub(super) struct Entry {
    /// The path in a data directory.
    pub(super) name: String,
    pub(super) location: Location,
    pub(super) checksum: Checksum,
}

impl BackupDir {
    /// Locks a directory for writing, creating it if needed.
    pub(super) fn create(path: &Path) -> Result<Self, BackupError> {
        let root = Location::in_backup(path);
        let unusable = |error| BackupError::unusable(path, error);
        let is_own = root.access(|path| {
            private_file::create_dir(path)?;
            Ok(path.join(LOCK_FILE).exists() || has_only(path, &[LOST_AND_FOUND])?)
        });
        let mut dir = Self { root, lock: None };
        // A copy of a backup may lack the hidden lock file.
        let is_usable = is_own.map_err(unusable)? || dir.manifest().is_ok_and(|manifest| manifest.is_some());
        if !is_usable || dir.root.join(BLOBS_DIR).access(|path| Ok(path.is_symlink())).map_err(unusable)? {
            return Err(BackupError::Foreign(path.to_owned()));
        }
        let lock = dir.open_lock(OFlags::CREATE | OFlags::RDWR).map_err(unusable)?;
        check_lock(dir.lock.insert(lock).try_lock(), path)?;
        Ok(dir)
    }

    fn open_lock(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        self.root.join(LOCK_FILE).access(|path| Ok(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?.into()))
    }

    /// Locks a complete backup for reading, and returns its manifest. Works on read-only media.
    pub(super) fn open(path: &Path) -> Result<(Self, BackupManifest), BackupError> {
        let dir = Self::lock_shared(path)?;
        let manifest = dir.complete_manifest()?;
        Ok((dir, manifest))
    }

    pub(super) fn lock_shared(path: &Path) -> Result<Self, BackupError> {
        let root = Location::in_backup(path);
        root.access(|path| fs::read_dir(path)).map_err(|error| BackupError::unusable(path, error))?;
        let mut dir = Self { root, lock: None };
        dir.lock = dir.open_lock(OFlags::RDONLY).ok();
        dir.lock.iter().try_for_each(|lock| check_lock(lock.try_lock_shared(), path))?;
        Ok(dir)
    }

    pub(super) fn complete_manifest(&self) -> Result<BackupManifest, BackupError> {
        self.manifest()?.ok_or_else(|| BackupError::Incomplete(self.root.path.clone()))
    }

    /// Returns the manifest of the latest state.
    pub(super) fn manifest(&self) -> Result<Option<BackupManifest>, BackupError> {
        read_manifest(&self.root)
    }

    pub(super) fn earlier_manifest(&self, generation: u64) -> Result<BackupManifest, BackupError> {
        let manifest = read_manifest(&self.state(generation)).map_err(|error| match error {
            BackupError::Manifest(_, reason) => BackupError::EarlierManifest(generation, reason),
            error => error,
        })?;
        let manifest = manifest.ok_or_else(|| BackupError::NoState(self.root.path.clone(), generation))?;
        // The directory may have been renamed.
        Ok(BackupManifest { generation, ..manifest })
    }

    /// Lists the complete states other than `latest`, newest first.
    pub(super) fn earlier_generations(&self, latest: &BackupManifest) -> Result<Vec<u64>, BackupError> {
        let mut earlier = Vec::new();
        for generation in self.generations()?.into_iter().rev().filter(|it| *it != latest.generation) {
            let file = self.state(generation).join(MANIFEST_FILE);
            if file.access(state::exists).map_err(BackupError::read(&file.path))? {
                earlier.push(generation);
            }
        }
        Ok(earlier)
    }

    /// Includes those of interrupted runs.
    fn generations(&self) -> Result<BTreeSet<u64>, BackupError> {
        let list = |dir: &Path| fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>();
        let entries = self.root.access(list).map_err(BackupError::read(&self.root.path))?;
        Ok(entries.iter().filter_map(|entry| generation_in(entry.file_name().to_str()?)).collect())
    }

    /// Deletes the states of interrupted runs, and returns a generation after all others. Without a manifest, every state is
    /// kept until the commit, because it may be all that is left of a backup.
    pub(super) fn begin(&self, previous: Option<&BackupManifest>) -> Result<u64, BackupError> {
        if let Some(previous) = previous {
            let earlier = self.earlier_generations(previous)?;
            self.retain_states(|generation| generation == previous.generation || earlier.contains(&generation))?;
        }

        let mut taken = self.generations()?;
        taken.extend(previous.map(|previous| previous.generation));
        let next = taken.last().map_or(Some(1), |last| last.checked_add(1));
        next.ok_or_else(|| BackupError::Foreign(self.root.path.clone()))
    }

    /// Replaces the manifest durably. The `previous` one becomes an earlier state.
    pub(super) fn commit(
        &self,
        manifest: &BackupManifest,
        previous: Option<&BackupManifest>,
    ) -> Result<(), BackupError> {
        if let Some(previous) = previous {
            let dir = self.state(previous.generation);
            // An operator may have deleted it to give it up.
            if dir.access(state::exists).map_err(BackupError::read(&dir.path))? {
                write_manifest(&dir, previous)?;
            }
        }
        write_manifest(&self.root, manifest)
    }

    pub(super) fn retain_states(&self, is_kept: impl Fn(u64) -> bool) -> Result<(), BackupError> {
        let is_obsolete = |name: &str| generation_in(name).is_some_and(|generation| !is_kept(generation));
        // An interruption must not leave a manifest without its files.
        let remove_state = |dir: &Path| {
            if fs::symlink_metadata(dir)?.is_dir() {
                remove(&dir.join(MANIFEST_FILE))?;
            }
            remove_tree(dir)
        };
        remove_entries(&self.root, is_obsolete, remove_state)
    }

    pub(super) fn retain_blobs(&self, kept: &BTreeSet<ContentHash>) -> Result<(), BackupError> {
        let is_obsolete = |name: &str| hash_in(name).is_some_and(|hash| !kept.contains(&hash));
        remove_entries(&self.root.join(BLOBS_DIR), is_obsolete, remove)
    }

    pub(super) fn state(&self, generation: u64) -> Location {
        self.root.join(format!("{STATE_PREFIX}{generation}"))
    }

    pub(super) fn blob(&self, hash: ContentHash) -> Location {
        self.root.join(BLOBS_DIR).blob(hash)
    }

    pub(super) fn entries(&self, manifest: &BackupManifest) -> Vec<Entry> {
        let state_dir = self.state(manifest.generation);
        let state = manifest.state.iter();
        let state =
            state.map(|(name, &checksum)| Entry { name: name.clone(), location: state_dir.join(name), checksum });
        let blobs = manifest.blobs.iter().map(|(&blake3, &size_bytes)| Entry {
            name: blob_name(blake3),
            location: self.blob(blake3),
            checksum: Checksum { size_bytes, blake3 },
        });
        state.chain(blobs).collect()
    }
}

fn generation_in(name: &str) -> Option<u64> {
    name.strip_prefix(STATE_PREFIX)?.parse().ok()
}

fn read_manifest(dir: &Location) -> Result<Option<BackupManifest>, BackupError> {
    let file = dir.join(MANIFEST_FILE);
    match file.access(|path| fs::read(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => parse(&read.map_err(BackupError::read(&file.path))?, &file.path).map(Some),
    }
}

fn write_manifest(dir: &Location, manifest: &BackupManifest) -> Result<(), BackupError> {
    let file = dir.join(MANIFEST_FILE);
    let written = file.access(|path| private_file::write(path, &serde_json::to_vec_pretty(manifest)?));
    written.map_err(BackupError::write(&file.path))
}

fn blob_name(hash: ContentHash) -> String {
    format!("{BLOBS_DIR}/{hash}")
}

/// Returns whether a directory has no entries besides `allowed`.
pub(super) fn has_only(dir: &Path, allowed: &[&str]) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        if !entry?.file_name().to_str().is_some_and(|name| allowed.contains(&name)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Refuses directories that contain each other. Either may be missing.
pub(super) fn check_separate(backup: &Path, data_dir: &Path) -> Result<(), BackupError> {
    let resolve = |path: &Path| -> Option<PathBuf> {
        let path = std::path::absolute(path).ok()?;
        let existing = |base: &Path| Location::in_backup(base).access(|base| fs::canonicalize(base)).ok();
        path.ancestors().find_map(|base| Some(existing(base)?.join(path.strip_prefix(base).ok()?)))
    };
    if resolve(backup).zip(resolve(data_dir)).is_some_and(|(a, b)| a.starts_with(&b) || b.starts_with(&a)) {
        return Err(BackupError::Nested(backup.to_owned(), data_dir.to_owned()));
    }
    Ok(())
}

fn check_lock(locked: Result<(), TryLockError>, dir: &Path) -> Result<(), BackupError> {
    match locked {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(BackupError::InUse(dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(BackupError::Unusable(dir.to_owned(), error)),
    }
}

fn parse(bytes: &[u8], path: &Path) -> Result<BackupManifest, BackupError> {
    let damaged = |reason: String| BackupError::Manifest(path.to_owned(), reason);
    let BackupFormat { format } = text::parse_json(bytes).map_err(|error| damaged(error.to_string()))?;
    if format > LAYERED_FORMAT {
        return Err(BackupError::Newer(path.to_owned(), format));
    }
    let manifest: BackupManifest = text::parse_json(bytes).map_err(|error| damaged(error.to_string()))?;
    let is_inside = |name: &str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    if let Some(name) = manifest.state.keys().find(|name| name.is_empty() || !is_inside(name)) {
        return Err(damaged(format!("the path {name:?} is outside the data directory")));
    }
    match [CATALOGUE_FILE, IDENTITY_FILE].into_iter().find(|name| !manifest.state.contains_key(*name)) {
        Some(name) => Err(damaged(format!("it does not list {name}"))),
        None => Ok(manifest),
    }
}

/// Removes the entries of `dir` whose names are selected. A missing directory has none.
pub(super) fn remove_entries(
    dir: &Location,
    selects: impl Fn(&str) -> bool,
    remove: impl Fn(&Path) -> io::Result<()>,
) -> Result<(), BackupError> {
    let remove_all = |dir: &Path| match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        entries => entries?.try_for_each(|entry| {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(&selects) { remove(&entry.path()) } else { Ok(()) }
        }),
    };
    dir.access(remove_all).map_err(BackupError::write(&dir.path))
}
