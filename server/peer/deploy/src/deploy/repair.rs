//! Undoes what a release has written to the live one through hard links. All functions block.
//!
//! Everything that a repair needs is on disk, so it continues after a restart, for as long as its source takes to arrive.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use grapevine_base::paths::free_name;
use grapevine_tree::remove::remove_tree;
use grapevine_tree::unpack::links::{self, Damage, Harm, Repaired, Sharer, location};
use shared::content::tree_index::TreeIndex;
use shared::format::{counted, printable};
use shared::ids::ContentHash;
use shared::wire::deployment::{DeploymentState, Release};
use tracing::warn;

use crate::deploy::error::DeployError;
use crate::deploy::releases::{
    Releases, create_private, damage_path, displaced_path, exposed_path, index_path, inventory_path, linked_path,
    linked_release, load_index, load_inventory, load_kept, releases_in, scratch_path,
};
use crate::deploy::sequence::host::Goal;
use crate::deploy::service::Artifact;

/// For each path: the content of the release that has changed the file, and the file's inode until it is replaced.
type Record = BTreeMap<Vec<u8>, (ContentHash, Option<u64>)>;

fn read(release: &Path) -> Record {
    let json = fs::read(damage_path(release)).unwrap_or_default();
    serde_json::from_slice::<Vec<_>>(&json).unwrap_or_default().into_iter().collect()
}

/// Returns the paths that a release of `content` has changed in `release`, and would change again.
pub(super) fn written_by(release: &Path, content: ContentHash) -> impl Iterator<Item = PathBuf> + use<> {
    let written = read(release).into_iter().filter(move |(_, (culprit, _))| *culprit == content);
    written.map(|(path, _)| location(Path::new(""), &path))
}

impl Releases {
    /// Notes that commands are about to run in `release`.
    pub(super) fn expose(&self, release: &Release) -> Result<(), DeployError> {
        let dir = self.dir(release);
        if linked_path(&dir).exists() {
            File::create(exposed_path(&dir))?;
        }
        Ok(())
    }

    /// Records what the exposed releases have done to the live one, except the one that the service is running.
    pub(super) fn note_damage(&self) -> Result<(), DeployError> {
        let exposed: Vec<_> = releases_in(self.path()).filter(|release| exposed_path(release).exists()).collect();
        if exposed.is_empty() {
            return Ok(());
        }
        let DeploymentState { live, previous, pending } = self.load()?.releases;
        let is_reverting = pending.is_some() && pending == live;
        let live = live.map(|live| self.dir(&live));
        let previous = previous.map(|previous| self.dir(&previous));
        let linked = linked_release(self.link())?;
        for release in exposed.iter().filter(|it| it.file_name() != linked.as_deref() || Some(*it) == live.as_ref()) {
            let is_being_left = is_reverting && previous.as_ref() == Some(release);
            let victim = live.as_deref().filter(|live| live != release).and_then(load_kept);
            if let Some((victim, culprit)) = victim.zip(load_kept(release)) {
                let content = culprit.index.manifest.content();
                let mut record = read(&victim.dir);
                let damage = links::find_damage(&victim, &culprit);
                record.extend(damage.into_iter().map(|(path, inode)| (path, (content, Some(inode)))));
                self.write(&victim.dir, &record)?;
                // The new release may have failed because its service refuses files with several links.
                if is_being_left && !linked_path(&victim.dir).exists() {
                    links::unshare(&victim, &culprit);
                }
            }
            // Its processes run until the revert's reload.
            if !is_being_left {
                fs::remove_file(exposed_path(release))?;
            }
        }
        Ok(())
    }

    /// Replaces the damaged files of the live release from any of `sources`. Sets `has_new_data` if the service may have read
    /// other data. Fails while a file remains.
    pub(super) fn repair(
        &self,
        sources: &[Goal],
        artifact: &Artifact,
        sharer: Sharer,
        has_new_data: &mut bool,
    ) -> Result<(), DeployError> {
        self.note_damage()?;
        let Some(live) = self.load()?.releases.live else { return Ok(()) };
        let dir = self.dir(&live);
        let mut record = read(&dir);
        let count = record.len();
        // The service may have replaced a file itself.
        let inode_at = |path: &[u8]| location(&dir, path).symlink_metadata().ok().map(|found| found.ino());
        record.retain(|path, (_, inode)| inode.is_none() || *inode == inode_at(path));
        if record.len() < count {
            self.write(&dir, &record)?;
        }
        let mut result = Ok(());
        for goal in sources {
            let is_covered = |culprit: &ContentHash| [*culprit, live.content].contains(&goal.content);
            let covered = record.iter().filter(|(_, (culprit, _))| is_covered(culprit));
            let damage: Damage = covered.filter_map(|(path, (_, inode))| Some((path.clone(), (*inode)?))).collect();
            if damage.is_empty() {
                continue;
            }
            let mut repaired = Repaired::new();
            result = self.replace_files(&dir, &damage, goal, artifact, sharer, &mut repaired);
            *has_new_data |= repaired.values().any(|(harm, _)| *harm == Harm::Data);
            for (path, (harm, _)) in repaired {
                if let Some((culprit, _)) = record.remove(&path)
                    && harm != Harm::None
                {
                    record.insert(path, (culprit, None));
                }
            }
            self.write(&dir, &record)?;
        }
        let Some((path, _)) = record.iter().find(|(_, (_, inode))| inode.is_some()) else { return Ok(()) };
        let path = printable(&String::from_utf8_lossy(path));
        let source = result.err().map(Box::new);
        Err(DeployError::Damaged { path, source })
    }

    fn replace_files(
        &self,
        release: &Path,
        damage: &Damage,
        goal: &Goal,
        artifact: &Artifact,
        sharer: Sharer,
        repaired: &mut Repaired,
    ) -> Result<(), DeployError> {
        let _lock = self.lock_spare();
        let scratch = scratch_path(release);
        remove_tree(&scratch)?;
        create_private(&scratch)?;
        let displaced = displaced_path(release);
        // The peer cannot tell the service's writes from those of the other release.
        let save = |path: &[u8]| {
            let saved = free_name(&location(&displaced, path));
            DirBuilder::new().recursive(true).mode(0o700).create(saved.parent().unwrap_or(&displaced))?;
            fs::hard_link(location(release, path), saved)
        };
        let result = goal.read(|blob| {
            let mut content = self.content(blob, goal, artifact)?;
            // A header may share its chunk with a damaged file.
            let mut kept = releases_in(self.path()).filter_map(|release| load_kept(&release));
            if let Some(same) = kept.find(|kept| kept.index.manifest.content() == goal.content) {
                content.set_listing(same.index.listing);
            }
            Ok(links::repair([release, &scratch], damage, &content, sharer, save, repaired)?)
        });
        drop(remove_tree(&scratch));
        if !repaired.is_empty() {
            self.record_stamps(release, repaired);
        }
        let replaced: Vec<_> = repaired.iter().filter(|(_, (harm, _))| *harm != Harm::None).collect();
        if let Some((first, _)) = replaced.first() {
            warn!(
                "[Deploy] restored {} in {} that changed through a hard link from another release, such as {}; any modified \
                 data is in {}",
                counted(replaced.len() as u64, "file"),
                release.display(),
                printable(&String::from_utf8_lossy(first)),
                displaced.display()
            );
        }
        result
    }

    fn write(&self, release: &Path, record: &Record) -> io::Result<()> {
        if record.is_empty() && !damage_path(release).exists() {
            return Ok(());
        }
        self.write_atomically(&damage_path(release), &serde_json::to_vec(&record.iter().collect::<Vec<_>>())?)
    }

    /// Without the new stamps, the next comparison only reads more.
    fn record_stamps(&self, release: &Path, repaired: &Repaired) {
        if let Some(mut inventory) = load_inventory(release) {
            inventory.accept(repaired.iter().map(|(path, (_, stamp))| (path.as_slice(), *stamp)));
            drop(fs::write(inventory_path(release), inventory.as_bytes()));
        }
        for is_private in [false, true] {
            let restamp =
                |index: TreeIndex| TreeIndex::encode(&index.manifest, &links::restamp(&index.listing, repaired));
            drop(
                load_index(release, is_private)
                    .and_then(restamp)
                    .map(|it| self.write_atomically(&index_path(release, is_private), &it)),
            );
        }
    }
}
