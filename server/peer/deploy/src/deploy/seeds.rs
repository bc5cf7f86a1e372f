//! Links a release's shared paths, and remembers what it has added to the shared directory so that its rejection can
//! undo that. All functions block.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use grapevine_tree::TreeError;
use grapevine_tree::remove::remove_tree;
use shared::wire::deployment::Release;
use tracing::info;

use crate::deploy::error::DeployError;
use crate::deploy::releases::Releases;
use crate::deploy::service::Artifact;
use crate::deploy::shared_paths::{Linker, SharedPath, sidecar};
use crate::deploy::shared_review::note_omitted;

/// Extension of the file beside a release that lists its entries of the shared directory, each with its fingerprint.
const SEEDED: &str = "seeded";
/// The same for the entries that its rejection has renamed.
const WITHDRAWN: &str = "withdrawn";

impl Releases {
    /// Moves what the service has put at the shared paths of `release`, which has been linked, to the shared directory.
    pub(super) fn secure(&self, release: &Release, artifact: &Artifact) -> Result<(), DeployError> {
        self.for_each_shared(release, artifact, true, |linker, shared| {
            linker.accept_replacement(shared)?;
            linker.link(shared).map(drop)
        })
    }

    /// Links the shared paths of a new release. Without `may_seed`, skips those where the live release would see its
    /// published files.
    pub(super) fn share(&self, release: &Release, artifact: &Artifact, may_seed: bool) -> Result<(), DeployError> {
        let record = self.dir(release).with_extension(SEEDED);
        let mut seeds = read(&record);
        self.for_each_shared(release, artifact, false, |linker, shared| {
            note_omitted(linker, shared, &self.shared_dir());
            if (may_seed || !linker.would_seed(shared))
                && let Some(seed) = linker.link(shared)?
                && let Ok(found) = fingerprint(&seed)
            {
                seeds.push((seed, found));
                fs::write(&record, serde_json::to_vec(&seeds)?)?;
            }
            Ok(())
        })
    }

    fn for_each_shared(
        &self,
        release: &Release,
        artifact: &Artifact,
        is_live: bool,
        mut link: impl FnMut(&Linker<'_>, &SharedPath) -> io::Result<()>,
    ) -> Result<(), DeployError> {
        let dir = self.dir(release);
        let linker = self.linker(&dir, artifact, is_live);
        for shared in artifact.shared.iter().filter(|_| release.is_directory) {
            link(&linker, shared).map_err(TreeError::io("share", &self.link().join(shared)))?;
        }
        Ok(())
    }

    pub(super) fn keep_seeds(&self) -> Result<(), DeployError> {
        let paths = fs::read_dir(self.path())?.flatten().map(|entry| entry.path());
        for record in paths.filter(|path| path.extension().is_some_and(|found| found == SEEDED)) {
            fs::remove_file(&record).map_err(TreeError::io("delete", &record))?;
        }
        Ok(())
    }
}

/// Renames the entries that `release` has added to the shared directory, except those that have changed since. They are
/// deleted only with the release, because its service may write to an open file until it has stopped.
pub(super) fn withdraw(release: &Path) -> Result<(), DeployError> {
    let record = release.with_extension(WITHDRAWN);
    let mut withdrawn = read(&record);
    consume(&release.with_extension(SEEDED), |seed| {
        let renamed = seed.with_added_extension(release.file_name().unwrap_or_default());
        fs::rename(seed, &renamed)?;
        info!("[Deploy] renamed {}, which a rejected release had supplied, to {}", seed.display(), renamed.display());
        let found = fingerprint(&renamed)?;
        withdrawn.push((renamed, found));
        fs::write(&record, serde_json::to_vec(&withdrawn)?)
    })
}

/// Deletes the entries that `release` has added to the shared directory, except those that have changed since.
pub(super) fn unseed(release: &Path) -> Result<(), DeployError> {
    consume(&release.with_extension(SEEDED), remove_tree)?;
    consume(&release.with_extension(WITHDRAWN), remove_tree)
}

/// Passes the unchanged entries of a record to `remove`, and deletes the record.
fn consume(record: &Path, mut remove: impl FnMut(&Path) -> io::Result<()>) -> Result<(), DeployError> {
    for (seed, recorded) in read(record) {
        if fingerprint(&seed).is_ok_and(|found| found == recorded) && sidecar(&seed).is_none() {
            remove(&seed).map_err(TreeError::io("remove", &seed))?;
        }
    }
    match fs::remove_file(record) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(TreeError::io("delete", record)(error).into()),
        _ => Ok(()),
    }
}

/// A damaged record only keeps the seeds.
fn read(record: &Path) -> Vec<(PathBuf, String)> {
    fs::read(record).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// Hashes the metadata of a tree. Any write, even one that restores the modification time, changes a ctime.
fn fingerprint(path: &Path) -> io::Result<String> {
    let found = path.symlink_metadata()?;
    let mut hasher = blake3::Hasher::new();
    hasher.update(path.as_os_str().as_bytes());
    hasher.update(format!("{} {} {} {}", found.ino(), found.size(), found.ctime(), found.ctime_nsec()).as_bytes());
    if found.is_dir() {
        let mut children =
            fs::read_dir(path)?.map(|child| fingerprint(&child?.path())).collect::<io::Result<Vec<_>>>()?;
        children.sort_unstable();
        hasher.update(children.concat().as_bytes());
    }
    Ok(hasher.finalize().to_string())
}
