//! Unpacks a version into a new release, and compares releases with their content. All functions block.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::free_space::Reservation;
use grapevine_blob::{Blob, directory};
use grapevine_tree::unpack::Plan;
use grapevine_tree::unpack::content::{Content, DiskCost, Reuse};
use grapevine_tree::unpack::inventory::{Drift, Inventory};
use grapevine_tree::unpack::kept::is_intact;
use grapevine_tree::{TreeError, clones};
use shared::content::tree_index::{Listing, TreeIndex};
use shared::format::{bytes, counted};
use shared::wire::deployment::{Attributes, Release};
use tracing::warn;

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, create_private, index_path, inventory_path, linked_path, linked_release, load_index, load_inventory,
    load_kept, placed_root, releases_path, spare_path,
};
use crate::deploy::repair::written_by;
use crate::deploy::room::{Need, Room, Space, unlinked_bytes};
use crate::deploy::sequence::host::Goal;
use crate::deploy::service::Artifact;
use crate::deploy::written::record_check;
use crate::stored_blob;

/// A release that is complete, and not live yet.
#[derive(Debug)]
pub(super) struct Unpacked {
    pub(super) release: Release,
    listing: Listing,
    /// Whether a process can reach its files: through hard links, or because the service has run it before.
    is_reachable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Copies {
    Fit,
    /// With the space that they need, unless the deployment asks for hard links.
    Omitted {
        needed: Option<Space>,
    },
}

/// The inputs, besides `hard-links`, of the choice between copies and hard links.
#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    /// The space that copies of large files must leave for the next download.
    pub(super) reserve_bytes: u64,
    /// Whether the latest version could repair what the release writes to its base. An aborted candidate cannot.
    pub(super) is_repairable: bool,
}

impl Releases {
    /// Unpacks `goal` into a new release and syncs it. `base` supplies the unchanged files.
    pub(super) fn unpack(
        &self,
        goal: &Goal,
        base: Option<&Release>,
        artifact: &Artifact,
        room: &Room,
        terms: Terms,
    ) -> Result<Unpacked, DeployError> {
        goal.read(|blob| self.unpack_blob(&blob, goal, base, artifact, room, terms))
    }

    fn unpack_blob(
        &self,
        blob: &Blob,
        goal: &Goal,
        base: Option<&Release>,
        artifact: &Artifact,
        room: &Room,
        terms: Terms,
    ) -> Result<Unpacked, DeployError> {
        let attributes = artifact.attributes;
        let is_private = goal.is_private(artifact);
        let index = base.filter(|it| it.attributes == attributes).and_then(|it| load_index(&self.dir(it), is_private));
        let base = base.map(|base| self.dir(base));
        let written = base.iter().flat_map(|base| written_by(base, goal.content));
        let plan =
            Plan::with_index(self.content(blob.clone(), goal, artifact)?.copying(written), base.as_deref(), index)?;
        let (copies, _space) = self.make_room(plan.cost(), base.as_deref(), artifact, room, terms)?;
        let reuse = if copies == Copies::Fit { Reuse::Copy } else { Reuse::Link };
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
        // Emptying a spare would only delay a version that changes nearly every file. It is pruned after the swap.
        let is_similar = plan.cost().reused_bytes >= plan.cost().written_bytes / 10;
        let spare = self.lock_spare();
        let took_spare = match &base {
            Some(base) if is_similar => fs::rename(spare_path(base), &path).is_ok(),
            _ => false,
        };
        if !took_spare {
            create_private(&path)?;
        }
        drop(spare);
        if let Copies::Omitted { needed } = copies {
            let describe = |it: Space| format!("{} and {}", counted(it.inodes, "inode"), bytes(it.bytes));
            fs::write(linked_path(&path), needed.map_or_default(describe))?;
        }

        let early_copies = blob.manifest().map(|it| room.early_copies.take(it.name(), &releases_path(self.link())));
        let listing = plan.with_early_copies(early_copies.unwrap_or_default()).unpack_release(&path, reuse)?;
        if let Some(index) = blob.manifest().and_then(|manifest| TreeIndex::encode(manifest, &listing)) {
            match reuse {
                // Without it, the next version only reads more.
                Reuse::Copy => drop(fs::write(index_path(&path, is_private), index)),
                // A repair depends on it.
                Reuse::Link => self.write_atomically(&index_path(&path, is_private), &index)?,
            }
        }

        warn_about_access(&self.content_path(&release), self.effective(attributes), artifact);
        Ok(Unpacked { release: goal.label(release), listing, is_reachable: reuse == Reuse::Link })
    }

    /// Makes room for copies, or else for hard links.
    fn make_room(
        &self,
        DiskCost { written_bytes, reused_bytes, entries, linkable_entries, has_large_file }: DiskCost,
        base: Option<&Path>,
        artifact: &Artifact,
        room: &Room,
        terms: Terms,
    ) -> Result<(Copies, Reservation), DeployError> {
        let has_clones = clones::are_supported(self.path());
        let copied_bytes = if has_clones { 0 } else { reused_bytes };
        let reserve_bytes = if has_large_file && !has_clones { terms.reserve_bytes } else { 0 };
        let mut needed = Space { bytes: written_bytes + copied_bytes + reserve_bytes, inodes: entries };

        if has_clones || !(artifact.has_hard_links && terms.is_repairable) {
            if reserve_bytes > 0 && room.check(self.path(), Space::of_bytes(needed.bytes)).is_err() {
                // The base can make way for that download.
                needed.bytes -= base.map_or(0, unlinked_bytes).min(reserve_bytes);
            }
            let copies = Need { space: needed, written_bytes: written_bytes + copied_bytes, ..Need::default() };
            if let Ok(space) = room.make(self, copies) {
                return Ok((Copies::Fit, space));
            }
        }

        let space = Space { bytes: written_bytes, inodes: entries - linkable_entries };
        let space = room.make(self, Need { space, written_bytes, wanted: None, is_least: true })?;
        Ok((Copies::Omitted { needed: (!artifact.has_hard_links).then_some(needed) }, space))
    }

    /// Says why the linked release has hard links, unless the deployment asks for them.
    pub(super) fn link_problem(&self, artifact: &Artifact) -> Option<String> {
        if artifact.has_hard_links {
            return None;
        }
        let linked = linked_release(self.link()).ok()??;
        let needed = fs::read_to_string(linked_path(&self.path().join(linked))).ok().filter(|it| !it.is_empty())?;
        Some(format!(
            "the release shares files through hard links, because copies need {needed} of free space; free it before the \
             next push, or set `hard-links = true` if nothing writes to its releases"
        ))
    }

    /// Takes up a retained release for `goal`, which has its content, unless a published entry has changed. Like a
    /// new release, it then has only what was published, and links to the shared data.
    pub(super) fn revive(&self, release: &Release, goal: &Goal, artifact: &Artifact) -> Option<Unpacked> {
        drop(self.lock_spare());
        let dir = self.dir(release);
        let TreeIndex { listing, .. } = load_index(&dir, goal.is_private(artifact))?;
        let unpacked = Unpacked { release: goal.label(release.clone()), listing, is_reachable: true };
        // A path may have become shared since, and have data of its own.
        let is_linked = |path| dir.join(path).symlink_metadata().ok().is_none_or(|found| found.is_symlink());
        let is_unchanged = artifact.shared.iter().all(is_linked) && !self.is_stale(&unpacked, artifact);
        (is_unchanged && self.clear_additions(&dir, &unpacked.listing, artifact)).then_some(unpacked)
    }

    pub(super) fn is_stale(&self, unpacked: &Unpacked, artifact: &Artifact) -> bool {
        unpacked.is_reachable && !is_intact(&unpacked.listing, &self.dir(&unpacked.release), &artifact.shared)
    }

    fn effective(&self, attributes: Attributes) -> Attributes {
        Attributes { gid: attributes.gid.or_else(|| self.inherited_group()), ..attributes }
    }

    pub(super) fn content(&self, blob: Blob, goal: &Goal, artifact: &Artifact) -> Result<Content, TreeError> {
        self.content_with(blob, goal, self.effective(artifact.attributes), artifact)
    }

    fn content_with(
        &self,
        blob: Blob,
        goal: &Goal,
        attributes: Attributes,
        artifact: &Artifact,
    ) -> Result<Content, TreeError> {
        // The service is expected to write to these, which would leave no machine with a complete blob.
        let shared = artifact.shared.iter().map(|shared| shared.as_ref().to_owned());
        let content = Content::new(blob, self.file_name(), attributes)?.copying(shared);
        let content = content.taking_files_from(placed_root(self.link()));
        Ok(if goal.is_private(artifact) { content.closed_to_others() } else { content })
    }

    /// Accepts a release as its check has left it. Later changes are drift.
    pub(super) fn seal(
        &self,
        Unpacked { release, listing, .. }: &Unpacked,
        artifact: &Artifact,
    ) -> Result<(), DeployError> {
        let dir = self.dir(release);
        if artifact.check.is_some() {
            record_check(&dir, listing, artifact).map_err(TreeError::io("inspect", &dir))?;
        }

        let is_untouched = artifact.check.is_none() && artifact.shared.is_empty();
        let inventory = if is_untouched { Inventory::of(listing) } else { Inventory::take(listing, &dir) };
        let path = inventory_path(&dir);
        Ok(fs::write(&path, inventory.as_bytes()).map_err(TreeError::io("write", &path))?)
    }

    /// Finds local changes to the published entries of `release`, which has the content of `goal`.
    pub(super) fn drift(
        &self,
        release: &Release,
        goal: &Goal,
        artifact: &Artifact,
        room: &Room,
    ) -> Result<Option<Drift>, DeployError> {
        if !artifact.has_hard_links && room.check(self.path(), Space::of_bytes(goal.update.size_bytes / 2)).is_err() {
            self.delete_spare();
        }
        let blob = directory::open(goal.blob_dir()?, goal.content).map_err(io::Error::from)?;
        let mut content = self.content_with(blob.clone(), goal, release.attributes, artifact)?;
        let dir = self.dir(release);
        match load_kept(&dir).map(|kept| kept.index) {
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
        let before = load_inventory(&dir).unwrap_or_default();
        let mut inventory = before.clone();
        let drift = inventory.compare(&content, &dir, &artifact.shared)?;
        if inventory != before {
            // Without it, the next comparison only reads more.
            drop(fs::write(inventory_path(&dir), inventory.as_bytes()));
        }
        // The blob gets a file of its own while a source still has the data.
        let edited_bytes = blob.changed_files().map(|placed| placed.record().size_bytes).sum();
        if drift.is_some() && edited_bytes > 0 && room.check(self.path(), Space::of_bytes(edited_bytes)).is_ok() {
            drop(goal.read(|blob| Ok(blob.verify_changed()?)));
        }
        Ok(drift)
    }

    /// Like [`Self::drift`], for a release whose blob is gone. Finds no deletions, and counts a new time as a change.
    pub(super) fn drift_by_metadata(&self, release: &Release) -> Option<Drift> {
        let dir = self.dir(release);
        load_inventory(&dir)?.into_lookup().touched(&dir)
    }
}

impl Goal {
    /// Returns whether other users cannot read its releases: it is confidential, and the configured `mode` does not allow it.
    pub(super) fn is_private(&self, artifact: &Artifact) -> bool {
        self.is_confidential && artifact.attributes.mode.is_none_or(|mode| mode & 0o004 == 0)
    }

    fn blob_dir(&self) -> io::Result<&Path> {
        self.blob_dir.as_deref().ok_or_else(|| io::Error::other("the content has yet to be downloaded"))
    }

    pub(super) fn open(&self) -> io::Result<Blob> {
        stored_blob::open_verifying(self.blob_dir()?, self.content, self.update.manifest)
    }

    /// Passes the blob to `work`, and has it downloaded again if that finds it corrupt.
    pub(super) fn read<T>(&self, work: impl FnOnce(Blob) -> Result<T, DeployError>) -> Result<T, DeployError> {
        let blob = self.open()?;
        let result = work(blob.clone());
        stored_blob::check_reads(&blob, self.blob_dir()?, self.content)?;
        result
    }
}

/// Warns if a release has a group, presumably that of its service, which cannot read it.
fn warn_about_access(path: &Path, attributes: Attributes, artifact: &Artifact) {
    let Some(found) = path.metadata().ok().filter(|_| attributes.gid.is_some() && attributes.uid.is_none()) else {
        return;
    };
    let needed = if found.is_dir() { 0o050 } else { 0o040 };
    if found.mode() & needed != needed {
        let remedy = if found.is_dir() { "run `chmod g+rX` on the source and push again" } else { "change `mode`" };
        warn!(
            "[Deploy] {} has mode {:04o}, so its group cannot read it; {remedy}",
            artifact.name,
            found.mode() & 0o777
        );
    }
}
