//! Gives a download the disk and the kept releases of its deployment. All functions block.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_tree::unpack::kept::Kept;

use crate::deploy::early_copies::EarlyCopies;
use crate::deploy::releases::{linked_path, load_kept, placed_root, releases_in, releases_path};
use crate::deploy::service::Artifact;

#[derive(Debug, Clone)]
pub struct Destination {
    link: PathBuf,
    pub has_hard_links: bool,
    /// The space that a copy of its large files must leave for the next download.
    pub reserve_bytes: u64,
    pub early_copies: Arc<EarlyCopies>,
}

impl Destination {
    pub(super) fn of(artifact: &Artifact, reserve_bytes: u64, early_copies: Arc<EarlyCopies>) -> Self {
        Self { link: artifact.path.clone(), has_hard_links: artifact.has_hard_links, reserve_bytes, early_copies }
    }

    /// Returns a directory on the disk of the releases.
    pub fn dir(&self) -> &Path {
        self.link.parent().unwrap_or(&self.link)
    }

    pub fn releases_dir(&self) -> PathBuf {
        releases_path(&self.link)
    }

    pub fn placed_root(&self) -> PathBuf {
        placed_root(&self.link)
    }

    /// Loads the releases on disk, one at a time.
    pub fn kept(&self) -> impl Iterator<Item = Kept> {
        releases_in(&releases_path(&self.link)).filter_map(|release| load_kept(&release))
    }

    /// Like [`Self::kept`], for the releases whose files a blob may link to.
    pub fn linkable(&self) -> impl Iterator<Item = Kept> {
        self.linkable_dirs().filter_map(|release| load_kept(&release))
    }

    pub fn has_linkable(&self) -> bool {
        self.linkable_dirs().next().is_some()
    }

    fn linkable_dirs(&self) -> impl Iterator<Item = PathBuf> {
        releases_in(&releases_path(&self.link)).filter(|release| self.has_hard_links || linked_path(release).exists())
    }
}
