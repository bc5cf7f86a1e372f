//! A simulated disk, which checks the promises about data itself.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use grapevine_control::wire::deploy_state::State;
use grapevine_deploy::deploy::group_states::Records;
use grapevine_deploy::deploy::sequence::host::Task;
use grapevine_deploy::deploy::service::Artifact;
use shared::wire::deployment::Release;

/// The entry at the one shared path, in a release or in the shared directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Entry {
    #[default]
    Absent,
    Link,
    Published,
    /// Published by this release, whose rejection removes it.
    Seed(String),
    Written(u64),
}

/// The files at one deployment's path.
#[derive(Debug, Default)]
pub(crate) struct Place {
    pub(crate) state: State,
    is_saved: bool,
    releases: BTreeMap<String, (Release, Entry)>,
    pub(crate) link: Option<String>,
    /// The release whose workers may still be finishing.
    pub(crate) former: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) places: BTreeMap<PathBuf, Place>,
    pub(crate) groups: Records,
    shared: Entry,
    /// The deployments beside which the shared directory is, or the symlink that a move has left.
    shared_at: BTreeSet<PathBuf>,
    /// The service's latest write to the shared path.
    written: Option<u64>,
    /// Whether the service has been removed. One that is added at another path has data of its own.
    is_abandoned: bool,
}

impl Disk {
    pub(crate) fn place(&mut self, path: &Path) -> &mut Place {
        self.places.entry(path.to_owned()).or_default()
    }

    pub(crate) fn linked(&self, path: &Path) -> Option<&Release> {
        self.release(path, self.places.get(path)?.link.as_ref()?)
    }

    pub(crate) fn release(&self, path: &Path, dir: &str) -> Option<&Release> {
        Some(&self.places.get(path)?.releases.get(dir)?.0)
    }

    pub(crate) fn has_releases(&self, path: &Path) -> bool {
        self.places.get(path).is_some_and(|place| place.is_saved)
    }

    pub(crate) fn forget_deleted_groups(&mut self) {
        self.groups.retain(|path| self.places.contains_key(path));
    }

    pub(crate) fn unpack(&mut self, path: &Path, release: Release) {
        self.prune(path, None);
        let entry = if release.content.0[1].is_multiple_of(3) { Entry::Published } else { Entry::Absent };
        self.place(path).releases.insert(release.dir.clone(), (release, entry));
    }

    /// Returns whether a release exists, and has nothing of its own at the shared path.
    pub(crate) fn is_revivable(&mut self, artifact: &Artifact, dir: &str) -> bool {
        let found = self.place(&artifact.path).releases.get(dir);
        found.is_some_and(|(_, entry)| artifact.shared.is_empty() || matches!(entry, Entry::Link | Entry::Absent))
    }

    /// Lets the service write to the shared path, in place or by replacing the link.
    pub(crate) fn write(&mut self, path: &Path, value: u64, is_in_place: bool) {
        let Some(place) = self.places.get_mut(path) else { return };
        let Some((_, entry)) = place.link.as_ref().and_then(|link| place.releases.get_mut(link)) else { return };
        if *entry == Entry::Link || matches!(entry, Entry::Written(_)) {
            *if is_in_place && *entry == Entry::Link { &mut self.shared } else { entry } = Entry::Written(value);
            self.written = Some(value);
        }
    }

    /// Checks what a service finds at the shared path when it starts.
    pub(crate) fn assert_visible(&self, path: &Path) {
        let place = &self.places[path];
        let link = place.link.as_ref().unwrap();
        let entry = &place.releases[link].1;
        let found = match entry {
            Entry::Link if self.shared_at.contains(path) => &self.shared,
            entry => entry,
        };
        assert!(self.written.is_none_or(|value| *found == Entry::Written(value)), "the service's data is hidden");
        assert!(!matches!(found, Entry::Seed(dir) if dir != link), "the service reads a rejected file");
    }

    /// With `is_live`, what the release has at the path is the service's.
    fn share(&mut self, artifact: &Artifact, dir: &str, is_live: bool, may_seed: bool) {
        let path = &artifact.path;
        let found = self.places.get_mut(path).and_then(|place| place.releases.get_mut(dir));
        let Some((_, entry)) = found.filter(|_| !artifact.shared.is_empty()) else { return };
        if !is_live && std::mem::take(&mut self.is_abandoned) && !self.shared_at.contains(path) {
            self.shared = Entry::Absent;
            self.shared_at.clear();
            self.written = None;
        }
        if self.shared == Entry::Absent {
            self.shared_at.insert(path.clone());
        }
        match entry {
            Entry::Written(_) if is_live => self.shared = entry.clone(),
            Entry::Published if self.shared == Entry::Absent && is_live => self.shared = Entry::Published,
            Entry::Published if self.shared == Entry::Absent && may_seed => self.shared = Entry::Seed(dir.to_owned()),
            Entry::Published if self.shared == Entry::Absent => return,
            _ => {}
        }
        *entry = Entry::Link;
    }

    fn unseed(&mut self, dir: &str) {
        if self.shared == Entry::Seed(dir.to_owned()) {
            self.shared = Entry::Absent;
        }
    }

    fn prune(&mut self, path: &Path, prepared: Option<&Release>) {
        let place = self.place(path);
        let State { releases, trial, replaced, .. } = &place.state;
        let kept = [&releases.live, &releases.previous, &releases.pending, replaced].into_iter().flatten();
        let kept = kept.chain(trial.iter().map(|trial| &trial.release)).chain(prepared).map(|release| &release.dir);
        let kept: Vec<_> = kept.chain(&place.link).cloned().collect();
        for dir in place.releases.keys().filter(|dir| !kept.contains(dir)).cloned().collect::<Vec<_>>() {
            assert_ne!(self.place(path).former.as_ref(), Some(&dir), "deleted a release under its workers");
            self.unseed(&dir);
            self.place(path).releases.remove(&dir);
        }
    }

    pub(crate) fn perform(&mut self, artifact: &Artifact, task: Task<String>) {
        let path = &artifact.path;
        match task {
            Task::Save(state) => {
                self.place(path).state = *state;
                self.place(path).is_saved = true;
            }
            Task::Secure(release) => self.share(artifact, &release.dir, true, false),
            Task::Share(release) => self.share(artifact, &release.dir, false, false),
            Task::Seal(dir) => {
                let of_name = self.places.iter_mut().filter(|(other, _)| other.parent() == path.parent());
                of_name.for_each(|(_, place)| place.former = None);
                self.share(artifact, &dir, false, true);
            }
            Task::Unseed(release) => self.unseed(&release.dir),
            Task::KeepSeeds if matches!(self.shared, Entry::Seed(_)) && !artifact.shared.is_empty() => {
                self.shared = Entry::Published;
            }
            Task::Inherit(former) if self.shared_at.contains(&former) && !artifact.shared.is_empty() => {
                self.shared_at.insert(path.clone());
            }
            Task::KeepSeeds | Task::AwaitOrphan | Task::Expose(_) | Task::Inherit(_) => {}
            Task::MakeRoom(_) => unreachable!("simulated disks never fill"),
            Task::Delete => {
                let place = self.places.remove(path).unwrap_or_default();
                let live = place.link.and_then(|link| place.releases.get(&link));
                let is_lost = |(_, entry): &(_, Entry)| matches!(entry, Entry::Written(_)) && *entry != self.shared;
                assert!(!live.is_some_and(is_lost), "deleted the service's data");
                place.releases.keys().for_each(|dir| self.unseed(dir));
                self.is_abandoned |= !artifact.shared.is_empty();
            }
            Task::Swap(release) => {
                let place = self.place(path);
                let dir = release.map(|release| release.dir);
                // Unlinking a release that was never linked is a change too, which the earlier workers have not outlived.
                if dir != place.link || dir.is_none() {
                    place.former = std::mem::replace(&mut place.link, dir);
                }
            }
            Task::Prune(prepared) => self.prune(path, prepared.as_ref()),
        }
    }
}
