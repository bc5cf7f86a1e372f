//! Unpacks a version into a new release, and compares releases with their content. All functions block.

use std::borrow::Cow;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use grapevine_base::free_space::{check_free_space, release_deleted};
use grapevine_blob::{Blob, directory};
use grapevine_control::wire::deploy_state::State;
use grapevine_tree::TreeError;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::unpack::content::Content;
use grapevine_tree::unpack::inventory::{Drift, Inventory};
use grapevine_tree::unpack::links::Links;
use grapevine_tree::unpack::{Plan, skeleton};
use shared::content::tree_index::TreeIndex;
use shared::format::{counted, printable};
use shared::wire::deployment::{Attributes, DeploymentState, Release};
use shared::wire::directory::Kind;
use tracing::{info, warn};

use crate::deploy::error::DeployError;
use crate::deploy::prune::exclusive_bytes;
use crate::deploy::releases::{
    Releases, displaced_path, index_path, inventory_path, linked_release, load_inventory, placed_root, skeleton_path,
};
use crate::deploy::sequence::host::Goal;
use crate::deploy::target::Target;
use crate::stored_blob;

/// A smaller release takes only milliseconds to link.
const MIN_SKELETON_ENTRIES: usize = 1000;
/// The space that a directory is assumed to take.
const DIRECTORY_BYTES: u64 = 4096;

/// A release that has been unpacked, and is not live yet.
#[derive(Debug)]
pub(super) struct Unpacked {
    pub(super) release: Release,
    pub(super) goal: Goal,
    /// Stays readable if a newer version replaces it, except for its placed files.
    content: Content,
    /// The release that supplied the unchanged files, and those of them that are hard links.
    base: Option<(PathBuf, Links)>,
}

impl Unpacked {
    pub(super) fn has_base_changed(&self) -> Result<bool, DeployError> {
        let Some((base, links)) = &self.base else { return Ok(false) };
        Ok(links.have_changed(&self.content, base)?)
    }
}

impl Releases {
    /// Unpacks `goal` into a new release and syncs it. `base` supplies the unchanged files.
    pub(super) fn unpack(
        &self,
        goal: &Goal,
        base: Option<&Release>,
        target: &Target,
        keep_free_bytes: Option<u64>,
    ) -> Result<Unpacked, DeployError> {
        let blob = stored_blob::open_verifying(&goal.blob_dir, goal.content, goal.update.manifest)?;
        let unpacked = self.unpack_blob(&blob, goal, base, target, keep_free_bytes);
        stored_blob::check_reads(&blob, &goal.blob_dir, goal.content)?;
        unpacked
    }

    fn unpack_blob(
        &self,
        blob: &Blob,
        goal: &Goal,
        base: Option<&Release>,
        target: &Target,
        keep_free_bytes: Option<u64>,
    ) -> Result<Unpacked, DeployError> {
        let attributes = target.deployment.attributes;
        let index = base.filter(|base| base.attributes == attributes).and_then(|base| self.load_index(base));
        let base = base.map(|base| self.dir(base));
        let effective = Attributes { gid: attributes.gid.or_else(|| self.inherited_group()), ..attributes };
        let plan = Plan::with_index(self.content(blob.clone(), goal, effective, target)?, base.as_deref(), index)?;
        self.make_room(plan.needed_bytes(), keep_free_bytes)?;
        let version = goal.update.version;
        let release = Release {
            dir: format!("v{version}-{:08x}", getrandom::u32().unwrap_or_default()),
            is_directory: plan.is_directory(),
            file: goal.update.file.clone(),
            version,
            content: goal.content,
            publisher: None,
            attributes,
        };
        let path = self.dir(&release);
        if base.as_ref().is_none_or(|base| fs::rename(skeleton_path(base), &path).is_err()) {
            create_private(&path)?;
        }
        let (content, links) = plan.unpack_cloning(&path)?;
        if let Some(index) =
            blob.manifest().zip(content.listing()).and_then(|(it, listing)| TreeIndex::encode(it, listing))
        {
            // Without it, the next version only reads more.
            drop(fs::write(index_path(&path), index));
        }
        warn_about_access(&self.content_path(&release), effective, target);
        Ok(Unpacked { release: goal.label(release), goal: goal.clone(), content, base: base.map(|base| (base, links)) })
    }

    /// Links the files of the live release for its successor, unless a change is under way.
    pub(super) fn prepare_skeleton(&self, keep_free_bytes: Option<u64>) -> Result<(), DeployError> {
        let State { releases: DeploymentState { live: Some(live), pending: None, .. }, trial: None, .. } =
            self.load()?
        else {
            return Ok(());
        };
        let path = skeleton_path(&self.dir(&live));
        if path.exists() {
            return Ok(());
        }
        let Some(TreeIndex { listing, .. }) = self.load_index(&live) else { return Ok(()) };
        if listing.entries().nth(MIN_SKELETON_ENTRIES).is_none() {
            return Ok(());
        }
        let dirs = listing.entries().filter(|listed| listed.entry.kind == Kind::Directory).count() as u64;
        check_free_space(self.path(), dirs * DIRECTORY_BYTES, keep_free_bytes)?;
        create_private(&path)?;
        Ok(skeleton::fill(&path, &self.dir(&live), &listing)?)
    }

    /// Other users cannot read a confidential release, unless the configured `mode` allows it.
    fn content(&self, blob: Blob, goal: &Goal, attributes: Attributes, target: &Target) -> Result<Content, TreeError> {
        // The service is expected to write to these, which would leave no machine with a complete blob.
        let shared = target.shared.iter().map(|shared| shared.as_ref().to_owned()).collect();
        let content =
            Content::new(blob, self.file_name(), attributes)?.taking_files_from(placed_root(self.link()), shared);
        let is_private = goal.is_confidential && attributes.mode.is_none_or(|mode| mode & 0o004 == 0);
        Ok(if is_private { content.closed_to_others() } else { content })
    }

    fn load_index(&self, release: &Release) -> Option<TreeIndex> {
        let index = TreeIndex::decode(&fs::read(index_path(&self.dir(release))).ok()?)?;
        Some(index).filter(|index| index.manifest.content() == release.content)
    }

    /// Deletes the previous release if the new one fits only without it.
    pub(super) fn make_room(&self, needed_bytes: u64, keep_free_bytes: Option<u64>) -> Result<(), DeployError> {
        let check = |bytes| check_free_space(self.path(), bytes, keep_free_bytes);
        let fits =
            |bytes| check(bytes).or_else(|full| if release_deleted(self.path()) { check(bytes) } else { Err(full) });
        if fits(needed_bytes).is_err() {
            let mut state = self.load()?;
            let live = state.releases.live.as_ref().map(|live| self.dir(live));
            if let Some(live) = &live {
                remove_tree(&skeleton_path(live))?;
            }
            let linked = linked_release(self.link())?;
            let is_used =
                |old: &Release| linked.as_deref() == Some(old.dir.as_ref()) || state.replaced.as_ref() == Some(old);
            let frees_enough = |old: &mut Release| {
                let freed_bytes = exclusive_bytes(&self.dir(old), live.as_deref());
                !is_used(old) && check(needed_bytes).is_err() && fits(needed_bytes.saturating_sub(freed_bytes)).is_ok()
            };
            if let Some(old) = state.releases.previous.take_if(frees_enough) {
                info!("[Deploy] deleting {} to make room for a new release", self.dir(&old).display());
                self.save(&state)?;
                self.delete_release(&self.dir(&old));
            }
        }
        Ok(fits(needed_bytes).map_err(TreeError::io("unpack into", self.path()))?)
    }

    /// Undoes what a command of the new release has written to its base through hard links.
    pub(super) fn protect_base(&self, unpacked: &Unpacked) -> Result<(), DeployError> {
        let Some((base, links)) = &unpacked.base else { return Ok(()) };
        let displaced = displaced_path(base);
        let Goal { blob_dir, content: hash, update, .. } = &unpacked.goal;
        let mut content = Cow::Borrowed(&unpacked.content);
        // A write to a placed file has reached the blob too, which may have been repaired since.
        if content.blob().changed_files().next().is_some()
            && let Ok(blob) = stored_blob::open_verifying(blob_dir, *hash, update.manifest)
        {
            content = Cow::Owned(unpacked.content.clone().with_blob(blob));
        }
        let restored = links.restore(&content, [base, &self.dir(&unpacked.release), &displaced]);
        if restored.is_err() {
            stored_blob::check_reads(content.blob(), blob_dir, *hash)?;
        }
        let restored = restored?;
        if let Some(first) = restored.first() {
            warn!(
                "[Deploy] restored {} in {} that changed through a hard link from v{}, such as {}; the first change to each is in {}",
                counted(restored.len() as u64, "file"),
                base.display(),
                unpacked.release.version,
                printable(&first.to_string_lossy()),
                displaced.display()
            );
        }
        Ok(())
    }

    /// Accepts a release as its check has left it. Later changes are drift.
    pub(super) fn seal(
        &self,
        Unpacked { release, content, .. }: &Unpacked,
        target: &Target,
    ) -> Result<(), DeployError> {
        let is_untouched = target.deployment.check.is_none() && target.shared.is_empty();
        let inventory = match content.listing().filter(|_| is_untouched) {
            Some(listing) => Inventory::of(listing),
            None => Inventory::take(content, &self.dir(release))?,
        };
        let path = inventory_path(&self.dir(release));
        Ok(fs::write(&path, inventory.as_bytes()).map_err(TreeError::io("write", &path))?)
    }

    /// Finds local changes to the published entries of `release`, which has the content of `goal`.
    pub(super) fn drift(&self, release: &Release, goal: &Goal, target: &Target) -> Result<Option<Drift>, DeployError> {
        let blob = directory::open(&goal.blob_dir, goal.content).map_err(io::Error::from)?;
        let mut content = self.content(blob.clone(), goal, release.attributes, target)?;
        match self.load_index(release) {
            Some(TreeIndex { manifest, listing }) => {
                content.set_listing(listing);
                // An edited file may be the blob's own, and then only its hashes show the edit.
                if !blob.placed().is_empty() {
                    content = content.with_blob(blob.verifying(Arc::new(manifest)));
                }
            }
            None if blob.changed_files().next().is_some() => return Ok(self.drift_by_metadata(release)),
            None => {}
        }
        let dir = self.dir(release);
        let before = load_inventory(&dir).unwrap_or_default();
        let mut inventory = before.clone();
        let drift = inventory.compare(&content, &dir, &target.shared)?;
        if inventory != before {
            // Without it, the next comparison only reads more.
            drop(fs::write(inventory_path(&dir), inventory.as_bytes()));
        }
        Ok(drift)
    }

    /// Like [`Self::drift`], for a release whose blob is gone. Finds no deletions, and counts a new time as a change.
    pub(super) fn drift_by_metadata(&self, release: &Release) -> Option<Drift> {
        let dir = self.dir(release);
        load_inventory(&dir)?.into_lookup().touched(&dir)
    }
}

fn create_private(dir: &Path) -> Result<(), TreeError> {
    DirBuilder::new().mode(0o700).create(dir).map_err(TreeError::io("create", dir))
}

/// Warns if a release has a group, presumably that of its service, which cannot read it.
fn warn_about_access(path: &Path, attributes: Attributes, target: &Target) {
    let Some(found) = path.metadata().ok().filter(|_| attributes.gid.is_some() && attributes.uid.is_none()) else {
        return;
    };
    let needed = if found.is_dir() { 0o050 } else { 0o040 };
    if found.mode() & needed != needed {
        let remedy = if found.is_dir() { "run `chmod g+rX` on the source and push again" } else { "change `mode`" };
        warn!(
            "[Deploy] {} has mode {:04o}, so its group cannot read it; {remedy}",
            target.deployment.name,
            found.mode() & 0o777
        );
    }
}
