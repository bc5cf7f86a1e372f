//! Finds where `shared` does not do what the operator or the publisher expects. All functions block.

use std::fs;
use std::path::{Path, PathBuf};

use shared::format::printable;
use shared::wire::deployment::Release;
use tracing::warn;

use crate::deploy::releases::{Releases, linked_release};
use crate::deploy::service::Artifact;
use crate::deploy::shared_paths::{Linker, SharedPath};

/// Number of omitted files, and of directories, that are reported for each shared path.
const MAX_OMITTED: usize = 100;

/// Returns the file that lists the published directories that a release has left out.
pub(super) fn omitted_path(release: &Path) -> PathBuf {
    release.with_extension("omitted")
}

fn read_omitted(release: &Path) -> Vec<PathBuf> {
    fs::read(omitted_path(release)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// Logs the published entries at a path that the shared directory lacks, before a link replaces them. Only directories
/// are recorded, because a service may well have deleted a file that an earlier release supplied.
pub(super) fn note_omitted(linker: &Linker<'_>, shared: &SharedPath, store: &Path) {
    let mut missing = Vec::new();
    if store.join(shared).exists() {
        find_missing([linker.release, store], shared.as_ref(), &mut missing);
    }
    if missing.is_empty() {
        return;
    }
    let listed: Vec<_> = missing.iter().map(|path| path.to_string_lossy()).collect();
    let listed = printable(&listed.join(", "));
    warn!(
        "[Deploy] left out of {}, because {} is shared: {listed}",
        linker.release.display(),
        shared.as_ref().display()
    );
    missing.retain(|path| linker.release.join(path).is_dir());
    missing.extend(read_omitted(linker.release));
    // Without the record, the log still has them.
    drop(serde_json::to_vec(&missing).map(|json| fs::write(omitted_path(linker.release), json)));
}

fn find_missing([release, store]: [&Path; 2], path: &Path, missing: &mut Vec<PathBuf>) {
    let is_placeholder = [".keep", ".gitkeep", ".gitignore"].iter().any(|name| path.ends_with(name));
    let is_directory = release.join(path).symlink_metadata().is_ok_and(|found| found.is_dir());
    if is_placeholder || missing.len() >= MAX_OMITTED * (1 + usize::from(is_directory)) {
        return;
    }
    if is_missing(&store.join(path)) {
        missing.push(path.to_owned());
    } else if is_directory {
        for child in fs::read_dir(release.join(path)).into_iter().flatten().flatten() {
            find_missing([release, store], &path.join(child.file_name()), missing);
        }
    }
}

/// Returns whether `path` is missing or an empty directory.
fn is_unused(path: &Path) -> bool {
    let is_empty = || fs::read_dir(path).is_ok_and(|mut children| children.next().is_none());
    path.symlink_metadata().ok().is_none_or(|found| found.is_dir() && is_empty())
}

/// The peer may not be allowed to look into the service's directories.
fn is_missing(path: &Path) -> bool {
    path.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

impl Releases {
    pub(super) fn linker<'a>(&self, release: &'a Path, artifact: &Artifact, is_live: bool) -> Linker<'a> {
        let store = self.shared_dir().file_name().unwrap_or_default().to_owned();
        Linker { release, store, attributes: artifact.attributes, is_live }
    }

    fn linked_dir(&self) -> Option<PathBuf> {
        Some(self.path().join(linked_release(self.link()).ok()??))
    }

    /// Describes the first problem with the shared paths of the linked release.
    pub(super) fn shared_problem(&self, artifact: &Artifact) -> Option<String> {
        let store = self.shared_dir();
        let mut unused = artifact.shared.iter().filter(|shared| is_unused(&store.join(shared)));
        if let Some(mistake) = unused.find_map(SharedPath::mistake) {
            return Some(mistake);
        }
        let release = self.linked_dir()?.canonicalize().ok()?;
        let stays_inside = |shared: &&SharedPath| {
            let link = release.join(shared);
            link.is_symlink() && link.canonicalize().is_ok_and(|found| found.starts_with(&release))
        };
        if let Some(shared) = artifact.shared.iter().find(stays_inside) {
            let path = shared.as_ref().display();
            return Some(format!("{path} is a symlink into the release, whose data is not kept; share its target"));
        }
        let omitted = read_omitted(&release).into_iter().find(|path| is_missing(&store.join(path)))?;
        Some(format!("the published {} was left out; create it in {}", omitted.display(), store.display()))
    }

    /// Logs the shared data that the linked release reaches and `next` will not.
    pub(super) fn warn_about_unshared(&self, next: &Release, artifact: &Artifact) {
        let Some(release) = self.linked_dir().filter(|dir| *dir != self.dir(next)) else { return };
        let links = self.linker(&release, artifact, true).links(Path::new(""));
        for path in links.iter().filter(|path| !artifact.shared.iter().any(|shared| path.starts_with(shared))) {
            warn!(
                "[Deploy] {} no longer shares all of {}; the data stays in {}",
                artifact.name,
                path.display(),
                self.shared_dir().join(path).display()
            );
        }
    }
}
